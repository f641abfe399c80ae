"""The state machine for rate limits.

It uses the generic cell rate algorithm (GCRA): each permit postpones the time at which the full burst is available
again. A waiter reserves its permits in advance and sleeps until they are due, so the order of the log is the order of
admission (`schedule.py`).

Limits use the log's clock. If a leader's clock is far ahead, a limit forgets the permits in use, and then admits half
the rate until the other clocks catch up.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final

from msgspec import Meta

from ... import Refused, Replicated, command, query
from ..._legacy.format_1_messages import message_in
from ..._replicated.formats import RATE_CHANGE_FORMAT, Added, Derived, added_in
from ..._replicated.replicated import declared_fields_only
from .._common.lengths import MAX_NAME_CHARS, check_length
from .._common.name_index import NameIndex
from .._common.paging import PageSize, names_of_page
from .schedule import Gap, Reservation, Schedule, add_gap, permits_behind

#: The range of a rate, per second.
MIN_RATE: Final = 1e-12
MAX_RATE: Final = 1_000_000
#: The largest burst, and the most permits in one request.
MAX_PERMITS: Final = 1_000_000_000

Rate = Annotated[float, Meta(gt=0, le=MAX_RATE)]
Count = Annotated[int, Meta(ge=1, le=MAX_PERMITS)]

#: Times are integer nanoseconds, so that a rounding error never makes a burst one smaller.
_NS_PER_SECOND: Final = 1_000_000_000
#: Idle limits are not pruned until there are more than this many limits.
_MIN_LIMITS_TO_PRUNE: Final = 1000


@dataclass(frozen=True)
class LimiterInfo:
    """A rate limiter that is in use."""

    name: str
    #: The rate and burst of the latest call. These and the permits are None if that call predates library format 2.
    rate: float | None
    burst: int | None
    #: How many permits could be taken now, and how many are reserved by waiters.
    available: int | None
    reserved: int | None
    #: The seconds until the full burst is available again.
    full_in: float


@declared_fields_only
class Limits(Replicated):
    """The state machine behind `Limiter`."""

    #: The queries for which commands report exactly which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("limit_schedule",))

    #: By name: the time at which the limit's full burst is available again. Until then the limit is in use.
    free: dict[str, int]
    #: Idle limits are pruned when the number of limits exceeds this.
    most: int
    #: By name: the rate and burst of the latest call.
    _rates: Annotated[dict[str, tuple[float, int]], Added(2, dict)]
    #: By name: the used permits that did not fit into a lowered burst, as a time like `free` and its rate. They count
    #: again if the burst is raised, or clients that alternate between two limits could exceed both.
    _excess: Annotated[dict[str, tuple[int, float]], Added(2, dict)]
    #: By name, once a limit has had a waiter: the newest ticket, and the schedule.
    _wait_queues: Annotated[dict[str, tuple[int, Schedule]], Added(2, dict)]
    #: The keys of `free`.
    _limit_names: Annotated[NameIndex, Derived(NameIndex)]

    def __init__(self) -> None:
        self.free, self.most = {}, _MIN_LIMITS_TO_PRUNE

    def _finish_loading(self) -> Iterator[None]:
        yield from super()._finish_loading()
        yield from self._limit_names.include_in_steps(self.free)

    def _needs_no_room(self, name: str, *_: object) -> bool:
        """Returns whether the limit exists, or an idle one will make room for it. Only new limits cause pruning."""
        oldest = next(iter(self.free.values()), None)
        return name in self.free or (oldest is not None and oldest <= time.time_ns())

    @command(frees_space=_needs_no_room)
    def take(self, name: str, rate: Rate, burst: Count, count: Count = 1) -> float:
        """Admits `count` operations and returns 0, or admits none and returns the seconds until it could."""
        self._check_request(name, burst, count)
        return self._take_within(name, rate, burst, count, 0.0)

    @added_in(2)
    @command(frees_space=_needs_no_room)
    def reserve_permits(
        self, name: str, rate: Rate, burst: Count, requests: list[tuple[Count, float | None]]
    ) -> list[Reservation]:
        """Reserves permits for several waiters. Each request has a count, and the most seconds that it may wait."""
        self._check_request(name, burst, max((count for count, _ in requests), default=0))
        index, reservations = self.raft.index, []
        for count, timeout in requests:
            longest = math.inf if timeout is None else max(0.0, timeout)
            wait = self._take_within(name, rate, burst, count, longest)
            if not 0 < wait <= longest:
                reservations.append(Reservation(wait, 0, 0, index))
                continue
            if name not in self._wait_queues:
                self.raft._changes("limit_schedule", name)
                self._wait_queues[name] = 0, Schedule(index, index, rate, 0, 0.0, ())
            newest, schedule = self._wait_queues[name]
            self._wait_queues[name] = newest + count, schedule
            reservations.append(Reservation(wait, newest + count, schedule.queue, index))
        return reservations

    @added_in(2)
    @command(frees_space=True)
    def cancel_permits(self, name: str, queue: int, reservations: list[tuple[int, Count]]) -> None:
        """Cancels reservations that are not due yet, each given by its ticket and count. Later waiters move up."""
        newest, schedule = self._wait_queues.get(name, (0, None))
        if schedule is None or schedule.queue != queue:
            return
        behind, reserved = permits_behind(newest, schedule.gaps), self._reserved(name)
        # A gap matters only to the waiters before it.
        gaps = [gap for gap in schedule.gaps if behind(gap[0]) < reserved]
        cancelled = sum(
            count
            for ticket, count in reservations
            if count <= ticket <= newest and behind(ticket) < reserved and add_gap(gaps, ticket - count, ticket)
        )
        if cancelled:
            self.free[name] -= _nanoseconds(cancelled, schedule.rate)
            self._revise(name, tuple(gaps))

    @added_in(2)
    @command(frees_space=True)
    def reset_limit(self, name: str) -> bool:
        """Forgets the limit and its reservations. Returns whether it was in use."""
        self.raft._changes("limit_schedule", name)
        for by_name in (self._rates, self._excess, self._wait_queues):
            by_name.pop(name, None)
        self._limit_names.discard(name)
        return self.free.pop(name, 0) > self._now_ns()

    def _check_request(self, name: str, burst: int, count: int) -> None:
        if len(name) > MAX_NAME_CHARS and name not in self.free:
            check_length(self, "rate limiter name", name)
        if count > burst:
            text = "the rate limiter {name!r} can never admit {count} in one call, because its burst is {burst}"
            raise Refused(message_in(self.raft._format, text, name=name[:100], count=count, burst=burst), code="never")

    def _now_ns(self) -> int:
        return round(self.raft.now * 1_000_000) * 1000

    def _take_within(self, name: str, rate: float, burst: int, count: int, longest: float) -> float:
        """Returns the seconds until the permits are due, and takes them if that is at most `longest`."""
        now, cost, allowance = self._now_ns(), _nanoseconds(count, rate), _nanoseconds(burst, rate)
        if self.raft._format >= RATE_CHANGE_FORMAT and self._rates.get(name) != (rate, burst):
            self._change_rate(name, rate, burst, now)
        after = max(now, self.free.get(name, 0)) + cost
        wait = max(0, after - now - allowance) / _NS_PER_SECOND
        if wait <= longest:
            if name not in self.free:
                self._limit_names.include(name)
            self.free[name] = after
            if len(self.free) > self.most:
                self._prune(now)
        return wait

    def _change_rate(self, name: str, rate: float, burst: int, now: int) -> None:
        """Carries the used and reserved permits over to another rate. At most one new burst counts as used, so that a
        lower limit delays its next caller by only one interval."""
        if name in self._rates:
            old_rate, reserved = self._rates[name][0], self._reserved(name)
            until, excess_rate = self._excess.get(name, (now, old_rate))
            used = _permits(self.free[name] - now, old_rate) - reserved + _permits(until - now, excess_rate)
            self.free[name] = now + _nanoseconds(min(used, burst) + reserved, rate)
            if used > burst:
                self._excess[name] = now + _nanoseconds(used - burst, old_rate), old_rate
            else:
                self._excess.pop(name, None)
        elif name in self.free:  # library format 1 did not record the rate
            self.free[name] = min(self.free[name], now + _nanoseconds(burst, rate))
        self._rates[name] = rate, burst
        if name in self._wait_queues:
            self._revise(name, self._wait_queues[name][1].gaps)

    def _reserved(self, name: str) -> float:
        """Returns how many permits are reserved and not due yet."""
        rate, burst = self._rates[name]
        return max(0.0, _permits(self.free[name] - self._now_ns(), rate) - burst)

    def _revise(self, name: str, gaps: tuple[Gap, ...]) -> None:
        (rate, _), (newest, schedule) = self._rates[name], self._wait_queues[name]
        wait = self._reserved(name) / rate
        self._wait_queues[name] = newest, Schedule(schedule.queue, self.raft.index, rate, newest, wait, gaps)
        self.raft._changes("limit_schedule", name)

    def _prune(self, now: int) -> None:
        self.free = free = {name: free for name, free in self.free.items() if free > now}
        self._limit_names.replace(free)
        self.most = 2 * len(free) + _MIN_LIMITS_TO_PRUNE
        for name in [name for name in self._wait_queues if name not in free]:
            self.raft._changes("limit_schedule", name)
            del self._wait_queues[name]
        self._rates = {name: one for name, one in self._rates.items() if name in free}
        self._excess = {name: one for name, one in self._excess.items() if name in free}

    @query
    def limit_schedule(self, name: str) -> Schedule | None:
        """Returns the schedule of the limit's waiters, or None if it has no wait queue."""
        return self._wait_queues[name][1] if name in self._wait_queues else None

    @query
    def limit_page(self, start: str, after: str | None, limit: PageSize) -> list[LimiterInfo]:
        """Returns the limits in use whose names begin with `start` and follow `after`, sorted by name."""
        now = max(self._now_ns(), int(time.time() * _NS_PER_SECOND))
        names = (name for name in self._limit_names.scan(start, after) if self.free.get(name, 0) > now)
        return [self._info(name, self.free[name] - now) for name in names_of_page(names, limit)]

    def _info(self, name: str, full_in: int) -> LimiterInfo:
        if name not in self._rates:
            return LimiterInfo(name, None, None, None, None, full_in / _NS_PER_SECOND)
        rate, burst = self._rates[name]
        left = burst - math.ceil(_permits(full_in, rate))
        return LimiterInfo(name, rate, burst, max(0, left), max(0, -left), full_in / _NS_PER_SECOND)


def _nanoseconds(permits: float, rate: float) -> int:
    return int(permits * _NS_PER_SECOND / rate)


def _permits(nanoseconds: int, rate: float) -> float:
    return max(0, nanoseconds) * rate / _NS_PER_SECOND
