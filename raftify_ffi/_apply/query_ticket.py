"""Who is asking a query, and how long it may wait (S46, queries under overload). Times are from `time.monotonic()`."""

import math
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, Protocol

from msgspec import Struct

#: The advice included in messages about slow queries.
SLOW_QUERY_ADVICE: Final = "have the query return only the data that you need, and process that data in the caller"
LATE_QUERY_ADVICE: Final = f"{SLOW_QUERY_ADVICE}, or give it more time with within(seconds).call(…)"
#: The part of its time that a query keeps for running, as in the engine's `query_line.rs`.
_RUN_SHARE: Final = 1 / 6
_MAX_RUN_MARGIN_S: Final = 1.0
#: A store method that takes this long is a pause. Afterwards, late queries still run for half as long.
_MIN_PAUSE_S: Final = 0.25
_MAX_PAUSE_GRACE_S: Final = 1.0


def wait_before_deadline(time_left: float) -> float:
    """Returns how long a query may wait if its caller gives up after `time_left` seconds."""
    return time_left - min(time_left * _RUN_SHARE, _MAX_RUN_MARGIN_S)


class Pauses:
    """Tells whether a running or recent store method, rather than overload, explains why queries are late."""

    def __init__(self, is_method_running: Callable[[], bool]) -> None:
        self._is_method_running = is_method_running
        self._grace_ends = 0.0

    def method_ran(self, began: float, ended: float) -> None:
        seconds = ended - began
        if seconds >= _MIN_PAUSE_S:
            grace = min(seconds / 2, _MAX_PAUSE_GRACE_S)
            self._grace_ends = max(self._grace_ends, ended + grace)

    def explain_delay(self, now: float) -> bool:
        return self._is_method_running() or now < self._grace_ends


class Issuer(Protocol):
    """Whatever has accepted a query, and owes its caller an answer."""

    @property
    def pauses(self) -> Pauses: ...

    def skip(self, ticket: Ticket, query: Any) -> None:
        """Tells the caller that the node is overloaded. A queue has removed the query, because it is late."""


class Ticket(Struct, frozen=True, eq=False):
    """Goes with a query into any `QueryQueue`, so that all of them apply the same limits."""

    #: A client's connection, or 0 for the node's own process.
    caller: int = 0
    is_rerun: bool = False
    #: The engine's number for the query, or 0 if it does not go through the engine.
    token: int = 0
    yields_at: float = math.inf
    start_by: float = math.inf
    issuer: Issuer | None = None

    @staticmethod
    def issue(
        issuer: Issuer, now: float, wait: float, caller: int = 0, is_rerun: bool = False, token: int = 0
    ) -> Ticket:
        """Returns the ticket of a query that must start within `wait` seconds."""
        return Ticket(caller, is_rerun, token, now + wait / 2, now + wait, issuer)

    def outlasts(self, other: Ticket, now: float) -> bool:
        """Returns whether this query may wait for over twice as long as `other` could at first."""
        half_wait = other.start_by - other.yields_at
        return self.start_by - now > 4 * half_wait

    def is_late(self, now: float) -> bool:
        """Returns whether the query has used up its time behind other queries."""
        if now < self.start_by or self.issuer is None:
            return False
        return not self.issuer.pauses.explain_delay(now)


NO_DEADLINE: Final = Ticket()
#: The ticket of the running async query, for a store that has a queue of its own.
current_ticket: Final = ContextVar("raftify_query_ticket", default=NO_DEADLINE)
