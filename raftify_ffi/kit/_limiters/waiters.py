"""The client's side of waiting at a rate limiter.

Invariants:
- A waiter counts its wait from the arrival of a reply, so it is never admitted before its permits are due.
- The waiters of one event loop are admitted in the order of their tickets. They share one timer and one watch.
- A waiter that gives up cancels its reservation, even one that is still in flight. Reservations never expire.
"""

import asyncio
import math
from dataclasses import dataclass, field
from heapq import heappop, heappush
from typing import Final, NamedTuple

from ..._calls.batcher import ByName
from ..._errors import Closed, RaftError, plain_copy
from ..._ffi.timeouts import Timeout
from ..._model.background import spawn
from ..._util.cancel_scope import shielded
from .._common.errors import NotAcquired
from .._common.part import PartProxy
from .._common.releases import RELEASE_WAIT_S, Releases
from .._common.retry import log_failure
from .schedule import Reservation, Schedule, permits_behind
from .state import Limits

#: Shorter waits are not worth a watch.
_WATCH_DELAY_S: Final = 0.05


class Rule(NamedTuple):
    """The arguments of a limiter, and the deadline of its calls."""

    name: str
    rate: float
    burst: int
    limit: Timeout


@dataclass(order=True)
class _Waiter:
    ticket: int
    #: The event loop's time at which the permits are due, and the index and rate that this is based on.
    due: float = field(compare=False)
    index: int = field(compare=False)
    rate: float = field(compare=False)
    deadline: float = field(compare=False)
    #: True once the permits are due, and False if the waiter must reserve them again.
    outcome: asyncio.Future[bool] = field(compare=False)


class _WaitQueue:
    """The waiters of one event loop in one of the cluster's wait queues."""

    def __init__(self, part: PartProxy, name: str, queue: int) -> None:
        self._loop = asyncio.get_running_loop()
        #: A heap. Waiters that have given up stay in it until they reach the front.
        self._waiters: list[_Waiter] = []
        self.size = 0
        self._timer: asyncio.TimerHandle | None = None
        #: The latest schedule, and the time of its arrival.
        self._latest: tuple[Schedule, float] | None = None
        self._watching = spawn(f"the watch of the rate limiter {name}", self._watch(part, name, queue))

    @property
    def is_open(self) -> bool:
        return not self._watching.done() and self.size > 0

    async def wait(self, waiter: _Waiter) -> bool:
        self.size += 1
        try:
            heappush(self._waiters, waiter)
            self._reschedule([waiter])
            return await waiter.outcome
        finally:
            self.size -= 1
            if not self.size:
                self._watching.cancel()
            self._admit()

    def _admit(self) -> None:
        """Admits the waiters that are due, and sets the timer for the next one."""
        waiters, now = self._waiters, self._loop.time()
        while waiters and (waiters[0].outcome.done() or waiters[0].due <= now):
            if not (outcome := heappop(waiters).outcome).done():
                outcome.set_result(True)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(waiters[0].due, self._admit) if waiters else None

    def _reschedule(self, waiters: list[_Waiter]) -> None:
        if self._latest is not None and (older := [one for one in waiters if one.index < self._latest[0].index]):
            schedule, arrived = self._latest
            behind = permits_behind(schedule.newest, schedule.gaps)
            for one in older:
                due = arrived + schedule.wait - behind(one.ticket) / schedule.rate
                # Only a lower rate postpones a waiter. Otherwise a later time just means that the schedule was delayed.
                if schedule.rate < one.rate and due > max(one.deadline, one.due) and not one.outcome.done():
                    one.outcome.set_exception(_TooLate(due - arrived))
                one.due = due if schedule.rate < one.rate else min(due, one.due)
                one.index, one.rate = schedule.index, schedule.rate
        self._admit()

    async def _watch(self, part: PartProxy, name: str, queue: int) -> None:
        await asyncio.sleep(_WATCH_DELAY_S)
        failure = None  # the limit was reset
        try:
            schedules = part.watch(Limits.limit_schedule, name)
            while (schedule := await anext(schedules)) is not None and schedule.queue == queue:
                self._latest = schedule, self._loop.time()
                self._reschedule(self._waiters)
        except RaftError as error:
            failure = error
        self.end(failure)

    def end(self, failure: RaftError | None) -> None:
        """Ends every wait with this error. Without one, the waiters reserve their permits again."""
        for waiter in sorted(self._waiters):
            if waiter.outcome.done():
                continue
            if failure is None:
                waiter.outcome.set_result(False)
            else:
                waiter.outcome.set_exception(plain_copy(failure))


class _TooLate(Exception):
    """The wait in seconds would exceed the waiter's timeout."""


class Waiters:
    """Reserves permits for a client's waiters. Concurrent reservations share one command."""

    def __init__(self, part: PartProxy, releases: Releases) -> None:
        self.part = part
        self._releases = releases
        self._reserves = ByName(self._reserve, part.caller.abandoned)
        self._cancels = ByName(self._cancel, part.caller.abandoned, beside=self._reserves)
        self._queues: dict[tuple[str, int, asyncio.AbstractEventLoop], _WaitQueue] = {}

    async def close(self) -> None:
        """Ends this event loop's waits with `Closed`, and starts cancelling their reservations."""
        for (_, _, loop), queue in [*self._queues.items()]:
            if loop is asyncio.get_running_loop():
                queue.end(Closed("the client is closed", committed=False))
        await asyncio.sleep(0)  # the waiters run first

    async def wait(self, rule: Rule, count: int, timeout: float | None) -> None:
        """Waits for the permits. Raises `NotAcquired` as soon as it is known that this would exceed the timeout."""
        deadline = asyncio.get_running_loop().time() + (math.inf if timeout is None else timeout)
        try:
            is_admitted = False
            while not is_admitted:
                is_admitted = await self._reserve_and_wait(rule, count, deadline)
        except _TooLate as late:
            raise NotAcquired(
                f"the rate limiter {rule.name} would admit this request in {late.args[0]:g} s, which exceeds the "
                f"timeout of {timeout:g} s",
                retryable=True,
            ) from None

    async def _reserve_and_wait(self, rule: Rule, count: int, deadline: float) -> bool:
        loop = asyncio.get_running_loop()
        longest = None if deadline == math.inf else deadline - loop.time()
        reserving = loop.create_task(self._reserves.of(rule).ask((count, longest)))
        try:
            reservation = await shielded(reserving)
            if reservation.ticket:
                due = loop.time() + reservation.wait
                waiter = _Waiter(reservation.ticket, due, reservation.index, rule.rate, deadline, loop.create_future())
                return await self._wait_in(rule.name, reservation.queue, waiter)
        except asyncio.CancelledError, _TooLate, Closed:
            await asyncio.wait([self._releases.begin(self._give_up(rule, reserving, count))], timeout=RELEASE_WAIT_S)
            raise
        if reservation.wait:
            raise _TooLate(reservation.wait)
        return True

    async def _wait_in(self, name: str, number: int, waiter: _Waiter) -> bool:
        key = name, number, asyncio.get_running_loop()
        queue = self._queues.get(key)
        if queue is None or not queue.is_open:
            queue = self._queues[key] = _WaitQueue(self.part, name, number)
        try:
            return await queue.wait(waiter)
        finally:
            if not queue.size and self._queues.get(key) is queue:
                del self._queues[key]

    async def _give_up(self, rule: Rule, reserving: asyncio.Task[Reservation], count: int) -> None:
        try:
            reservation = await reserving
        except RaftError:
            return  # there is no ticket to cancel
        try:
            if reservation.ticket:
                await self._cancels.of((rule.name, reservation.queue)).ask((reservation.ticket, count))
        except RaftError as error:
            log_failure(f"cancelling a wait at the rate limiter {rule.name}", error, "its permits go unused")

    async def _reserve(self, rule: Rule, requests: list[tuple[int, float | None]]) -> list[Reservation]:
        part = self.part.within(rule.limit)
        return await part.call(Limits.reserve_permits, rule.name, rule.rate, rule.burst, requests)

    async def _cancel(self, queue: tuple[str, int], reservations: list[tuple[int, int]]) -> list[None]:
        await self.part.call(Limits.cancel_permits, *queue, reservations)
        return [None] * len(reservations)
