"""Schedules readers and the event loop between calls to a store's methods.

Invariants:

- Waiting readers run before the next method is called, so they never see a partly applied command.
- The applier yields to the event loop after 5 ms or 1,000 entries, so that a long batch does not starve other tasks.
- No method that changes the store starts while queries are reading it on threads.
- After queries have delayed the applier, it gets as much time before further slow ones start.
"""

import asyncio
import inspect
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection
from typing import Any, Final

from .._util.threads import resolve
from .query_threads import QueryThreads
from .query_ticket import Pauses

TURN_SECONDS: Final = 0.005
TURN_ENTRIES: Final = 1000
#: How long queries yield to the applier at most, and how often they check whether it has finished.
_MAX_APPLIER_TURN_S: Final = 0.25
_APPLIER_POLL_INTERVAL_S: Final = 0.001


class Scheduler:
    """The scheduler for one node's store. Used on the home loop only."""

    def __init__(self) -> None:
        #: Whether a store method is suspended partway through. The store must not be read while this is set.
        self.busy = False
        #: Whether it is only set because the next method waits for running queries.
        self._awaits_queries = False
        #: Readers waiting for the current method to finish.
        self.readers: deque[asyncio.Future[bool]] = deque()
        #: When the current time slice began, and how many entries have been applied in it.
        self.began = 0.0
        self.entries = 0
        #: The store's query threads, if any, and the queries currently running on them.
        self.threads: QueryThreads | None = None
        self.reading: Collection[object] = ()
        #: Whether the applier has work, and until when that goes before queries.
        self._is_applying = False
        self._applier_turn_ends = 0.0
        self.pauses = Pauses(lambda: self.busy and not self._awaits_queries)

    def begin(self) -> None:
        """Starts a new time slice."""
        self.began, self.entries = time.monotonic(), 0
        self._is_applying = True

    def rest(self) -> None:
        """Notes that the applier has nothing to do."""
        self._note_pause()
        self._is_applying = False
        self._applier_turn_ends = 0.0

    def _note_pause(self) -> None:
        if self._is_applying:
            self.pauses.method_ran(self.began, time.monotonic())

    def queries_ran(self, since: float) -> None:
        """Gives the applier as much time as queries have just taken, if that was well over a time slice."""
        now = time.monotonic()
        if self._is_applying and now - since > 2 * TURN_SECONDS:
            self._applier_turn_ends = now + min(now - since, _MAX_APPLIER_TURN_S)

    async def between(self) -> None:
        """Runs between store methods. Wakes waiting readers, and periodically yields to the event loop."""
        spent = self.entries >= TURN_ENTRIES or time.monotonic() - self.began > TURN_SECONDS
        if self.readers:
            # The readers are woken before this task sleeps, so they run to their next await before it resumes.
            self.let_in()
            spent = True
        if spent:
            self._note_pause()
            await asyncio.sleep(0)
            self.begin()

    def read_on(self, threads: QueryThreads) -> None:
        """Lets queries read the store on these threads."""
        self.threads, self.reading = threads, threads.reading

    async def unread(self) -> None:
        """Waits until no thread is reading the store. New readers must wait until after the next method."""
        if self.threads is not None:
            self.busy = self._awaits_queries = True
            since = time.monotonic()
            try:
                await self.threads.ended()
            finally:
                self.busy = self._awaits_queries = False
                self.begin()
                self.queries_ran(since)

    def postpone(self, read: Callable[[object], None]) -> bool:
        """If a store method is in progress, returns True, and calls `read` before the next one starts."""
        if self.busy:
            reader: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
            reader.add_done_callback(read)
            self.readers.append(reader)
        return self.busy

    def postpone_queries(self, run: Callable[[object], None]) -> bool:
        """Like `postpone`, but also waits while it is the applier's turn."""
        if not self.busy and time.monotonic() < self._applier_turn_ends:
            asyncio.get_running_loop().call_later(_APPLIER_POLL_INTERVAL_S, run, None)
            return True
        return self.postpone(run)

    def let_in(self) -> None:
        readers, self.readers = self.readers, deque()
        for reader in readers:
            resolve(reader, True)

    async def quiet(self, seconds: float | None) -> bool:
        """Waits until no store method is in progress, which then holds until the caller's next await.

        Returns False if a method is still in progress after `seconds`.
        """
        if not self.busy:
            return True
        loop = asyncio.get_running_loop()
        reader: asyncio.Future[bool] = loop.create_future()
        self.readers.append(reader)
        # Avoid a separate task and `wait_for`: a woken reader must run in the very next loop iteration, before the next
        # `apply`.
        timer = None if seconds is None else loop.call_later(max(seconds, 0), resolve, reader, False)
        try:
            return await reader
        finally:
            if timer is not None:
                timer.cancel()

    async def call(self, method: Callable[..., Any], *arguments: Any) -> Any:
        """Calls a sync or async store method. `busy` is set while the method is suspended."""
        result = method(*arguments)
        return await self.wait_for(result) if inspect.isawaitable(result) else result

    async def wait_for(self, result: Awaitable[Any]) -> Any:
        """Awaits the result of a store method, with `busy` set."""
        self.busy = True
        try:
            return await result
        finally:
            self.busy = False
