"""Support for the blocking handles of `connect_blocking`.

They wrap the async handles of `Shared`, which run on the blocking client's event loop. Each process has its own
`Shared`, so a forked child inherits none of its parent's leases.
"""

import inspect
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Protocol, Self
from weakref import WeakSet

from ..._calls.caller import Cluster
from ..._client.client_threads import ClientThreads
from ..._errors import InvalidArgument, RaftError
from ..._ffi.durations import Duration
from ..._ffi.timeouts import DEFAULT, Timeout, milliseconds
from ..._util.process_hooks import at_exit


class EntryPoint(Protocol):
    """The methods of `Shared` that a runner uses."""

    def within(self, timeout: Duration | None) -> Self: ...

    def with_headroom(self, share: float) -> Self: ...

    async def close(self) -> None: ...


@dataclass(frozen=True, eq=False)
class Runner[S: EntryPoint]:
    """Runs the operations of blocking handles on the client's event loop."""

    threads: ClientThreads
    make: Callable[[Cluster], S]
    #: A `Shared` that never connects. It is only used to validate arguments.
    checker: S
    #: The deadline set by `within`.
    limit: Timeout = DEFAULT
    #: The share set by `with_headroom`.
    headroom: float = 0.0
    #: By process id, because a forked child has its own client.
    _shared: dict[int, S] = field(default_factory=dict)

    def __post_init__(self) -> None:
        _runners.add(self)

    def run[T](self, what: str, work: Callable[[S], Awaitable[T]], *, must_finish: bool = False) -> T:
        """Runs `work` like `LoopThread.call`. `what` names the call in error messages."""

        def there(client: Cluster) -> Awaitable[T]:
            shared = self._shared.get(os.getpid())
            if shared is None:
                shared = self._shared[os.getpid()] = self.make(client)
            if self.headroom:
                shared = shared.with_headroom(self.headroom)
            return work(shared if self.limit is DEFAULT else shared.within(self.limit))

        return self.threads.run(what, there, must_finish=must_finish)

    def within(self, timeout: Duration | None) -> Runner[S]:
        """Returns a runner for the same client that gives each call a deadline."""
        milliseconds(timeout)
        return replace(self, limit=timeout)

    def with_headroom(self, share: float) -> Runner[S]:
        self.checker.with_headroom(share)
        return replace(self, headroom=share)

    def finish(self, *, program_ends: bool = False) -> None:
        """Cancels the calls that other threads are waiting for, then waits a few seconds for pending releases of locks,
        jobs and wait queue positions."""
        thread, shared = self.threads.existing(), self._shared.get(os.getpid())
        if thread is None or shared is None:
            return
        if program_ends:
            thread.leave_daemons()

        async def release(_: Cluster) -> None:
            if program_ends or not self.threads.runs_node:
                await thread.cancel_others()
            await shared.close()

        with suppress(RaftError):
            self.threads.run("close()", release)

    def close(self) -> None:
        """Calls `finish`, then closes the client. A node keeps running."""
        try:
            self.finish()
        finally:
            if not self.threads.runs_node:
                self.threads.close()


#: All live runners, in case the process exits without calling `close`.
_runners: WeakSet[Runner[Any]] = WeakSet()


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


def plain[T](what: str, result: T) -> T:
    """Returns the result of a user's function. Raises `InvalidArgument` if it is a coroutine."""
    if inspect.iscoroutine(result):
        result.close()
        raise InvalidArgument(
            f"{what}: the function returned a coroutine, which the blocking API cannot await, so it never ran; pass a "
            "regular function"
        )
    return result


class BlockingHandle[H]:
    """The base class of blocking handles. `make` creates the corresponding async handle."""

    def __init__[S: EntryPoint](self, runner: Runner[S], make: Callable[[S], H]) -> None:
        #: An async handle that never connects. Creating it validates the arguments.
        self._checker = make(runner.checker)
        self._runner: Runner[Any] = runner
        self._make: Callable[[Any], H] = make

    def _run[T](self, what: str, work: Callable[[H], Awaitable[T]], *, must_finish: bool = False) -> T:
        """Runs `work` with the async handle, and returns its result."""
        return self._runner.run(what, lambda shared: work(self._make(shared)), must_finish=must_finish)

    def _begin[T](self, what: str, work: Callable[[H], Awaitable[T]], undo: Callable[[H, T], Awaitable[object]]) -> T:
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
                self._run(what, give_up, must_finish=True)
            raise
