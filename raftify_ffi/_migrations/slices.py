"""Runs the steps of an activation in slices, between which the event loop runs (S49, activations)."""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from .._util.allocator import check_headroom
from .._util.collector import collections_paused

SLICE_S: Final = 0.004


class Slices:
    """The clock of one activation."""

    def __init__(self) -> None:
        self._ends_at = time.monotonic() + SLICE_S

    @property
    def is_spent(self) -> bool:
        return time.monotonic() >= self._ends_at

    async def rest(self) -> None:
        """Raises `MemoryError` while the process can still report it."""
        if self.is_spent:
            check_headroom()
            await asyncio.sleep(0)
            self._ends_at = time.monotonic() + SLICE_S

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
