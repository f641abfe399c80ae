"""The turns between two methods of a store: those of its readers, and those of the event loop.

Invariants:
- If readers wait, they are let in before the next method is called. So they never see a command
  half done.
- After 5 ms or 1,000 entries the event loop gets a turn, so that a long batch holds up nobody.
- While queries read the store on threads, no method that changes it begins.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections import deque
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from .query_threads import QueryThreads

TURN_SECONDS: Final = 0.005
TURN_ENTRIES: Final = 1000


class Turns:
    """The turns of one node's store. Used on the home loop only."""

    def __init__(self) -> None:
        #: Whether a method of the store is suspended half way. Nothing may be read from the store
        #: then.
        self.busy = False
        #: The readers that wait until no method is half way.
        self.readers: deque[asyncio.Future[bool]] = deque()
        #: When the present turn of the event loop began, and the number of entries applied in it.
        self.began = 0.0
        self.entries = 0
        #: The threads on which queries read the store, if it has such, and the queries that do so now.
        self.threads: QueryThreads | None = None
        self.reading: Collection[object] = ()

    def begin(self) -> None:
        """Notes that a new turn of the event loop has begun."""
        self.began, self.entries = time.monotonic(), 0

    async def between(self) -> None:
        """Runs between two methods of the store: lets readers in, and now and then gives the event
        loop a turn."""
        spent = self.entries >= TURN_ENTRIES or time.monotonic() - self.began > TURN_SECONDS
        if self.readers:
            # The readers' tasks were woken before this task sleeps. So they run, up to their next
            # await, before this task goes on.
            self.let_in()
            spent = True
        if spent:
            await asyncio.sleep(0)
            self.begin()

    def read_on(self, threads: QueryThreads) -> None:
        """Lets queries read the store on these threads."""
        self.threads, self.reading = threads, threads.reading

    async def unread(self) -> None:
        """Waits until no thread reads the store. Later readers have their turn after the next method."""
        if self.threads is not None:
            self.busy = True
            try:
                await self.threads.ended()
            finally:
                self.busy = False
                self.begin()

    def let_in(self) -> None:
        readers, self.readers = self.readers, deque()
        for reader in readers:
            _tell(reader, True)

    async def quiet(self, seconds: float | None) -> bool:
        """Waits until no method of the store is half way. That holds until the caller awaits
        something else. Returns False if a method was still half way after so many seconds."""
        if not self.busy:
            return True
        loop = asyncio.get_running_loop()
        reader: asyncio.Future[bool] = loop.create_future()
        self.readers.append(reader)
        # This uses neither a task of its own nor `wait_for`: a reader that is let in has to run in
        # the very next turn, before the next `apply`.
        timer = None if seconds is None else loop.call_later(max(seconds, 0), _tell, reader, False)
        try:
            return await reader
        finally:
            if timer is not None:
                timer.cancel()

    async def call(self, method: Callable[..., Any], *arguments: Any) -> Any:
        """Calls a method of the store, plain or async. `busy` is set while the method is suspended."""
        result = method(*arguments)
        if not inspect.isawaitable(result):
            return result
        self.busy = True
        try:
            return await result
        finally:
            self.busy = False


def _tell(reader: asyncio.Future[bool], quiet: bool) -> None:
    if not reader.done():
        reader.set_result(quiet)
