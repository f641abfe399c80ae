"""`BlockingRaft`: the blocking client, with a node in place of the async client on its thread."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, TypeVar, cast

from .._bridge.registry import reap_closed_loops
from .._calls.caller import caller_of
from .._client.blocking import BlockingClient
from .._client.client import RaftServiceClient, client_for
from .._client.client_threads import ClientThreads
from .._errors import Closed, Forked, RaftError
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout
from .._model.config import DEFAULT_DRAIN_TIMEOUT_S
from .._model.status import Status
from .._replicated.context import RUNNING

if TYPE_CHECKING:
    from .raft import Raft

S = TypeVar("S")
T = TypeVar("T")

#: The calls of a client that `Raft` lacks. They go to the node's own address.
_CLIENT_CALLS: Final = frozenset(("change_config()", "debug_node()", "get_peers()", "reserve_id()"))


class _NodeThread(ClientThreads):
    """The thread of a node. Unlike a client, a node cannot be created again in a forked child."""

    runs_node = True
    async_advice = "`async with Raft.build(…) as raft:` and await its calls"

    def __init__(self, raft: Raft[Any]) -> None:
        super().__init__(lambda: cast("RaftServiceClient", raft), allow_in_event_loop=False)
        self._raft, self._thread, config = raft, self.here(), raft.config
        drain_timeout = config.drain_timeout or DEFAULT_DRAIN_TIMEOUT_S
        self._thread.exit_timeout += config.shutdown_snapshot_timeout + config.request_timeout + drain_timeout

    async def start(self) -> None:
        await self._raft.run()
        self._watcher = asyncio.create_task(self._end_with_node())

    async def _end_with_node(self) -> None:
        """Keeps this object alive, so that the node outlives the application's last reference, as a `Raft` does."""
        with suppress(RaftError):  # the thread stays, so that calls raise the reason
            await self._raft.wait()
            self.is_closed = True
            self._thread.end()

    def run(self, what: str, work: Callable[[RaftServiceClient], Awaitable[T]], *, must_finish: bool = False) -> T:
        if not self._thread.belongs_here():
            raise Forked("this node belongs to the parent process; in the child, use connect_blocking(raft.addr)")
        if self._is_inside_node():
            raise RaftError(
                f"{what} would deadlock inside a command, query or callback; call it after that has returned"
            )
        if self.is_closed:
            raise Closed(f"node {self._raft.node_id} is closed", committed=False)
        return super().run(
            what, partial(self._as_client, work) if what in _CLIENT_CALLS else work, must_finish=must_finish
        )

    async def _as_client(self, work: Callable[[RaftServiceClient], Awaitable[T]], _: object) -> T:
        async with client_for(caller_of(self._raft), self._raft.addr) as client:
            return await work(client)

    def _is_inside_node(self) -> bool:
        return self._thread.is_current() or RUNNING.asks

    def close(self) -> None:
        if self._is_inside_node():
            return self._thread.end()  # the node cannot stop until the caller has returned
        super().close()
        reap_closed_loops()  # `SystemExit` in a command ends the thread without closing the node


class BlockingRaft(BlockingClient, Generic[S]):
    """A node that runs on its own thread. Start one with `Raft.build_blocking`.

    It has the calls of `BlockingClient`, and is thread-safe. It runs until the end of its `with` block, until `close()`,
    or until the interpreter exits. Ctrl-C interrupts a call, and leaves its outcome unknown.
    """

    def __init__(self, raft: Raft[S]) -> None:
        self._raft = raft
        self._threads = thread = _NodeThread(raft)
        self._run = thread.run
        try:
            self._run("build_blocking()", lambda _: thread.start())
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> BlockingRaft[S]:
        return self

    def close(self) -> None:
        """Stops the node and releases its directory, like `Raft.close`."""
        self._threads.close()

    @property
    def addr(self) -> str:
        """The address at which other nodes and clients reach this node."""
        return self._raft.addr

    @property
    def status(self) -> Status:  # type: ignore[override]  # a node needs no request for it
        """This node's current view of itself and the cluster, like `Raft.status`."""
        return self._raft.status

    def read(self, fn: Callable[[S], T], *, timeout: Timeout = DEFAULT) -> T:
        """Returns `fn(store)` as a linearizable read. `fn` runs on the node's thread, so return a copy."""
        return self._run("read()", lambda _: self._raft.read(fn, timeout=timeout))

    def wait_for(
        self, *, leader: bool = False, applied: int | None = None, timeout: Timeout = DEFAULT, ready: bool = False
    ) -> Status:
        """Waits until all the given conditions hold, like `Raft.wait_for`."""
        return self._run(
            "wait_for()", lambda _: self._raft.wait_for(leader=leader, applied=applied, timeout=timeout, ready=ready)
        )

    def wait(self, *, timeout: Duration | None = None) -> None:
        """Waits until the node stops, like `Raft.wait`."""
        with suppress(Closed):
            self._run("wait()", lambda _: self._raft.wait(timeout=timeout))

    def __reduce__(self) -> NoReturn:
        raise TypeError("a node cannot be pickled; pass connect_blocking(raft.addr) to the other process instead")

    def __repr__(self) -> str:
        return repr(self._raft).replace("Raft", "BlockingRaft", 1)
