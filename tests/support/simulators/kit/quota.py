"""What docs/reference/quota.md promises for a state that has reached its quota."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from raftify_ffi import QuotaExceeded
from raftify_ffi.kit import SharedState

#: By part: the commands that are always accepted, and the commands that are always rejected.
ACCEPTED = {
    "dicts": "clear_keys touch_key evict_cached_keys forget_changes",
    "sets": "discard",
    "leases": "renew release break_lease",
    "queues": "take take_all take_from_queues leave leave_queues renew renew_jobs done done_all fail revive remove "
    "purge_jobs delete cancel_timer done_late dead_letter_job expire_queue throttle_timers evict_fired_timers",
    "limits": "cancel_permits reset_limit evict_idle_limits",
    "_channels": "delete_messages evict_channel_messages forget_messages",
    "_quotas": "set_prefix_quota",
}
REJECTED = {"queues": "put put_all"}


def is_accepted(state: SharedState, part: str, name: str, arguments: dict[str, Any]) -> bool | None:
    """Returns whether the command must be accepted at the quota, or None if either outcome is allowed."""
    if name == "pass_time" or name in ACCEPTED.get(part, "").split():
        return True
    if name in REJECTED.get(part, "").split():
        return False
    if part == "dicts" and not name.startswith("hit_"):
        return _is_write_accepted(state, name, arguments)
    if part == "sets":
        return set(arguments["members"]) <= set(state.sets.contents(arguments["name"]))
    if name in ("put_jobs", "put_job_at"):  # only a repeated idempotency key needs no space
        return None if all(key for _, _, key in arguments.get("jobs") or [arguments["put"]]) else False
    if name in ("every", "at", "cron", "schedule_timer"):
        return None if arguments["name"] in state.queues.timers else False
    if name in ("hit_moving_window", "hit_sliding_window"):  # only a hit that is over the limit needs no space
        return arguments["amount"] > arguments["limit"] or (None if arguments["name"] in state.dicts.names() else False)
    if name == "claim":
        return arguments["owner"] in state.leases.claims or (False if arguments["wait"] else None)
    if name == "publish_messages":
        return not arguments["messages"]
    if part == "counters":
        return arguments["number"] == 0 or state.counters.value(arguments["name"]) != 0
    assert part == "limits", f"add {part}.{name} to the simulator's rules for the quota"
    return arguments["name"] in state.limits._limit_table or None


def _is_write_accepted(state: SharedState, name: str, arguments: dict[str, Any]) -> bool | None:
    items = state.dicts.contents(arguments["name"]).items
    if name == "limit_cache":
        return not arguments["max_size"] or bool(items) or None
    if name == "increment_key":
        return not arguments["create"] or arguments["key"] in items or None  # an expired key may still be stored
    if name == "replace_key":
        return arguments["key"] not in items or len(arguments["data"]) <= len(items[arguments["key"]].data)
    values = arguments["values"]
    if name == "write_each":
        return all(data is None for data in values.values())
    if all(data is None or (key in items and len(data) <= len(items[key].data)) for key, data in values.items()):
        return True
    if any((version == 0) == (key in items) for key, version in arguments["versions"].items()):
        return True  # its caller must learn of the conflict
    return None if arguments["versions"] or items.keys() & values.keys() else False


@contextmanager
def needs_no_space(what: str) -> Iterator[None]:
    """Surrounds calls that must work at the quota, even if they share a batch with calls that are rejected."""
    try:
        yield
    except QuotaExceeded as error:
        raise AssertionError(f"{what} was rejected at the quota") from error
