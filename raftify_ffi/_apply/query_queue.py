"""The queue in which Python's queries wait, for the event loop or for a thread (S46, queries under overload).

- The caller whose queries have recently taken the least time goes first.
- Calls go before the reruns of watches, which still get a fifth of the time while both wait.
- One caller's queries keep their order. But one that has used half of its wait yields to newer
  ones, so that under overload a query starts with enough time left to finish.
- A query that has used all of its wait is skipped, unless a pause of the store explains the delay.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable, Reversible
from contextvars import Context
from typing import Final

from .query_ticket import Ticket

#: Queries that have arrived together, and share a ticket.
type Group[T] = tuple[Ticket, list[T]]

#: The time that waiting reruns earn for each second of calls.
_RERUN_RATIO: Final = 0.25
_MAX_RERUN_CREDIT_S: Final = 0.25
#: The callers' recorded times are halved after this much work, and forgotten below the minimum.
_USAGE_HALF_LIFE_S: Final = 1.0
_MIN_USAGE_S: Final = 0.001
_MIN_LATE_CHECK_INTERVAL_S: Final = 0.01


class _Lane[T]:
    """One caller's calls, or its reruns."""

    def __init__(self) -> None:
        self.recent: deque[Group[T]] = deque()
        self.yielded: deque[Group[T]] = deque()

    def next_groups(self, now: float) -> deque[Group[T]]:
        """Returns the groups that go first."""
        recent, yielded = self.recent, self.yielded
        while recent and recent[0][0].yields_at <= now:
            yielded.append(recent.popleft())

        if recent and yielded and recent[0][0].outlasts(yielded[0][0], now):
            return yielded
        return recent or yielded


class QueryQueue[T]:
    """Orders waiting queries, and skips the late ones. Used on one event loop only."""

    def __init__(self, is_waiting: Callable[[T], bool]) -> None:
        """`is_waiting` returns False for a query that has started, has been cancelled, or has an outcome."""
        self._is_waiting = is_waiting
        #: The lanes that are not empty, by caller.
        self._calls: dict[int, _Lane[T]] = {}
        self._reruns: dict[int, _Lane[T]] = {}
        self._length = 0

        #: The recent seconds of each caller's calls and reruns, and of all since the last halving.
        self._usage: dict[tuple[int, bool], float] = {}
        self._work = 0.0
        #: Reruns go first while this is positive.
        self._rerun_credit = 0.0

        #: The timer that calls `_skip_late`, and when it does.
        self._late_check: asyncio.TimerHandle | None = None
        self._late_check_at = math.inf

    def __len__(self) -> int:
        return self._length

    @property
    def has_calls(self) -> bool:
        return bool(self._calls)

    # ---- the order ---------------------------------------------------------------------------------------------------

    def _lane(self, ticket: Ticket) -> _Lane[T]:
        lanes = self._reruns if ticket.is_rerun else self._calls
        lane = lanes.get(ticket.caller)
        if lane is None:
            lane = lanes[ticket.caller] = _Lane()
        return lane

    def put(self, ticket: Ticket, queries: list[T]) -> None:
        """Adds queries. The list then belongs to the queue."""
        self._lane(ticket).recent.append((ticket, queries))
        self._length += len(queries)
        if ticket.start_by < self._late_check_at:
            self._check_late_at(ticket.start_by)

    def put_back(self, taken: Reversible[Group[T]], now: float) -> None:
        """Puts the queries that still wait at the front, because their turn has come but they have not started."""
        for ticket, queries in reversed(taken):
            if waiting := list(filter(self._is_waiting, queries)):
                lane = self._lane(ticket)
                groups = lane.yielded if ticket.yields_at <= now else lane.recent
                groups.appendleft((ticket, waiting))
                self._length += len(waiting)
                self._check_late_at(ticket.start_by)

    def take(self, count: int, now: float, *, calls_only: bool = False) -> list[Group[T]]:
        """Removes up to `count` calls, or as many reruns, in the order in which they should run.

        It removes at least one if there is any, but some may no longer be waiting.
        """
        are_reruns_due = self._rerun_credit > 0 or not self._calls
        is_rerun = are_reruns_due and bool(self._reruns) and not calls_only
        lanes = self._reruns if is_rerun else self._calls

        taken: list[Group[T]] = []
        wanted = count
        for caller in sorted(lanes, key=lambda caller: self._usage.get((caller, is_rerun), 0.0)):
            lane = lanes[caller]
            groups = lane.next_groups(now)
            while groups and count:
                ticket, queries = group = groups.popleft()
                if len(queries) > count:
                    groups.appendleft(group)
                    group = ticket, queries[:count]
                    del queries[:count]
                taken.append(group)
                count -= len(group[1])

            if not (lane.recent or lane.yielded):
                del lanes[caller]
            if not count:
                break
        self._length -= wanted - count
        return taken

    def charge(self, ticket: Ticket, seconds: float) -> None:
        """Records how long a query has run. That counts only if others are waiting."""
        if not self._length:
            self._rerun_credit = 0.0
            return

        key = ticket.caller, ticket.is_rerun
        self._usage[key] = self._usage.get(key, 0.0) + seconds
        self._work += seconds
        if self._work >= _USAGE_HALF_LIFE_S:
            self._usage = {key: used / 2 for key, used in self._usage.items() if used > _MIN_USAGE_S}
            self._work = 0.0

        if ticket.is_rerun:
            lowest = -_MAX_RERUN_CREDIT_S if self._calls else 0.0
            self._rerun_credit = max(self._rerun_credit - seconds, lowest)
        elif self._reruns:
            self._rerun_credit = min(self._rerun_credit + seconds * _RERUN_RATIO, _MAX_RERUN_CREDIT_S)

    # ---- queries that never start ------------------------------------------------------------------------------------

    def drop_ended(self) -> None:
        """Frees the groups at the front of each lane in which no query waits any more."""
        for lanes in (self._calls, self._reruns):
            for caller, lane in list(lanes.items()):
                for groups in (lane.recent, lane.yielded):
                    while groups and not any(map(self._is_waiting, groups[0][1])):
                        self._length -= len(groups.popleft()[1])
                if not (lane.recent or lane.yielded):
                    del lanes[caller]

    def clear(self) -> list[T]:
        """Stops the timer, and removes and returns all queries."""
        removed = [query for groups in self._all_groups() for _, queries in groups for query in queries]
        self._calls.clear()
        self._reruns.clear()
        self._length = 0
        self._cancel_late_check()
        return removed

    def _all_groups(self) -> list[deque[Group[T]]]:
        lanes = [*self._calls.values(), *self._reruns.values()]
        return [groups for lane in lanes for groups in (lane.recent, lane.yielded)]

    def _check_late_at(self, start_by: float) -> None:
        now = time.monotonic()
        check_at = max(start_by, now + _MIN_LATE_CHECK_INTERVAL_S)
        if check_at >= self._late_check_at:
            return

        self._cancel_late_check()
        self._late_check_at = check_at
        # The timer may outlive this caller, so it must not keep the caller's context variables.
        self._late_check = asyncio.get_running_loop().call_later(check_at - now, self._skip_late, context=Context())

    def _cancel_late_check(self) -> None:
        if self._late_check is not None:
            self._late_check.cancel()
        self._late_check, self._late_check_at = None, math.inf

    def _skip_late(self) -> None:
        now = time.monotonic()
        late: list[Group[T]] = []
        next_check = math.inf
        for groups in self._all_groups():
            for _ in range(len(groups)):
                ticket, queries = group = groups.popleft()
                if ticket.is_late(now):
                    late.append(group)
                    self._length -= len(queries)
                else:
                    groups.append(group)
                    next_check = min(next_check, ticket.start_by)
        self.drop_ended()

        self._cancel_late_check()
        self._check_late_at(next_check)
        for ticket, queries in late:
            assert ticket.issuer is not None
            for query in filter(self._is_waiting, queries):
                ticket.issuer.skip(ticket, query)
