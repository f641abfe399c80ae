"""Support for the blocking handles of `connect_blocking`.

They wrap the async handles of `Shared`, which run on the blocking client's event loop. Each process has its own
`Shared`, so a forked child inherits none of its parent's leases.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import copy
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar
from weakref import WeakSet

from ..._client.blocking import BlockingClient
from ..._client.client import RaftServiceClient
from ..._client.direct_calls import call_method
from ..._errors import InvalidArgument, RaftError
from ..._ffi.durations import Duration
from ..._ffi.timeouts import DEFAULT, Timeout, milliseconds
from ..._replicated.calls import Path
from ..._replicated.methods import Method, P
from ..._util.process_hooks import at_exit

if TYPE_CHECKING:
    from .._connect import Shared

T = TypeVar("T")
H = TypeVar("H")

_MIN_CALLS_TO_BATCH: Final = 4


class Runner:
    """Runs the operations of blocking handles on the client's event loop."""

    def __init__(self, client: BlockingClient, make: Callable[[RaftServiceClient], Shared]) -> None:
        self._client = client
        self._make = make
        #: A `Shared` that never connects. It is only used to validate arguments.
        self.checker = make(client._new())
        self._paths: dict[str, Path] = {}
        #: By process id, because a forked child has its own client.
        self._shared: dict[int, Shared] = {}
        #: The deadline set by `within`.
        self._limit: Timeout = DEFAULT
        _runners.add(self)

    def run(self, what: str, work: Callable[[Shared], Awaitable[T]]) -> T:
        """Runs `work` and returns its result. `what` names the call in error messages."""

        def there(client: RaftServiceClient) -> Awaitable[T]:
            shared = self._shared.get(os.getpid())
            if shared is None:
                shared = self._shared[os.getpid()] = self._make(client)
            return work(shared if self._limit is DEFAULT else shared.within(self._limit))

        return self._client._run(what, there)

    def call(self, what: str, part: str, method: Method[Any, P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls one command of the part that has this name in `SharedState`. This is faster than `run`, because it needs
        no task on the event loop."""
        if (path := self._paths.get(part)) is None:
            path = self._paths[part] = Path(self.checker._paths.get(part, (part,)))
        return call_method(self._client._thread(what), method, args, kwargs, self._limit, path)  # type: ignore[no-any-return]

    @property
    def is_busy(self) -> bool:
        """Whether enough threads are making calls for batching to pay off. Only calls through `run` are batched."""
        thread = self._client._threads.get(os.getpid())
        return thread is not None and len(thread._calls) >= _MIN_CALLS_TO_BATCH

    def within(self, timeout: Duration | None) -> Runner:
        """Returns a runner for the same client that gives each call a deadline."""
        milliseconds(timeout)
        same = copy(self)
        same._limit = timeout
        _runners.add(same)
        return same

    def finish(self, *, program_ends: bool = False) -> None:
        """Cancels the calls that other threads are waiting for, then waits a few seconds for pending releases of locks,
        jobs and wait queue positions."""
        thread, shared = self._client._threads.get(os.getpid()), self._shared.get(os.getpid())
        if thread is None or shared is None:
            return
        if program_ends:
            thread.leave_daemons()

        async def release(_: RaftServiceClient) -> None:
            await thread.cancel_others()
            await shared._releases.finish()

        with suppress(RaftError):
            self._client._run("close()", release)

    def close(self) -> None:
        """Calls `finish`, then closes the client."""
        try:
            self.finish()
        finally:
            self._client.close()


#: All live runners, in case the process exits without calling `close`.
_runners: WeakSet[Runner] = WeakSet()


def _finish_all() -> None:
    for runner in list(_runners):
        runner.finish(program_ends=True)


at_exit(_finish_all)  # runs before the clients are closed


def refuse_async(what: str, function: Callable[..., Any]) -> None:
    """Raises `InvalidArgument` for an async function. Nothing would await it here, so it would never run."""
    if inspect.iscoroutinefunction(function):
        name = getattr(function, "__name__", repr(function))
        raise InvalidArgument(
            f"{what}: {name} is async, but the blocking API cannot await it; pass a regular function, or use "
            "kit.connect(…) in async code"
        )


def plain(what: str, result: T) -> T:
    """Returns the result of a user's function. Raises `InvalidArgument` if it is a coroutine."""
    if inspect.iscoroutine(result):
        result.close()
        raise InvalidArgument(
            f"{what}: the function returned a coroutine, which the blocking API cannot await, so it never ran; pass a "
            "regular function"
        )
    return result


class BlockingHandle(Generic[H]):
    """The base class of blocking handles. `make` creates the corresponding async handle."""

    def __init__(self, runner: Runner, make: Callable[[Shared], H]) -> None:
        #: An async handle that never connects. Creating it validates the arguments.
        self._checker = make(runner.checker)
        self._runner = runner
        self._make = make

    def _run(self, what: str, work: Callable[[H], Awaitable[T]]) -> T:
        """Runs `work` with the async handle, and returns its result."""
        return self._runner.run(what, lambda shared: work(self._make(shared)))

    def _begin(self, what: str, work: Callable[[H], Awaitable[T]], undo: Callable[[H, T], Awaitable[object]]) -> T:
        """Like `_run`, for work that must be undone later. If the caller is interrupted just as the work completes,
        `undo` is called here. Do all bookkeeping in `work`, because Ctrl-C can interrupt any call after this one."""
        done: list[T] = []

        async def begin(handle: H) -> T:
            done.append(await work(handle))
            return done[0]

        async def give_up(handle: H) -> None:
            for result in done:
                await undo(handle, result)

        try:
            return self._run(what, begin)
        except BaseException:
            # The cancellation is already scheduled, so the event loop handles it before this call.
            with suppress(RaftError):
                self._run(what, give_up)
            raise
