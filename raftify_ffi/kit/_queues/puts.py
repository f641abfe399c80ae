"""Checks the options of a new job, for `Queue.put` and `Outbox.put`."""

from datetime import datetime
from numbers import Integral

from ..._errors import InvalidArgument
from ..._ffi.durations import Duration
from .._common.values import text_of, time_of
from .messages import New, Put
from .timers import MAX_ATTEMPTS


def checked_put(
    data: bytes, priority: int, delay: Duration, attempts: int, ttl: Duration | None, idempotency_key: str | None
) -> Put:
    if idempotency_key is not None and not text_of("idempotency_key", idempotency_key):
        raise InvalidArgument("put(): the idempotency key must not be empty; pass None for no key")

    if not _is_integer(priority):
        raise InvalidArgument(f"put(priority={priority!r}): the priority must be an integer")
    if not _is_integer(attempts) or not 1 <= attempts <= MAX_ATTEMPTS:
        raise InvalidArgument(
            f"put(attempts={attempts!r}): the attempts include the first one, so pass an integer from 1 to {MAX_ATTEMPTS:,}"
        )

    job = New(data, priority, time_of("delay", delay, may_be_0=True), attempts)
    lifetime = None if ttl is None else time_of("ttl", ttl)
    if lifetime is not None and lifetime <= job.delay:
        raise InvalidArgument(
            f"put(delay={delay!r}, ttl={ttl!r}): the job would expire before it is ready; the TTL includes the "
            "delay, so it must be longer"
        )
    return Put(job, lifetime, idempotency_key)


def _is_integer(value: object) -> bool:
    return isinstance(value, (int, Integral)) and not isinstance(value, bool)


def checked_date(at: datetime, delay: Duration, put: Put) -> float:
    """Returns the seconds since 1970."""
    if not isinstance(at, datetime) or at.utcoffset() is None or put.job.delay:
        raise InvalidArgument(
            f"put(at={at!r}, delay={delay!r}): pass either a delay, or a datetime with a time zone, such as "
            "datetime(…, tzinfo=timezone.utc)"
        )
    return at.timestamp()
