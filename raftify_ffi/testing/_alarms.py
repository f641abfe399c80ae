"""Shows and fires the alarms of a datastore that has no node."""

import math
import sys
from typing import Final

from .._classes.timed import Alarms, Timed
from .._context.moment import MomentAlone
from .._errors import InvalidArgument
from .._ffi.durations import DURATION_FORMS, Duration, to_seconds
lazy from .._datastore.commands.alarm_run import call_alarm_handler

#: An alarm that a handler sets takes at least this long, as on a node. Otherwise one without a delay would fire forever.
_MIN_STEP_SECONDS: Final = 0.01


def pending_alarms(store: Timed) -> dict[str, float]:
    """Returns the seconds until each alarm of a datastore fires, by its name and earliest first.

    Args:
        store: An object of your class that has no node.
    """
    alarms = _alarms_of(store)
    delays = {name: time - alarms.passed for name, time in alarms.times.items()}
    delays |= {name: seconds for name, (_, seconds) in alarms.fresh.items()}
    return {name: max(0.0, delays[name]) for name in sorted(delays, key=lambda name: (delays[name], name))}


def advance_time(store: Timed, seconds: Duration) -> None:
    """Lets time pass for the alarms of a datastore, and calls `on_alarm` for each that becomes due, in order.

    That includes the alarms that the handlers set. If a handler raises, this raises its exception. Its changes are
    undone, and the alarm stays due. Clocks such as `datetime.now()` and `self.raft.now` are not affected.

    Args:
        store: An object of your class that has no node.
        seconds: How much time passes.

    Example:
        ```python
        offers = Offers()
        offers.offer("tea", 3)
        assert pending_alarms(offers) == {"tea": 3600.0}

        advance_time(offers, "1h")
        assert "tea" not in offers.prices
        ```
    """
    alarms = _alarms_of(store)
    duration = to_seconds(seconds)
    if not 0 <= duration < math.inf:
        raise InvalidArgument(f"cannot advance the time by {seconds!r}; use {DURATION_FORMS}")

    end = alarms.passed + duration
    while True:
        _start_countdowns(alarms)
        for name in list(alarms._due_names()):
            if alarms._is_due(name):  # an earlier handler may have changed it
                _fire(store, name)

        _start_countdowns(alarms)
        if alarms.passed >= end:
            return
        next_time = alarms._next_time()
        if math.isclose(next_time, end):  # a sum of delays has rounding errors
            end = max(end, next_time)
        alarms.passed = min(end, next_time if next_time > alarms.passed else alarms.passed + _MIN_STEP_SECONDS)


def _alarms_of(store: Timed) -> Alarms:
    name = store.__name__ if isinstance(store, type) else type(store).__name__
    if not isinstance(store, Timed):
        raise InvalidArgument(f"{name} has no alarms; pass an instance of a class that derives from Timed")
    if type(store.raft) is not MomentAlone:
        raise InvalidArgument(f"this {name} belongs to a node, which fires its alarms itself; pass a new {name}()")
    return store.alarms


def _start_countdowns(alarms: Alarms) -> None:
    alarms.pass_time(alarms.raft._term, alarms.told, sys.maxsize)


def _fire(store: Timed, name: str) -> None:
    store.alarms.cancel(name)
    try:
        call_alarm_handler(store, name)
    except BaseException:
        store.alarms.set_early(name, 0)
        raise
