"""`connect_blocking`: what programs share, for those without an event loop.

The handles are those of `Shared`, which run on the event loop of the blocking client. Each process has its
own: a forked child begins without any lease of its parent.
"""

from __future__ import annotations

import atexit
import inspect
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from copy import copy
from typing import TYPE_CHECKING, Any, Generic, TypeVar
from weakref import WeakSet

from ..._client.blocking import BlockingClient
from ..._client.client import RaftServiceClient
from ..._errors import InvalidArgument, RaftError
from ..._ffi.timeouts import DEFAULT, Timeout, milliseconds

if TYPE_CHECKING:
    from .._connect import Shared

T = TypeVar("T")
H = TypeVar("H")


class Runner:
    """Runs what handles do on the client's event loop."""

    def __init__(self, client: BlockingClient, make: Callable[[RaftServiceClient], Shared]) -> None:
        self._client = client
        self._make = make
        #: One that is never connected. It checks arguments.
        self.checker = make(client._new())
        #: By the process, because a forked child has a client of its own.
        self._shared: dict[int, Shared] = {}
        #: The deadline that `within` has given.
        self._limit: Timeout = DEFAULT
        _runners.add(self)

    def run(self, what: str, work: Callable[[Shared], Awaitable[T]]) -> T:
        """Returns or raises what `work` does. `what` names the call in messages."""

        def there(client: RaftServiceClient) -> Awaitable[T]:
            shared = self._shared.get(os.getpid())
            if shared is None:
                shared = self._shared[os.getpid()] = self._make(client)
            return work(shared if self._limit is DEFAULT else shared.within(self._limit))

        return self._client._run(what, there)

    def within(self, timeout: float | None) -> Runner:
        """Returns one that gives each call a deadline, for the same client."""
        milliseconds(timeout)
        same = copy(self)
        same._limit = timeout
        _runners.add(same)
        return same

    def finish(self, *, program_ends: bool = False) -> None:
        """Ends what other threads wait for, and waits some seconds for locks, jobs and places in a line that are being
        given back."""
        thread, shared = self._client._threads.get(os.getpid()), self._shared.get(os.getpid())
        if thread is None or shared is None:
            return
        if program_ends:
            thread.leave_daemons()

        async def give_back(_: RaftServiceClient) -> None:
            await thread.cancel_others()
            await shared._releases.finish()

        with suppress(RaftError):
            self._client._run("close()", give_back)

    def close(self) -> None:
        """Closes the client. Before that it waits as `finish` does."""
        try:
            self.finish()
        finally:
            self._client.close()


#: Those whose program may end without a `close`.
_runners: WeakSet[Runner] = WeakSet()


@atexit.register  # runs before the clients are closed
def _finish_all() -> None:
    for runner in list(_runners):
        runner.finish(program_ends=True)


def refuse_async(what: str, function: Callable[..., Any]) -> None:
    """Raises `InvalidArgument` for an async function. Nothing awaits it here, so what it does would be lost."""
    if inspect.iscoroutinefunction(function):
        name = getattr(function, "__name__", repr(function))
        raise InvalidArgument(
            f"{what}: {name} is async, and nothing awaits it here; give a plain function, or use kit.connect(…) in async code"
        )


def plain(what: str, result: T) -> T:
    """Returns what a function of the user has returned. Raises `InvalidArgument` if it turns out to be async."""
    if inspect.iscoroutine(result):
        result.close()
        raise InvalidArgument(
            f"{what}: the function returned a coroutine, which nothing awaits here, so it has done nothing"
        )
    return result


class BlockingHandle(Generic[H]):
    """A handle of `Shared` for programs without an event loop. `make` makes the async one."""

    def __init__(self, runner: Runner, make: Callable[[Shared], H]) -> None:
        make(runner.checker)  # raises if an argument is wrong
        self._runner = runner
        self._make = make

    def _run(self, what: str, work: Callable[[H], Awaitable[T]]) -> T:
        """Returns or raises what `work` does with the async handle."""
        return self._runner.run(what, lambda shared: work(self._make(shared)))

    def _begin(self, what: str, work: Callable[[H], Awaitable[T]], undo: Callable[[H, T], Awaitable[object]]) -> T:
        """Does the same for work that has to be undone later. If the caller is interrupted when it was just
        done, it is undone here."""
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
            # The event loop was told to cancel the work, and hears of this after that.
            with suppress(RaftError):
                self._run(what, give_up)
            raise


class BlockingValues(Iterator[T], Generic[H, T]):
    """The values of an async iterator of a handle. An exception does not end it. A forked child begins anew."""

    def __init__(self, handle: BlockingHandle[H], begin: Callable[[H], AsyncIterator[T]]) -> None:
        self._handle = handle
        self._begin = begin
        self._values: AsyncIterator[T]
        self._pid = 0

    def __next__(self) -> T:
        return self._handle._run("watch()", self._step)

    async def _step(self, handle: H) -> T:
        if self._pid != os.getpid():
            self._values, self._pid = self._begin(handle), os.getpid()
        return await anext(self._values)
