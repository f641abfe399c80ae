"""`CancelScope`: a cancellable section of a task, which raises the reason instead of `CancelledError` on exit."""

import asyncio
import copy
from collections.abc import Collection
from typing import Any


class CancelScope:
    """Covers the current task from now until `ends`. An external cancellation of the task propagates normally."""

    __slots__ = ("_cancelling", "_task", "_was_cancelled")

    def __init__(self) -> None:
        self._task = asyncio.current_task()
        self._was_cancelled = False
        self._cancelling = 0 if self._task is None else self._task.cancelling()

    def cancel(self, reason: str) -> None:
        """Cancels the task. Does nothing if the scope is already cancelled or has ended."""
        if self._task is not None and not self._was_cancelled:
            self._was_cancelled = True
            self._task.cancel(reason)

    def ends(self, kind: type[BaseException] | None) -> bool:
        """Exits the scope, given the type of the exception in flight. Returns whether the caller must raise the reason.

        Returns False if `cancel` was not called, if the task was also cancelled externally, or if it raised an
        exception of its own.
        """
        task, self._task = self._task, None
        if not self._was_cancelled:
            return False
        # As in `asyncio.timeout`, a concurrent external cancellation takes precedence.
        if task is not None and task.uncancel() > self._cancelling:
            return False
        return kind is None or issubclass(kind, asyncio.CancelledError)


class Interrupter:
    """Makes the running `with` block, and every later one, raise an error.

    Each raises a copy. Otherwise this object would keep their frames in memory through the traceback.
    """

    error: BaseException | None = None
    scope: CancelScope | None = None

    def interrupt(self, error: BaseException) -> None:
        """The first error stays."""
        self.error = self.error or error
        if self.scope is not None:
            self.scope.cancel(str(error))

    def __enter__(self) -> None:
        if self.error is not None:
            raise copy.copy(self.error)
        self.scope = CancelScope()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        scope, self.scope = self.scope, None
        if kind and scope and scope.ends(kind) and self.error:
            raise copy.copy(self.error) from None


async def finishes(task: asyncio.Future[Any], limit: float | None = None) -> bool:
    """Waits for the task, and returns False if it was cancelled. This function cancels it after `limit` seconds, or
    when the caller is cancelled."""
    try:
        await asyncio.wait([task], timeout=limit)
    finally:
        if task.cancel():
            await asyncio.wait([task])
        if not task.cancelled():
            task.exception()  # asyncio would log it if the caller was cancelled
    return not task.cancelled()


async def cancel_all(tasks: Collection[asyncio.Future[Any]]) -> None:
    """Cancels the tasks, waits until they have ended, and discards their exceptions."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def shielded[T](task: asyncio.Future[T]) -> T:
    """Returns the result of the task, which keeps running if the caller is cancelled. Its owner must then retrieve it.

    Use this instead of `asyncio.shield`, which logs the exception of an abandoned task even if other code handles it.
    """
    if not task.done():
        await asyncio.wait([task])
    try:
        return task.result()
    finally:
        del task  # it holds the error, whose traceback holds this frame


async def despite_cancellation(task: asyncio.Future[None]) -> None:
    """Waits for the task even if the caller is cancelled, and raises that cancellation afterwards.

    Waiting a second time is not enough: anyio cancels the caller at every await until it has left the cancelled scope.
    """
    cancellation = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancellation = error

    task.result()
    if cancellation is not None:
        raise cancellation
