"""The state machine for timers. Each time a timer fires, it puts a job into a queue (`state.py`).

Periodic timers measure elapsed time, so a wrong wall clock does not affect them. Timers with dates use the log's clock.
A timer that has missed several firings fires once to catch up.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from ... import Refused, Timed, command, query
from ..._legacy.format_1_messages import message_in
from .._common.lengths import check_length
from .._common.values import Seconds
from .schedule import Times, in_order, next_time

#: The alarm for the next date. Dates are rechecked at least every `_RECHECK_INTERVAL_S`, because clocks can be
#: adjusted.
_DATES_ALARM: Final = "dates"
_RECHECK_INTERVAL_S: Final = 60.0
#: The alarm of a periodic timer is named with this prefix, followed by the timer's name.
_PERIODIC_ALARM_PREFIX: Final = "every "
#: How many seconds a one-shot timer is remembered after it has fired.
DAY_S: Final = 86400.0
#: The shortest interval of a timer. The leader checks alarms no more often than that.
MIN_INTERVAL_S: Final = 0.01

#: Seconds since 1970, up to the year 9999.
Date = Annotated[float, Meta(ge=0, le=253402300799)]
Attempts = Annotated[int, Meta(ge=1, le=1_000_000)]


class Timer(NamedTuple):
    """A timer. It has an interval, a date, or a cron schedule."""

    queue: str
    #: The payload of its jobs, and their other arguments for `Queues.put`.
    data: bytes
    priority: int
    attempts: int
    seconds: float
    date: float
    times: Times | None
    #: When it fires next, by the log's clock or, for a periodic timer, by the alarms' clock. 0 for a periodic timer
    #: that has not fired yet.
    next: float
    #: The last job that it has put into its queue, or 0.
    job: int


class Timers(Timed):
    """Timers by name. A subclass provides the queues."""

    timers: dict[str, Timer]
    #: A heap with the next date of each timer that has one. It may contain stale entries.
    dates: list[tuple[float, str]]

    def __init__(self) -> None:
        super().__init__()
        self.timers, self.dates = {}, []

    @command
    def every(
        self, name: str, seconds: Seconds, queue: str, data: bytes, priority: int = 0, attempts: Attempts = 5
    ) -> bool:
        """Sets a periodic timer. If an identical one is already set, leaves it running and returns False."""
        return self._set(name, Timer(queue, data, priority, attempts, seconds, 0.0, None, 0.0, 0))

    @command
    def at(self, name: str, date: Date, queue: str, data: bytes, priority: int = 0, attempts: Attempts = 5) -> bool:
        """Sets a one-shot timer. If the date has passed, it fires immediately. A date more than a day ago is ignored,
        because the timer may have fired before and been forgotten."""
        if date < self.raft.now - DAY_S:
            return False
        return self._set(name, Timer(queue, data, priority, attempts, 0.0, date, None, date, 0))

    @command
    def cron(self, name: str, times: Times, queue: str, data: bytes, priority: int = 0, attempts: Attempts = 5) -> bool:
        """Sets a timer with a cron schedule."""
        times = in_order(times)
        date = next_time(times, self.raft.now, self.raft._format)
        if date is None:
            text = "the timer {name!r} would never fire: no date matches its schedule"
            raise Refused(message_in(self.raft._format, text, name=name), code="never")
        return self._set(name, Timer(queue, data, priority, attempts, 0.0, 0.0, times, date, 0))

    @command(frees_space=True)
    def cancel_timer(self, name: str) -> bool:
        """Deletes a timer. Returns whether there was one."""
        self.alarms.cancel(_PERIODIC_ALARM_PREFIX + name)
        was_set = self.timers.pop(name, None) is not None
        if self.raft._format >= 2:
            self._drop_stale_dates()
        return was_set

    def _drop_stale_dates(self) -> None:
        """Removes leading dates of cancelled timers, which would keep an idle cluster checking the clock."""
        while self.dates and self._timer_due_at(*self.dates[0]) is None:
            heappop(self.dates)
        if not self.dates:
            self.alarms.cancel(_DATES_ALARM)

    def _timer_due_at(self, date: float, name: str) -> Timer | None:
        timer = self.timers.get(name)
        return None if timer is None or timer.seconds or timer.next != date else timer

    def _set(self, name: str, timer: Timer) -> bool:
        old = self.timers.get(name)
        if old is not None and old[:7] == timer[:7]:
            return False
        if old is None:
            check_length(self, "timer name", name)
        self._check_queue_name(timer.queue)
        self.cancel_timer(name)
        self.timers[name] = timer
        if timer.seconds:
            self.alarms.set(_PERIODIC_ALARM_PREFIX + name, timer.seconds)
        else:
            self._wait_for(name, timer.next)
        return True

    def _wait_for(self, name: str, date: float) -> None:
        heappush(self.dates, (date, name))
        if len(self.dates) > 2 * len(self.timers) + 100:
            self.dates = [(timer.next, name) for name, timer in self.timers.items() if not timer.seconds]
            heapify(self.dates)
        self._look_again()

    def _look_again(self) -> None:
        """Sets the alarm for the next date."""
        if self.dates:
            self.alarms.set_early(_DATES_ALARM, min(_RECHECK_INTERVAL_S, self.dates[0][0] - self.raft.now))

    def on_alarm(self, name: str) -> None:
        if name == _DATES_ALARM:
            # Each alarm fires one timer. If more are due, the alarm goes off again immediately.
            if self.dates and self.dates[0][0] <= self.raft.now:
                self._fire_at(*heappop(self.dates))
            self._look_again()
        else:
            self._fire_again(name.removeprefix(_PERIODIC_ALARM_PREFIX))

    def _fire_at(self, date: float, name: str) -> None:
        """Fires a timer with a date, unless the date is stale."""
        timer = self._timer_due_at(date, name)
        if timer is None:
            return
        if timer.times is None and timer.job:
            del self.timers[name]  # it fired a day ago
            return
        now = self.raft.now
        after = now + DAY_S if timer.times is None else next_time(timer.times, now, self.raft._format)
        job = self.on_timer(timer)
        if after is None:
            del self.timers[name]
            return
        self.timers[name] = timer._replace(next=after, job=job)
        self._wait_for(name, after)

    def _fire_again(self, name: str) -> None:
        """Fires a periodic timer, and starts its next interval where the last one ended."""
        timer, passed = self.timers[name], self.alarms.passed
        interval = max(timer.seconds, MIN_INTERVAL_S) if self.raft._format >= 2 else timer.seconds
        late = max(0.0, passed - timer.next) % interval if timer.next else 0.0
        after = passed - late + interval
        self.timers[name] = timer._replace(next=after, job=self.on_timer(timer))
        self.alarms.set_early(_PERIODIC_ALARM_PREFIX + name, after - passed)

    def _check_queue_name(self, queue: str, copies: int = 1) -> None:
        """Raises `Refused` if the name is too long for that many new jobs or workers."""
        check_length(self, "queue name", queue)

    def on_timer(self, timer: Timer) -> int:
        """Puts a job for the timer into its queue, and returns the number of the job."""
        raise NotImplementedError

    @query
    def all_timers(self) -> dict[str, Timer]:
        return dict(sorted(self.timers.items()))
