"""The error for calls that a cluster does not support until all its members are upgraded.

Released nodes have one error code for an unknown method, a wrong path and wrong arguments, and a command's refusal is
part of the log. So only its text tells them apart. The library format cannot: a query depends on the release of the
node that answers it. No other module of the kit reads that text.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from ..._errors import Refused
from ..._replicated.api.classes import Method
from ..._replicated.api.parts import QUERY_NAME

OLDER_RELEASE: Final = "raftify.older_release"

_NO_CHANNELS: Final = "has no part '_channels'"
_NO_QUOTAS: Final = "has no part '_quotas'"
#: How errors describe the methods that older releases lack, if their own names would mean little to an application.
_FEATURES: Final = {
    "Channels": "publish and subscribe",
    "Counters.counter_page": "listing counters",
    "Dicts.cache_info": "cache_info()",
    "Dicts.clear_keys": "clear()",
    "Dicts.hit_moving_window": "hit_moving_window()",
    "Dicts.hit_sliding_window": "hit_sliding_window()",
    "Dicts.increment_key": "increment()",
    "Dicts.key_count": "size()",
    "Dicts.key_page": "scan()",
    "Dicts.key_ttl": "ttl()",
    "Dicts.limit_cache": "set_max_size()",
    "Dicts.name_page": "listing dicts",
    "Dicts.replace_key": "replace()",
    "Dicts.touch_key": "touch()",
    "Leases.break_lease": "breaking a lock",
    "Leases.claimant_page": "listing lock holders",
    "Leases.claimants": "listing lock holders",
    "Leases.lease_page": "listing locks",
    "Limits.limit_page": "listing rate limiters",
    "Limits.reset_limit": "resetting a rate limiter",
    "PrefixQuotas": "a quota for a prefix",
    "Queues.dead_letter_job": "dead_letter()",
    "Queues.expire_queue": "expire()",
    "Queues.job_numbered": "job()",
    "Queues.job_page": "listing jobs by page",
    "Queues.purge_jobs": "purge()",
    "Queues.put_job_at": "a date for a job",
    "Queues.put_jobs": "a TTL or idempotency key for jobs",
    "Queues.queue_page": "listing queues",
    "Queues.schedule_timer": "a timer with tz or overlap=False",
    "Queues.take_from_queues": "taking a batch, or from several queues,",
    "Queues.timer_named": "timers.get()",
    "Queues.timer_page": "listing timers by page",
    "Sets.set_page": "listing sets",
    "SharedState.prefix_usage": "listing prefixes",
}


def check_release(method: Method[Any, Any, Any], refusal: Refused) -> None:
    """Raises `Refused` with the code `OLDER_RELEASE` if the node's release or the library format lacks the method."""
    if not _says(refusal, "has no command", "has no query", _NO_CHANNELS, _NO_QUOTAS):
        return
    assert method.owner is not None
    name = f"{method.owner.__name__}.{method.__name__}"
    feature = _FEATURES.get(name) or _FEATURES.get(method.owner.__name__, name)
    hint = '; if it runs your own class, add a field of type kit.Channels and pass channels="…" to kit.on'
    raise Refused(
        f"{feature} is not available while a member of the cluster runs an older release of raftify_ffi; upgrade "
        "all members, and check the library format with `raftify_cli version show`"
        + (hint if _says(refusal, _NO_CHANNELS) else ""),
        code=OLDER_RELEASE,
    ).of_the_library() from None


@contextmanager
def suppress_older_release() -> Iterator[None]:
    """Ends the block quietly if the cluster lacks a method, so that the code after it can fall back on an older one."""
    try:
        yield
    except Refused as error:
        if error.code != OLDER_RELEASE:
            raise


def lacks_state_ids(refusal: Refused) -> bool:
    """Returns whether a node has rejected a query because its release cannot add a state id to the result."""
    return _says(refusal, f"has no query {QUERY_NAME!r}")


def _says(refusal: Refused, *texts: str) -> bool:
    return refusal.code == "raftify.wrong_call" and any(text in refusal.text for text in texts)
