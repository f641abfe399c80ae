"""Linearizable reads: `await raft.read(fn)`, `await raft.read()`, `async with raft.read():`."""

import asyncio
from collections.abc import Callable, Coroutine, Generator
from time import monotonic
from types import CoroutineType, TracebackType
from typing import Any

from .._apply.applier import Applier
from .._apply.replies import text_of
from .._errors import MachineFailed, RaftTimeout
from .._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, seconds
from .._model.reentrancy import inside_store, refuse_inside_store
from .._util.lazy_call import Call
from .running import RunningNode


def run_reader[T](read: Callable[[Any], T], store: object) -> T:
    """Returns `read(store)`. The function must not be async, because it would see a later state after an await."""
    value: Any = read(store)
    if isinstance(value, CoroutineType):
        value.close()
        raise TypeError("the function passed to read() must not be async, because the state could change at each await")
    return value  # type: ignore[no-any-return]


def damaged_store_error(node: RunningNode, fault: BaseException) -> MachineFailed:
    error = MachineFailed(
        f"{node.name}: the store cannot be read, because one of its methods failed partway: {text_of(fault)}"
    )
    error.__cause__ = fault
    return error


def store_damage(node: RunningNode) -> MachineFailed | None:
    """Returns the error for a reader if the store has failed."""
    fault = None if node.applier is None else node.applier.fault
    return None if fault is None else damaged_store_error(node, fault)


def busy_store_error(node: RunningNode, limit: float | None) -> RaftTimeout:
    return RaftTimeout(
        f"{node.name}: all acknowledged commands are applied, but the read is waiting for a later apply that did not "
        f"finish within {limit:g} s",
        retryable=True,
    )


class Read[S, T](Call[T]):
    """A linearizable read that has not started yet.

    Awaiting it, or entering it with `async with`, waits until this node has applied every write previously acknowledged
    by any node, and until no store method is in progress. It holds no lock afterwards: it guarantees that the state is
    current, not that it stays unchanged.
    """

    __slots__ = ("_node", "_opened", "_read", "_store", "_timeout")

    def __init__(
        self,
        node: Callable[[], RunningNode | None],
        opened: Callable[[Timeout], Coroutine[Any, Any, tuple[RunningNode, Timeout]]],
        store: Callable[[], S],
        read: Callable[[S], T] | None,
        timeout: Timeout,
    ) -> None:
        self._node = node
        #: Waits for the node to start. Returns the node and the remaining timeout.
        self._opened = opened
        #: Returns the store, which becomes a different object when a new version is activated.
        self._store = store
        self._read = read
        self._timeout = timeout

    def __await__(self) -> Generator[Any, Any, T]:
        if inside_store():
            refuse_inside_store("read()")
        begun = monotonic()
        node, timeout = self._node(), self._timeout
        if node is None:
            node, timeout = yield from self._opened(timeout).__await__()
        timeout_ms = DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout)
        if asyncio._get_running_loop() is not node.home:
            return (yield from self._elsewhere(node, timeout).__await__())
        yield from (node.readers or node.open_readers()).put(timeout_ms).__await__()
        applier = node.applier
        assert applier is not None
        if applier.scheduler.busy:
            yield from self._quiet(node, applier, begun).__await__()
        if applier.fault is not None:
            raise damaged_store_error(node, applier.fault)
        return run_reader(self._read, self._store()) if self._read is not None else None  # type: ignore[return-value]

    async def _quiet(self, node: RunningNode, applier: Applier, begun: float) -> None:
        """Waits until the `apply` in progress has finished, or raises at the deadline."""
        limit = seconds(self._timeout, node.request_timeout)
        if not await applier.scheduler.quiet(None if limit is None else begun + limit - monotonic()):
            raise busy_store_error(node, limit)

    async def _elsewhere(self, node: RunningNode, timeout: Timeout) -> T:
        """Runs the read on the node's home loop, where the store lives, on behalf of another event
        loop."""
        asyncio.get_running_loop()  # raises on a thread without a running loop
        if self._read is None:
            raise RuntimeError(
                "raft.read() without a function must be called on the node's own event loop; on other loops, use "
                "read(fn)"
            )
        at_home = Read(lambda: node, self._opened, self._store, self._read, timeout)
        return await node.bridge.at_home(at_home, seconds(timeout, node.request_timeout))

    async def __aenter__(self) -> S:
        """Waits until the store is current, and returns the store."""
        await self
        return self._store()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        return None
