"""Decides which waiting queries run next (S46, queries under overload). It has no I/O and no clock.

- The caller whose queries have recently taken the least time goes first.
- Calls go before the reruns of watches, which still get a fifth of the time while both wait.
- One caller's queries keep their order. But one that has used half of its wait yields to newer
  ones, so that under overload a query starts with enough time left to finish.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Reversible
from contextvars import ContextVar
from typing import Final, Generic, TypeVar

from msgspec import Struct

T = TypeVar("T")

#: The time that waiting reruns earn for each second of calls.
_RERUN_RATIO: Final = 0.25
_MAX_RERUN_CREDIT_S: Final = 0.25
#: The callers' recorded times are halved after this much work, and forgotten below the minimum.
_USAGE_HALF_LIFE_S: Final = 1.0
_MIN_USAGE_S: Final = 0.001
#: The part of its time that a query keeps for running, as in the engine's `query_line.rs`.
_RUN_SHARE: Final = 1 / 6
_MAX_RUN_MARGIN_S: Final = 1.0


class Ticket(Struct, frozen=True, gc=False):
    """A query's caller, and how long it may wait. Times are from `time.monotonic()`."""

    #: A client's connection, or 0 for the node's own process.
    caller: int = 0
    is_rerun: bool = False
    yields_at: float = math.inf
    start_by: float = math.inf

    @staticmethod
    def within(now: float, wait: float, caller: int = 0, *, is_rerun: bool = False) -> Ticket:
        return Ticket(caller, is_rerun, now + wait / 2, now + wait)

    @staticmethod
    def before_deadline(now: float, deadline: float) -> Ticket:
        """Returns the ticket of a query that does not go through the engine."""
        left = deadline - now
        return Ticket.within(now, left - min(left * _RUN_SHARE, _MAX_RUN_MARGIN_S))

    def outlasts(self, other: Ticket, now: float) -> bool:
        """Returns whether this query may wait for over twice as long as `other` could at first."""
        half_wait = other.start_by - other.yields_at
        return self.start_by - now > 4 * half_wait


NO_DEADLINE: Final = Ticket()
#: The ticket of the running async query, for a store that has a line of its own.
current_ticket: Final = ContextVar("raftify_query_ticket", default=NO_DEADLINE)


class QuerySkipped(Exception):
    """The query has waited in a store's own line for longer than its ticket allows."""


class _Lane(Generic[T]):
    """One caller's calls, or its reruns."""

    def __init__(self) -> None:
        self.recent: deque[tuple[Ticket, T]] = deque()
        self.yielded: deque[tuple[Ticket, T]] = deque()

    def take(self, count: int, now: float) -> list[tuple[Ticket, T]]:
        recent = self.recent
        while recent and recent[0][0].yields_at <= now:
            self.yielded.append(recent.popleft())

        source = recent or self.yielded
        if recent and self.yielded and recent[0][0].outlasts(self.yielded[0][0], now):
            source = self.yielded

        if len(source) <= count:
            taken = list(source)
            source.clear()
            return taken
        return [source.popleft() for _ in range(count)]


class QueryQueue(Generic[T]):
    """The waiting queries of one node."""

    def __init__(self, is_waiting: Callable[[T], bool]) -> None:
        """`is_waiting` returns False for a query that has been cancelled or has an outcome."""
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

    def __len__(self) -> int:
        return self._length

    @property
    def has_calls(self) -> bool:
        return bool(self._calls)

    def _lane(self, ticket: Ticket) -> _Lane[T]:
        lanes = self._reruns if ticket.is_rerun else self._calls
        lane = lanes.get(ticket.caller)
        if lane is None:
            lane = lanes[ticket.caller] = _Lane()
        return lane

    def put(self, ticket: Ticket, *queries: T) -> None:
        recent = self._lane(ticket).recent
        for query in queries:
            recent.append((ticket, query))
        self._length += len(queries)

    def put_back(self, taken: Reversible[tuple[Ticket, T]], now: float) -> None:
        """Returns queries that were taken, but not started, to their places."""
        for ticket, query in reversed(taken):
            lane = self._lane(ticket)
            target = lane.yielded if ticket.yields_at <= now else lane.recent
            target.appendleft((ticket, query))
            self._length += 1

    def take(self, count: int, now: float, *, calls_only: bool = False) -> list[tuple[Ticket, T]]:
        """Removes up to `count` calls, or as many reruns, in the order in which they should run.

        It removes at least one if there is any, but some may no longer be waiting.
        """
        are_reruns_due = self._rerun_credit > 0 or not self._calls
        is_rerun = are_reruns_due and bool(self._reruns) and not calls_only
        lanes = self._reruns if is_rerun else self._calls

        taken: list[tuple[Ticket, T]] = []
        for caller in sorted(lanes, key=lambda caller: self._usage.get((caller, is_rerun), 0.0)):
            lane = lanes[caller]
            taken += lane.take(count - len(taken), now)
            if not (lane.recent or lane.yielded):
                del lanes[caller]
            if len(taken) == count:
                break
        self._length -= len(taken)
        return taken

    def drop_ended(self) -> None:
        """Frees the queries at the front of each lane that no longer wait."""
        for lanes in (self._calls, self._reruns):
            for caller, lane in list(lanes.items()):
                for queries in (lane.recent, lane.yielded):
                    while queries and not self._is_waiting(queries[0][1]):
                        queries.popleft()
                        self._length -= 1
                if not (lane.recent or lane.yielded):
                    del lanes[caller]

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
