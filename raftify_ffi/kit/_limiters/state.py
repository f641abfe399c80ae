"""The state machine for rate limits.

It uses the generic cell rate algorithm (GCRA): each permit postpones the time at which the full burst is available
again. A waiter reserves its permits in advance and sleeps until they are due, so the order of the log is the order of
admission (`schedule.py`).

Limits use the log's clock. If a leader's clock is far ahead, a limit forgets the permits in use, and then admits half
the rate until the other clocks catch up.
"""

import copy
import math
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Final

from msgspec import Meta

from ... import Refused, Replicated, command, query
from ..._capacity.eviction import SWEEP_STEP_NAMES, Sweep
from ..._capacity.plan import retained_for_quota
from ..._classes.definition.costs import costs
from ..._classes.definition.format_markers import Added, Removed, added_in, internal_in
from ..._formats import BOOKKEEPING_EVICTION_FORMAT, GRADUAL_PRUNING_FORMAT, RATE_CHANGE_FORMAT
from ..._old_data.format_1_messages import message_in
from ..._tables.field import pieces
from ..._tables.ordered import OrderedTable
from ..._tables.table_dict import DictField
from .._common.declaration import is_evictable, kit_part
from .._common.lengths import MAX_NAME_CHARS, check_length
from .._common.paging import PageSize, page_of
from .schedule import Gap, Reservation, Schedule, add_gap, permits_behind
from .table import Limit, LimitTable, Setting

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
#: After this many new limits, twice as many are checked for being idle.
_NEW_LIMITS_PER_PRUNING: Final = 100
#: How many of those are sampled to find out whether that will make room.
_SAMPLED_LIMITS: Final = 8


@dataclass(frozen=True)
class LimiterInfo:
    """A rate limiter that is in use."""

    name: str
    #: The rate and burst of the latest call. These and the permits are None if that call did not record them.
    rate: float | None
    burst: int | None
    #: How many permits could be taken now, and how many are reserved by waiters.
    available: int | None
    reserved: int | None
    #: The seconds until the full burst is available again.
    full_in: float


@kit_part
class Limits(Replicated):
    """The state machine behind `Limiter`."""

    #: The queries for which commands report exactly which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("limit_schedule",))
    _UNMEASURED: ClassVar[tuple[str, ...]] = ("_pruned_to",)

    #: By name: the time at which the limit's full burst is available again. Until then the limit is in use.
    if TYPE_CHECKING:
        free: dict[str, int]
    else:
        free: LimitTable[str, int] = DictField()
    #: Idle limits are pruned when the number of limits exceeds this.
    most: int
    #: The name after which the next pruning continues, or None for the start.
    _pruned_to: Annotated[str | None, Added(3, lambda: None)]
    #: By name: the rate and burst of the latest call. They are part of the entries of `free`.
    _rates: Annotated[dict[str, Setting], Removed(3, since=2)]
    #: By name: the used permits that did not fit into a lowered burst, as a time like `free` and its rate. They count
    #: again if the burst is raised, or clients that alternate between two limits could exceed both.
    _excess: Annotated[OrderedTable[str, tuple[int, float]], Added(2, OrderedTable)]
    #: By name, once a limit has had a waiter: the newest ticket, and the schedule.
    _wait_queues: Annotated[OrderedTable[str, tuple[int, Schedule]], Added(2, OrderedTable)]

    def __init__(self) -> None:
        self.free, self.most = {}, _MIN_LIMITS_TO_PRUNE

    @property
    def _limit_table(self) -> LimitTable[str, int]:
        table: LimitTable[str, int] = self.__dict__["free"]
        return table

    def _save_field(self, name: str) -> Iterator[Iterable[Any]]:
        yield pieces(copy.copy(self._limit_table).setting_steps())

    def _load_field(self, name: str, piece: Any) -> None:
        for limit, setting in piece.items():
            self._limit_table.store(limit, self._limit_table.get(limit, 0), setting)

    def _needs_no_room(self, name: str, *_: object) -> bool:
        """Returns whether the limit exists, or an idle one will make room for it. Only new limits cause pruning."""
        sample = islice(self._limit_table.scan_prefix("", self._pruned_to), _SAMPLED_LIMITS)
        return name in self._limit_table or any(free <= time.time_ns() for _, free in sample)

    @costs()
    @command(frees_space=_needs_no_room)
    def take(self, name: str, rate: Rate, burst: Count, count: Count = 1) -> float:
        """Admits `count` operations and returns 0, or admits none and returns the seconds until it could."""
        self._check_request(name, burst, count)
        return self._take_within(name, rate, burst, count, 0.0)

    @added_in(2)
    @costs()
    @command(frees_space=_needs_no_room)
    def reserve_permits(
        self, name: str, rate: Rate, burst: Count, requests: list[tuple[Count, float | None]]
    ) -> list[Reservation]:
        """Reserves permits for several waiters. Each request has a count, and the most seconds that it may wait."""
        self._check_request(name, burst, max((count for count, _ in requests), default=0))
        index, reservations, newest, schedule = self.raft.index, [], 0, None
        for count, timeout in requests:
            longest = math.inf if timeout is None else max(0.0, timeout)
            wait = self._take_within(name, rate, burst, count, longest)
            if not 0 < wait <= longest:
                reservations.append(Reservation(wait, 0, 0, index))
                continue
            if schedule is None:
                newest, schedule = self._wait_queues.get(name, (0, None))
            if schedule is None:
                self.raft._changes("limit_schedule", name)
                schedule = Schedule(index, index, rate, 0, 0.0, ())
            newest += count
            reservations.append(Reservation(wait, newest, schedule.queue, index))
        if schedule is not None:
            self._wait_queues[name] = newest, schedule
        return reservations

    @added_in(2)
    @costs()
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
            self._limit_table[name] -= _nanoseconds(cancelled, schedule.rate)
            self._revise(name, tuple(gaps))

    @added_in(2)
    @costs()
    @command(frees_space=True)
    def reset_limit(self, name: str) -> bool:
        """Forgets the limit and its reservations. Returns whether it was in use."""
        free: int = self._limit_table.get(name, 0)
        self._forget(name)
        return free > self._now_ns()

    def _forget(self, name: str) -> None:
        self._limit_table.discard(name)
        self._excess.discard(name)
        if self._wait_queues.discard(name):
            self.raft._changes("limit_schedule", name)

    def _check_request(self, name: str, burst: int, count: int) -> None:
        if len(name) > MAX_NAME_CHARS and name not in self._limit_table:
            check_length(self, "rate limiter name", name)
        if count > burst:
            text = "the rate limiter {name!r} can never admit {count} in one call, because its burst is {burst}"
            raise Refused(message_in(self.raft._format, text, name=name[:100], count=count, burst=burst), code="never")

    def _now_ns(self) -> int:
        return round(self.raft.now * 1_000_000) * 1000

    def _take_within(self, name: str, rate: float, burst: int, count: int, longest: float) -> float:
        """Returns the seconds until the permits are due, and takes them if that is at most `longest`."""
        now, cost, allowance = self._now_ns(), _nanoseconds(count, rate), _nanoseconds(burst, rate)
        limit, setting = (
            self._limit_table.limit(name),
            (rate, burst) if self.raft._format >= RATE_CHANGE_FORMAT else None,
        )
        free = 0 if limit is None else limit[0]
        if limit and setting and limit[1] != setting:
            free = self._change_rate(name, limit, rate, burst, now)
        after = max(now, free) + cost
        wait = max(0, after - now - allowance) / _NS_PER_SECOND
        if wait <= longest:
            self._limit_table.store(name, after, setting)
            if limit is None and len(self._limit_table) > self.most:
                self._prune(now)
        return wait

    def _change_rate(self, name: str, limit: Limit, rate: float, burst: int, now: int) -> int:
        """Carries the used and reserved permits over to another rate, and returns the limit's new time. At most one new
        burst counts as used, so that a lower limit delays its next caller by only one interval."""
        free, old = limit
        if old is not None:
            old_rate, reserved = old[0], self._reserved(name)
            until, excess_rate = self._excess.get(name, (now, old_rate))
            used = _permits(free - now, old_rate) - reserved + _permits(until - now, excess_rate)
            free = now + _nanoseconds(min(used, burst) + reserved, rate)
            if used > burst:
                self._excess[name] = now + _nanoseconds(used - burst, old_rate), old_rate
            else:
                self._excess.discard(name)
        else:  # library format 1 did not record the rate
            free = min(free, now + _nanoseconds(burst, rate))
        self._limit_table.store(name, free, (rate, burst))
        if name in self._wait_queues:
            self._revise(name, self._wait_queues[name][1].gaps)
        return free

    def _current(self, name: str) -> tuple[int, float, int]:
        """Returns the time, rate and burst of a limit that has been used since library format 1."""
        limit = self._limit_table.limit(name)
        assert limit is not None and limit[1] is not None
        return limit[0], *limit[1]

    def _reserved(self, name: str) -> float:
        """Returns how many permits are reserved and not due yet."""
        free, rate, burst = self._current(name)
        return max(0.0, _permits(free - self._now_ns(), rate) - burst)

    def _revise(self, name: str, gaps: tuple[Gap, ...]) -> None:
        (_, rate, _), (newest, schedule) = self._current(name), self._wait_queues[name]
        wait = self._reserved(name) / rate
        self._wait_queues[name] = newest, Schedule(schedule.queue, self.raft.index, rate, newest, wait, gaps)
        self.raft._changes("limit_schedule", name)

    def _prune(self, now: int) -> None:
        if self.raft._format >= GRADUAL_PRUNING_FORMAT:
            self._pruned_to = self._prune_page(self._pruned_to, now)
            self.most = max(len(self._limit_table) + _NEW_LIMITS_PER_PRUNING - 1, _MIN_LIMITS_TO_PRUNE)
            return
        after = self._prune_page(None, now)
        while after is not None:
            after = self._prune_page(after, now)
        self.most = 2 * len(self._limit_table) + _MIN_LIMITS_TO_PRUNE

    def _prune_page(self, after: str | None, now: int) -> str | None:
        """Forgets the idle ones among the next limits. Returns the last name, or None at the end."""
        page = list(islice(self._limit_table.scan_prefix("", after), 2 * _NEW_LIMITS_PER_PRUNING))
        for name, free in page:
            if free <= now:
                self._forget(name)
        return page[-1][0] if len(page) == 2 * _NEW_LIMITS_PER_PRUNING else None

    def __raftify_evictable__(self, start: str, quota: int) -> Iterator[Sweep]:
        if self._limit_table and is_evictable(self):
            yield Sweep(type(self).evict_idle_limits, self._search_idle_limits(start))

    def __raftify_quota_hints__(self, start: str, quota: int) -> Iterator[str]:
        if self._limit_table.size > retained_for_quota(quota):
            upgrade = "" if is_evictable(self) else ", and every member has been upgraded"
            yield f"Rate limiters count until you reset them, or until they are idle{upgrade}"

    def _search_idle_limits(self, start: str) -> Iterator[list[str]]:
        limits = self._limit_table.scan_prefix(start, None)
        while page := list(islice(limits, SWEEP_STEP_NAMES)):
            now = time.time_ns()
            yield [name for name, free in page if self._is_idle_limit(name, free, now)]

    def _is_idle_limit(self, name: str, free: int, now: int) -> bool:
        """Returns whether the limit would admit the same without its entries."""
        return free <= now and self._excess.get(name, (now, 0.0))[0] <= now

    @internal_in(BOOKKEEPING_EVICTION_FORMAT)
    @costs()
    @command(frees_space=True)
    def evict_idle_limits(self, names: list[str]) -> None:
        """Forgets the named limits if they are idle. Only the leader proposes this."""
        now, table = self._now_ns(), self._limit_table
        for name in names:
            if self._is_idle_limit(name, table.get(name, 0), now):
                self._forget(name)
        self.most = min(self.most, max(len(table) + _NEW_LIMITS_PER_PRUNING - 1, _MIN_LIMITS_TO_PRUNE))

    @query
    def limit_schedule(self, name: str) -> Schedule | None:
        """Returns the schedule of the limit's waiters, or None if it has no wait queue."""
        schedule: Schedule | None = self._wait_queues.get(name, (0, None))[1]
        return schedule

    @query
    def limit_page(self, start: str, after: str | None, limit: PageSize) -> list[LimiterInfo]:
        """Returns the limits in use whose names begin with `start` and follow `after`, sorted by name."""
        in_use = ((one.name, one) for one in self._in_use(self._limit_table.limits(start, after)))
        return list(page_of(in_use, limit).values())

    @query
    def limit_scan(self, start: str, after: str | None, limit: PageSize) -> tuple[list[LimiterInfo], str | None]:
        """Like `limit_page`, but idle limits count towards `limit` too, which bounds its cost. It also returns the
        `after` of the next call, or None at the end.
        """
        page = page_of(self._limit_table.limits(start, after), limit)
        return list(self._in_use(page.items())), next(reversed(page), None)

    def _in_use(self, limits: Iterable[tuple[str, Limit]]) -> Iterator[LimiterInfo]:
        now = max(self._now_ns(), int(time.time() * _NS_PER_SECOND))
        return (_info(name, free - now, setting) for name, (free, setting) in limits if free > now)


def _info(name: str, full_in: int, setting: Setting | None) -> LimiterInfo:
    if setting is None:
        return LimiterInfo(name, None, None, None, None, full_in / _NS_PER_SECOND)
    rate, burst = setting
    left = burst - math.ceil(_permits(full_in, rate))
    return LimiterInfo(name, rate, burst, max(0, left), max(0, -left), full_in / _NS_PER_SECOND)


def _nanoseconds(permits: float, rate: float) -> int:
    return int(permits * _NS_PER_SECOND / rate)


def _permits(nanoseconds: int, rate: float) -> float:
    return max(0, nanoseconds) * rate / _NS_PER_SECOND
