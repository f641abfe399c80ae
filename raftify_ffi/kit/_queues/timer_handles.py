"""The async handle for timers."""

from __future__ import annotations

import time
from datetime import datetime, timedelta
from typing import Any

from ..._errors import InvalidArgument
from ..._ffi.logs import raft_log
from .._common.namespace import Namespace
from .._common.part import Place
from .._common.values import Span, text_of, time_of, written
from .cron import times_of
from .state import Queues
from .timers import DAY_S, MIN_INTERVAL_S, Timer


class Timers:
    """Scheduled jobs. Each time a timer fires, it puts a job into a queue.

    The job's value defaults to the timer's name. `priority` and `attempts` work as in `Queue.put`. Setting a timer
    is idempotent, so every process can do it at startup. Each call returns whether it changed anything.
    """

    def __init__(self, place: Place, names: Namespace) -> None:
        self._names = names
        self._place = place

    async def every(
        self, name: str, span: Span, *, queue: str, value: Any = None, priority: int = 0, attempts: int = 5
    ) -> bool:
        """Fires periodically, first after one `span`: at least 0.01 seconds, or text such as `"1h"`."""
        interval = time_of("every(): span", span)
        if interval < MIN_INTERVAL_S:
            raise InvalidArgument(f"every({name!r}, {span!r}): the interval must be at least {MIN_INTERVAL_S} seconds")
        return await self._place.call(
            Queues.every,
            self._names.stored(name),
            interval,
            self._names.stored(queue),
            _data(name, value),
            priority,
            attempts,
        )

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
        if await self._place.call(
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
        raft_log.warning(text, name, date.isoformat(), extra={"node_id": None, "term": None})
        return None

    async def cron(
        self, name: str, text: str, *, queue: str, value: Any = None, priority: int = 0, attempts: int = 5
    ) -> bool:
        """Fires on a cron schedule, in UTC: `"30 3 * * mon"` is every Monday at 03:30."""
        return await self._place.call(
            Queues.cron,
            self._names.stored(name),
            times_of(text),
            self._names.stored(queue),
            _data(name, value),
            priority,
            attempts,
        )

    async def cancel(self, name: str) -> bool:
        """Deletes a timer. Returns whether there was one."""
        return await self._place.call(Queues.cancel_timer, self._names.stored(name))

    async def all(self) -> dict[str, str]:
        """Returns the pending timers by name, each with a description of its schedule and queue."""
        timers = await self._place.call(Queues.all_timers)
        return {
            self._names.local(name): _shown(timer)
            for name, timer in timers.items()
            if self._names.has(name) and (timer.seconds or timer.times or not timer.job)
        }


def _data(name: object, value: Any) -> bytes:
    return written("value", text_of("timer name", name) if value is None else value)


def _shown(timer: Timer) -> str:
    if timer.seconds:
        return f"every {timedelta(seconds=timer.seconds)}, into {timer.queue}"
    date = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(timer.next))
    return f"{'next ' if timer.times else ''}at {date} UTC, into {timer.queue}"
