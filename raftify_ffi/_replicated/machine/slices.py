"""Runs the steps of an activation in slices, between which the event loop runs (S49, activations)."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, nullcontext
from contextvars import copy_context
from typing import Any, Final

from ..._util.allocator import check_headroom
from ..._util.collector import collections_paused

SLICE_S: Final = 0.004


class Slices:
    """The clock of one activation."""

    def __init__(self) -> None:
        self.begin()

    def begin(self) -> None:
        self._ends_at = time.monotonic() + SLICE_S

    @property
    def is_spent(self) -> bool:
        return time.monotonic() >= self._ends_at

    async def rest(self) -> None:
        """Raises `MemoryError` while the process can still report it."""
        if self.is_spent:
            check_headroom()
            await asyncio.sleep(0)
            self.begin()

    async def run(self, steps: Iterator[Any], context: Callable[[], AbstractContextManager[None]] = nullcontext) -> Any:
        """Returns the result of a generator. Other tasks never run within `context`."""
        while True:
            with context(), collections_paused:
                try:
                    next(steps)
                    while time.monotonic() < self._ends_at:
                        next(steps)
                except StopIteration as end:
                    return end.value
            await self.rest()


class SlicedWork:
    """A coroutine that awaits nothing but `Slices`. A caller that cannot await it can run its slices."""

    def __init__(self, work: Coroutine[Any, Any, Any]) -> None:
        self._work = work
        self._context = copy_context()
        self._result: Any = None
        self._error: BaseException | None = None
        self._has_ended = False
        self.is_in_slice = False
        #: Set when `run` ends.
        self.returned = asyncio.Event()

    async def run(self) -> Any:
        """Has the same effects as awaiting the coroutine."""
        try:
            while self._run_slice():
                await self._between_slices()
            if self._error is not None:
                raise self._error
            return self._result
        finally:
            self._has_ended = True
            self._result = self._error = None
            self.returned.set()
            self._work.close()
            for variable, value in self._context.items():
                variable.set(value)

    def finish(self) -> None:
        """Runs the remaining slices now. The outcome still goes to the caller of `run`."""
        # An exception that our caller is handling must not become the context of the work's own,
        # which could then count as a fault of this node.
        try:
            raise _FinishedEarly
        except _FinishedEarly as boundary:
            boundary.__context__ = None
            while self._run_slice():
                pass

    async def _between_slices(self) -> None:
        await asyncio.sleep(0)

    def _run_slice(self) -> bool:
        """Returns whether there is a further one."""
        if self._has_ended:
            return False
        try:
            self.is_in_slice = True
            self._context.run(self._work.send, None)
        except StopIteration as end:
            self._result, self._has_ended = end.value, True
        except BaseException as error:
            self._error, self._has_ended = error, True
        finally:
            self.is_in_slice = False
        return not self._has_ended


class _FinishedEarly(Exception):
    """Ends the chain of contexts of an exception."""
