"""The async handle for timers."""

import time
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any, NamedTuple

from ..._errors import InvalidArgument
from ..._ffi.durations import Duration
from ..._ffi.logs import raft_log
from .._common.namespace import Namespace
from .._common.part import PartProxy
from .._common.typed import timer_value
from .._common.values import text_of, time_of, value_of
from .cron import text_of_times, times_of
from .listing import by_name
from .schedule import Times
from .state import Queues
from .timers import DAY_S, MAX_PAGE_ITEMS, MIN_INTERVAL_S, Pending
from .zone_lookup import zone_of
from .zones import Zone


class TimerInfo(NamedTuple):
    """A timer that will fire again."""

    name: str
    queue: str
    #: `every 1:00:00`, `cron 30 3 * * 1-5` or `once`.
    schedule: str
    #: The time zone of a cron schedule, or None for UTC.
    tz: str | None
    #: When it fires next, in UTC. None for a periodic timer, which measures elapsed time.
    next: datetime | None
    overlap: bool
    priority: int
    attempts: int
    #: The value of its jobs. Only `Timers.get` returns it.
    value: Any = None
    #: When a periodic timer is expected to fire next, in UTC. None for other timers.
    estimated_next: datetime | None = None


class Timers:
    """Scheduled jobs. Each time a timer fires, it puts a job into a queue.

    The job's value defaults to the timer's name. `priority` and `attempts` work as in `Queue.put`. Setting a timer
    is idempotent, so every process can do it at startup. Each call returns whether it changed anything.
    """

    def __init__(self, part: PartProxy, names: Namespace) -> None:
        self._names = names
        self._part = part

    async def every(
        self,
        name: str,
        span: Duration,
        *,
        queue: str,
        value: Any = None,
        priority: int = 0,
        attempts: int = 5,
        overlap: bool = True,
    ) -> bool:
        """Fires periodically, first after one `span`: at least 0.01 seconds, or text such as `"1h"`.

        With `overlap=False`, the timer skips its firings while its last job is waiting, running or due for a retry.
        """
        interval = time_of("every(): span", span)
        if interval < MIN_INTERVAL_S:
            raise InvalidArgument(f"every({name!r}, {span!r}): the interval must be at least {MIN_INTERVAL_S} seconds")
        return await self._schedule(name, interval, queue, value, priority, attempts, None, overlap)

    async def at(
        self, name: str, date: datetime, *, queue: str, value: Any = None, priority: int = 0, attempts: int = 5
    ) -> bool | None:
        """Fires once at this date, or immediately if the date has passed.

        Returns True if the timer was set, and False if it was already set. Returns None and logs a warning if the
        date is more than a day ago: the timer is not set then, because it may have fired before.
        """
        if not isinstance(date, datetime) or date.tzinfo is None:
            raise InvalidArgument(
                f"at({name!r}, {date!r}): the date must be a datetime with a time zone, such as datetime(…, "
                "tzinfo=timezone.utc)"
            )
        if await self._part.call(
            Queues.at,
            self._names.stored(name),
            date.timestamp(),
            self._names.stored(queue),
            _data(name, value),
            priority,
            attempts,
        ):
            return True
        if date.timestamp() >= time.time() - DAY_S:
            return False
        text = "timer %r was not set, because its date %s is more than a day ago; use a later date or remove the call"
        raft_log.warning(text, name, date.isoformat())
        return None

    async def cron(
        self,
        name: str,
        text: str,
        *,
        queue: str,
        value: Any = None,
        priority: int = 0,
        attempts: int = 5,
        tz: str | tzinfo | None = None,
        overlap: bool = True,
    ) -> bool:
        """Fires on a cron schedule: `"30 3 * * mon"` is every Monday at 03:30. `overlap` works as in `every`.

        `tz` is a time zone, such as `"Europe/Berlin"` or a `ZoneInfo`, and defaults to UTC. If daylight saving time
        skips a scheduled time, the timer fires when the clocks change. If it repeats one, the timer fires only the
        first time. A schedule that matches every hour fires whenever the clock shows a matching time.
        """
        return await self._schedule(name, times_of(text), queue, value, priority, attempts, zone_of(tz), overlap)

    async def _schedule(
        self,
        name: str,
        schedule: float | Times,
        queue: str,
        value: Any,
        priority: int,
        attempts: int,
        zone: Zone | None,
        overlap: bool,
    ) -> bool:
        job = self._names.stored(queue), _data(name, value), priority, attempts
        name = self._names.stored(name)
        if zone is not None or overlap is not True:
            return await self._part.call(Queues.schedule_timer, name, schedule, *job, zone, overlap)
        if isinstance(schedule, Times):
            return await self._part.call(Queues.cron, name, schedule, *job)
        return await self._part.call(Queues.every, name, schedule, *job)

    async def cancel(self, name: str) -> bool:
        """Deletes a timer. Returns whether there was one."""
        return await self._part.call(Queues.cancel_timer, self._names.stored(name))

    async def get(self, name: str) -> TimerInfo | None:
        """Returns a timer with its value, or None if no timer of this name will fire again."""
        found = await self._part.call(Queues.timer_named, self._names.stored(name))
        if found is None:
            return None
        (info,) = await self._infos_of([found[0]])
        return info._replace(value=value_of(found[1]))

    async def page(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = MAX_PAGE_ITEMS
    ) -> list[TimerInfo]:
        """Returns one page of the timers that will fire again, sorted by name.

        Args:
            prefix: Lists only the names that start with this text.
            after: The name of the last timer on the previous page.
            limit: The size of the page, or None for all timers. A shorter page is the last.
        """
        return await self._infos_of(await by_name(self._part, Queues.timer_page, self._names, prefix, after, limit))

    async def all(self) -> dict[str, str]:
        """Returns the pending timers by name, each with a description of its schedule and queue."""
        timers = await by_name(self._part, Queues.timer_page, self._names)
        return {self._names.local(timer.name): _shown(timer, self._names.local(timer.queue)) for timer in timers}

    async def _infos_of(self, timers: list[Pending]) -> list[TimerInfo]:
        """Describes the timers, with estimates of when the periodic ones fire next."""
        periodic = [timer.name for timer in timers if timer.seconds]
        dates: dict[str, float | None] = {}
        for start in range(0, len(periodic), MAX_PAGE_ITEMS):
            names = periodic[start : start + MAX_PAGE_ITEMS]
            dates.update(zip(names, await self._part.call(Queues.estimated_firings, names), strict=True))
        return [self._info_of(timer, dates.get(timer.name)) for timer in timers]

    def _info_of(self, timer: Pending, estimate: float | None = None) -> TimerInfo:
        name, queue = self._names.local(timer.name), self._names.local(timer.queue)
        options = timer.overlap, timer.priority, timer.attempts
        return TimerInfo(
            name, queue, schedule_of(timer), timer.zone, _in_utc(timer.next), *options, estimated_next=_in_utc(estimate)
        )


def _in_utc(date: float | None) -> datetime | None:
    return None if date is None else datetime.fromtimestamp(date, UTC)


def schedule_of(timer: Pending) -> str:
    if timer.seconds:
        return f"every {timedelta(seconds=timer.seconds)}"
    return "once" if timer.times is None else f"cron {text_of_times(timer.times)}"


def _data(name: object, value: Any) -> bytes:
    return timer_value("value", text_of("timer name", name) if value is None else value)


def _shown(timer: Pending, queue: str) -> str:
    if timer.next is None:
        return f"{schedule_of(timer)}, into {queue}"
    date = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(timer.next))
    return f"{'next ' if timer.times else ''}at {date} UTC, into {queue}"
