"""The state machine for timers. Each time a timer fires, it puts a job into a queue (`state.py`).

Periodic timers measure elapsed time, so a wrong wall clock does not affect them. Timers with dates use the log's clock.
A timer that has missed several firings fires once to catch up.
"""

import hashlib
from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import Annotated, ClassVar, Final, NamedTuple

from msgspec import Meta, msgpack

from ... import Refused, Timed, command, query
from ..._capacity.eviction import SWEEP_STEP_NAMES, Sweep
from ..._capacity.ledger import Sizes, text_size
from ..._capacity.plan import retained_for_quota
from ..._classes.definition.costs import collect_result, costs, reserve_result
from ..._classes.definition.format_markers import Added, Derived, added_in, internal_in
from ..._context.moment import RUNNING
from ..._formats import (
    BOOKKEEPING_EVICTION_FORMAT,
    MIN_TIMER_INTERVAL_FORMAT,
    TIMER_CLEANUP_FORMAT,
    TIMER_REPLACEMENT_FORMAT,
)
from ..._old_data.format_1_messages import message_in
from .._common.declaration import has_spare_memory, is_evictable
from .._common.lengths import check_length
from .._common.name_index import NameIndex
from .._common.values import Seconds
from .schedule import Times, in_order, next_time
from .zones import Zone, is_plausible, next_time_in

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
#: The memory for a timer apart from its contents, for a cron schedule, and for each offset of a time zone.
_TIMER_BYTES: Final = 400
_CRON_BYTES: Final = 1000
_OFFSET_BYTES: Final = 130
#: A result with timers may be encoded again after it has been validated.
_RESULT_ENCODINGS: Final = 2

#: The end of the year 9999.
_LAST_DATE: Final = 253402300799
#: Seconds since 1970.
Date = Annotated[float, Meta(ge=0, le=_LAST_DATE)]
MAX_ATTEMPTS: Final = 1_000_000
Attempts = Annotated[int, Meta(ge=1, le=MAX_ATTEMPTS)]
#: The number of items in one page of a listing.
MAX_PAGE_ITEMS: Final = 1000
PageSize = Annotated[int, Meta(ge=1, le=MAX_PAGE_ITEMS)]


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


class Options(NamedTuple):
    """The settings of a timer that library format 2 has added."""

    #: The key of its time zone in `Timers._timer_zones`. Empty for UTC.
    zone: bytes = b""
    #: Whether it fires while its last job is unfinished.
    overlap: bool = True
    #: The queue of its last job, if a timer that it has replaced put that job into another queue.
    earlier_queue: str | None = None


class Pending(NamedTuple):
    """A timer in a listing. It has no payload."""

    name: str
    queue: str
    seconds: float
    times: Times | None
    #: The name of its time zone, or None for UTC.
    zone: str | None
    #: When it fires next, in seconds since 1970. None for a periodic timer, which does not use that clock.
    next: float | None
    overlap: bool
    priority: int
    attempts: int


_DEFAULT_OPTIONS: Final = Options()


def _timer_growth(name: str, when: object, queue: str, data: bytes, *options: object) -> int:
    return _TIMER_BYTES + text_size(name, queue) + 2 * len(data) + _schedule_size(when, *options)


def _schedule_size(when: object, *options: object) -> int:
    """Returns the size of a cron schedule with its time zone, and 0 for other timers."""
    zones = sum(_zone_size(one) for one in options if isinstance(one, Zone))
    return _CRON_BYTES + zones if isinstance(when, tuple) else 0


class Timers(Timed):
    """Timers by name. A subclass provides the queues."""

    _UNMEASURED: ClassVar[tuple[str, ...]] = ("timers", "dates", "_timer_options", "_timer_zones", "_timers_per_queue")

    timers: dict[str, Timer]
    #: A heap with the next date of each timer that has one. It may contain stale entries.
    dates: list[tuple[float, str]]
    #: The options of the timers that have any.
    _timer_options: Annotated[dict[str, Options], Added(2, dict)]
    #: By a hash of its contents: each time zone, and the number of timers that use it.
    _timer_zones: Annotated[dict[bytes, tuple[Zone, int]], Added(2, dict)]
    #: The timers that will fire again, the number of timers for each queue, and the names of all queues.
    _timer_names: Annotated[NameIndex, Derived(NameIndex)]
    _timers_per_queue: Annotated[dict[str, int], Derived(dict)]
    _queue_names: Annotated[NameIndex, Derived(NameIndex)]
    #: Each queue and its timers, without its jobs and workers. Time zones belong to no queue.
    _queue_sizes: Annotated[Sizes, Derived(Sizes)]

    def __init__(self) -> None:
        super().__init__()
        self.timers, self.dates = {}, []

    def _finish_loading(self) -> Iterator[None]:
        yield from super()._finish_loading()
        for name, timer in self.timers.items():
            self._index_timer(name, timer)
            yield
        self._queue_sizes.add("", sum(_zone_size(zone) for zone, _ in self._timer_zones.values()))

    def _replaces_timer(self, name: str, when: object, queue: str, data: bytes, *options: object) -> bool:
        """Lets an application that sets its timers at every start do so at the quota."""
        if (old := self.timers.get(name)) is None or old.queue != queue or len(data) > len(old.data):
            return False
        growth = _schedule_size(when, *options) - _schedule_size(old.times, self._zone_of(name))
        return growth <= 0 or has_spare_memory(growth, self._queue_sizes)

    @costs(growth=_timer_growth)
    @command(frees_space=_replaces_timer)
    def every(
        self, name: str, seconds: Seconds, queue: str, data: bytes, priority: int = 0, attempts: Attempts = 5
    ) -> bool:
        """Sets a periodic timer. If an identical one is already set, leaves it running and returns False."""
        return self._set(name, Timer(queue, data, priority, attempts, seconds, 0.0, None, 0.0, 0))

    @costs(growth=_timer_growth)
    @command(frees_space=_replaces_timer)
    def at(self, name: str, date: Date, queue: str, data: bytes, priority: int = 0, attempts: Attempts = 5) -> bool:
        """Sets a one-shot timer. If the date has passed, it fires immediately. A date more than a day ago is ignored,
        because the timer may have fired before and been forgotten."""
        if date < self.raft.now - DAY_S:
            return False
        return self._set(name, Timer(queue, data, priority, attempts, 0.0, date, None, date, 0))

    @costs(growth=_timer_growth)
    @command(frees_space=_replaces_timer)
    def cron(self, name: str, times: Times, queue: str, data: bytes, priority: int = 0, attempts: Attempts = 5) -> bool:
        """Sets a timer with a cron schedule."""
        times = in_order(times)
        date = self._first_date(name, times, None)
        return self._set(name, Timer(queue, data, priority, attempts, 0.0, 0.0, times, date, 0))

    @added_in(2)
    @costs(growth=_timer_growth)
    @command(frees_space=_replaces_timer)
    def schedule_timer(
        self,
        name: str,
        schedule: Seconds | Times,
        queue: str,
        data: bytes,
        priority: int = 0,
        attempts: Attempts = 5,
        zone: Zone | None = None,
        overlap: bool = True,
    ) -> bool:
        """Works like `every` or `cron`. A cron schedule can have a time zone. Without `overlap`, the timer skips its
        firings while its last job is unfinished."""
        if not isinstance(schedule, tuple):
            return self._set(name, Timer(queue, data, priority, attempts, schedule, 0.0, None, 0.0, 0), overlap)
        if zone is not None:
            zone = zone._replace(changes=tuple(sorted(dict(zone.changes).items())))
            if not is_plausible(zone):
                raise Refused(
                    f"the time zone {zone.name!r} changes its UTC offset twice within two days; use an IANA time zone",
                    code="invalid_zone",
                )
        times = in_order(schedule)
        date = self._first_date(name, times, zone)
        return self._set(name, Timer(queue, data, priority, attempts, 0.0, 0.0, times, date, 0), overlap, zone)

    def _first_date(self, name: str, times: Times, zone: Zone | None) -> float:
        date = self._next_date(times, zone)
        if date is None:
            text = "the timer {name!r} would never fire: no date matches its schedule"
            raise Refused(message_in(self.raft._format, text, name=name), code="never")
        return date

    def _next_date(self, times: Times, zone: Zone | None) -> float | None:
        now = self.raft.now
        return next_time(times, now, self.raft._format) if zone is None else next_time_in(zone, times, now)

    def _zone_of(self, name: str) -> Zone | None:
        key = self._timer_options.get(name, _DEFAULT_OPTIONS).zone
        return self._timer_zones[key][0] if key else None

    @costs()
    @command(frees_space=True)
    def cancel_timer(self, name: str) -> bool:
        """Deletes a timer. Returns whether there was one."""
        self.alarms.cancel(_PERIODIC_ALARM_PREFIX + name)
        was_set = self._delete_timer(name)
        if self.raft._format >= TIMER_CLEANUP_FORMAT:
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

    def _set(self, name: str, timer: Timer, overlap: bool = True, zone: Zone | None = None) -> bool:
        old, old_options = self.timers.get(name), self._timer_options.get(name, _DEFAULT_OPTIONS)
        if old is not None and old[:7] == timer[:7] and (old_options.overlap, self._zone_of(name)) == (overlap, zone):
            return False
        if old is None:
            check_length(self, "timer name", name)
        self._check_queue_name(timer.queue)
        options = Options(b"" if zone is None else self._retain_zone(zone), overlap)
        if old is not None and self.raft._format >= TIMER_REPLACEMENT_FORMAT:
            if timer.times is not None and timer.times == old.times and old.next <= self.raft.now:
                timer = timer._replace(next=old.next)  # the firing that is due must not be lost
            if not overlap and (queue := self._queue_of_unfinished(old, old_options)) is not None:
                timer, options = timer._replace(job=old.job), options._replace(earlier_queue=queue)
        self.cancel_timer(name)
        self.timers[name] = timer
        self._index_timer(name, timer)
        if options != _DEFAULT_OPTIONS:
            self._timer_options[name] = options
        if timer.seconds:
            self.alarms._set(_PERIODIC_ALARM_PREFIX + name, timer.seconds)
        else:
            self._wait_for(name, timer.next)
        return True

    def _retain_zone(self, zone: Zone) -> bytes:
        key = hashlib.sha256(msgpack.encode(zone)).digest()
        zone, users = self._timer_zones.get(key, (zone, 0))
        self._timer_zones[key] = zone, users + 1
        if not users:
            self._queue_sizes.add("", _zone_size(zone))
        return key

    def _index_timer(self, name: str, timer: Timer) -> None:
        if is_pending(timer):
            self._timer_names.include(name)
        self._timers_per_queue[timer.queue] = count = self._timers_per_queue.get(timer.queue, 0) + 1
        if count == 1:
            self._queue_names.include(timer.queue)
        self._queue_sizes.add(timer.queue, _timer_size(name, timer))

    def _delete_timer(self, name: str) -> bool:
        timer = self.timers.pop(name, None)
        if timer is None:
            return False
        self._timer_names.discard(name)
        self._queue_sizes.add(timer.queue, -_timer_size(name, timer))
        if others := self._timers_per_queue.pop(timer.queue) - 1:
            self._timers_per_queue[timer.queue] = others
        elif not self._is_used_queue(timer.queue):
            self._queue_names.discard(timer.queue)
        if key := self._timer_options.pop(name, _DEFAULT_OPTIONS).zone:
            zone, users = self._timer_zones.pop(key)
            if users > 1:
                self._timer_zones[key] = zone, users - 1
            else:
                self._queue_sizes.add("", -_zone_size(zone))
        return True

    def __raftify_evictable__(self, start: str, quota: int) -> Iterator[Sweep]:
        if len(self.timers) > len(self._timer_names) and is_evictable(self):
            yield Sweep(type(self).evict_fired_timers, self._search_orphaned_timers(start))

    def __raftify_quota_hints__(self, start: str, quota: int) -> Iterator[str]:
        if self._queue_sizes.size > retained_for_quota(quota):
            yield "Empty queues count until you delete them"
            if len(self.timers) > len(self._timer_names):
                or_queue = " or delete its queue" if is_evictable(self) else ""
                yield f"A timer that has fired counts for another day, unless you cancel it{or_queue}"

    def _search_orphaned_timers(self, start: str) -> Iterator[list[str]]:
        names = iter(list(self.timers))
        while page := list(islice(names, SWEEP_STEP_NAMES)):
            yield [name for name in page if self._is_orphaned_timer(name, start)]

    def _is_orphaned_timer(self, name: str, start: str = "") -> bool:
        """Returns whether a one-shot timer has fired, and its queue has been deleted since. Other fired timers never
        give way, because setting them again would repeat their jobs.
        """
        if (timer := self.timers.get(name)) is None or is_pending(timer):
            return False
        return timer.queue.startswith(start) and not self._is_used_queue(timer.queue)

    @internal_in(BOOKKEEPING_EVICTION_FORMAT)
    @costs()
    @command(frees_space=True)
    def evict_fired_timers(self, names: list[str]) -> None:
        """Forgets the named timers if they have fired and their queue has been deleted. Only the leader proposes this."""
        for name in filter(self._is_orphaned_timer, names):
            self._delete_timer(name)
        self._drop_stale_dates()

    def _wait_for(self, name: str, date: float) -> None:
        heappush(self.dates, (date, name))
        if len(self.dates) > 2 * len(self.timers) + 100:
            self.dates = [(timer.next, name) for name, timer in self.timers.items() if not timer.seconds]
            heapify(self.dates)
        self._look_again()

    def _look_again(self) -> None:
        """Sets the alarm for the next date."""
        if self.dates:
            self.alarms._set_early(_DATES_ALARM, min(_RECHECK_INTERVAL_S, self.dates[0][0] - self.raft.now))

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
            self._delete_timer(name)  # it fired a day ago
            return
        after = self.raft.now + DAY_S if timer.times is None else self._next_date(timer.times, self._zone_of(name))
        job = self._fire_timer(name, timer)
        if after is None:
            self._delete_timer(name)
            return
        self.timers[name] = timer = timer._replace(next=after, job=job)
        if not is_pending(timer):
            self._timer_names.discard(name)
        self._wait_for(name, after)

    def _fire_again(self, name: str) -> None:
        """Fires a periodic timer, and starts its next interval where the last one ended."""
        timer, passed = self.timers[name], self.alarms.passed
        interval = (
            max(timer.seconds, MIN_INTERVAL_S) if self.raft._format >= MIN_TIMER_INTERVAL_FORMAT else timer.seconds
        )
        late = max(0.0, passed - timer.next) % interval if timer.next else 0.0
        after = passed - late + interval
        self.timers[name] = timer._replace(next=after, job=self._fire_timer(name, timer))
        self.alarms._set_early(_PERIODIC_ALARM_PREFIX + name, after - passed)

    def _fire_timer(self, name: str, timer: Timer) -> int:
        """Returns the number of the timer's last job."""
        options = self._timer_options.get(name, _DEFAULT_OPTIONS)
        if not options.overlap and self._queue_of_unfinished(timer, options) is not None:
            return timer.job
        return self.on_timer(timer)

    def _queue_of_unfinished(self, timer: Timer, options: Options) -> str | None:
        """Returns the queue of the timer's last job, if that job may still run."""
        queues = (timer.queue, options.earlier_queue)
        return next((queue for queue in queues if queue is not None and self._may_still_run(queue, timer.job)), None)

    def _may_still_run(self, queue: str, number: int) -> bool:
        raise NotImplementedError

    def _is_used_queue(self, queue: str) -> bool:
        """Returns whether the queue exists regardless of its timers."""
        raise NotImplementedError

    def _check_queue_name(self, queue: str, copies: int = 1) -> None:
        """Raises `Refused` if the name is too long for that many new jobs or workers."""
        check_length(self, "queue name", queue)

    def on_timer(self, timer: Timer) -> int:
        """Puts a job for the timer into its queue, and returns the number of the job."""
        raise NotImplementedError

    @query
    def all_timers(self) -> dict[str, Timer]:
        size = sum(
            text_size(name, timer.queue, timer.data) + bool(timer.times) * _CRON_BYTES
            for name, timer in self.timers.items()
        )
        reserve_result("all timers", len(self.timers), _RESULT_ENCODINGS * size)
        return dict(sorted(self.timers.items()))

    @query
    def timer_page(self, after: str | None = None, limit: PageSize = MAX_PAGE_ITEMS, prefix: str = "") -> list[Pending]:
        """Returns the timers that will fire again, by name. A page with fewer than `limit` is the last."""
        found = map(self._pending, islice(self._timer_names.scan(prefix, after), limit))
        return collect_result("a page of timers", found, lambda one: _RESULT_ENCODINGS * text_size(one.name, one.queue))

    @query
    def timer_named(self, name: str) -> tuple[Pending, bytes] | None:
        """Returns a timer that will fire again, with its payload."""
        if (timer := self.timers.get(name)) is None or not is_pending(timer):
            return None
        reserve_result("a timer", 1, text_size(timer.data))
        return self._pending(name), timer.data

    @query
    def estimated_firings(self, names: list[str]) -> list[float | None]:
        """Estimates when these periodic timers fire next, in seconds since 1970. Other names get None.

        Nodes may give different estimates, so a command gets only None.
        """
        if self.raft._entry is not None and not RUNNING.asks:
            return [None] * len(names)
        dates = (self.alarms._estimate(_PERIODIC_ALARM_PREFIX + name) for name in names)
        return [date if date is not None and date <= _LAST_DATE else None for date in dates]

    def _pending(self, name: str) -> Pending:
        zone = self._zone_of(name)
        overlap = self._timer_options.get(name, _DEFAULT_OPTIONS).overlap
        return pending_of(name, self.timers[name])._replace(zone=None if zone is None else zone.name, overlap=overlap)


def _timer_size(name: str, timer: Timer) -> int:
    """Counts the payload twice, because a timer fires even at the quota, and its job has a copy."""
    return _TIMER_BYTES + text_size(name, timer.queue, timer.data, timer.data) + (_CRON_BYTES if timer.times else 0)


def _zone_size(zone: Zone) -> int:
    return _TIMER_BYTES + _OFFSET_BYTES * len(zone.changes)


def pending_of(name: str, timer: Timer) -> Pending:
    """Describes a timer without options."""
    date = None if timer.seconds else timer.next
    return Pending(name, timer.queue, timer.seconds, timer.times, None, date, True, timer.priority, timer.attempts)


def is_pending(timer: Timer) -> bool:
    return bool(timer.seconds or timer.times or not timer.job)
