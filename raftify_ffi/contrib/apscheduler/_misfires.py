"""Decides which late runs still start. All times are POSIX timestamps.

APScheduler skips a run that is more than `misfire_grace_time` late, and the default of one second is shorter than a
takeover. So for a job with that default, a run is skipped only if no scheduler was running when it fell due.
"""

import math
from datetime import datetime
from typing import Any, Final

from apscheduler.job import Job


class _DefaultGraceTime(int):
    """APScheduler copies its defaults into each job. This type tells its default from the same number as a job's own."""

    def __reduce__(self) -> tuple[Any, ...]:
        return int, (int(self),)  # other job stores and other releases must be able to load the job


DEFAULT_GRACE_TIME: Final = _DefaultGraceTime(1)


def mark_default(job_defaults: dict[str, Any]) -> None:
    if job_defaults["misfire_grace_time"] == DEFAULT_GRACE_TIME:
        job_defaults["misfire_grace_time"] = DEFAULT_GRACE_TIME


def grace_time(job: Job, *, owed_since: float, now: float) -> int | None:
    """Returns the grace time with which an executor starts the job's runs that fell due from `owed_since` on."""
    earliest = owed_since - DEFAULT_GRACE_TIME
    if job.next_run_time.timestamp() >= earliest:
        return None
    return max(math.ceil(now - earliest), DEFAULT_GRACE_TIME)


def would_skip(replacement: Job, due: datetime, *, now: datetime, takeover: float) -> bool:
    """Returns whether a job that is added again only continues its schedule after the run at `due`, which may still be
    waiting for a takeover."""
    lateness = now.timestamp() - due.timestamp()
    if replacement.next_run_time is None or not 0 <= lateness <= takeover:
        return False

    following = replacement.trigger.get_next_fire_time(due, now)
    if following is None:
        return False

    # An interval counts from the time at which it is added.
    tolerance = lateness + (getattr(replacement.trigger, "jitter", None) or 0)
    return bool(abs(replacement.next_run_time.timestamp() - following.timestamp()) <= tolerance)
