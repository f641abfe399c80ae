"""What docs/operations/quota.md promises for a state that has reached its quota."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from raftify_ffi import QuotaExceeded
from raftify_ffi.kit import SharedState

#: By part: the commands that are always accepted, and the commands that are always rejected.
ACCEPTED = {
    "dicts": "clear_keys touch_key",
    "sets": "discard",
    "leases": "renew release break_lease",
    "queues": "take take_all take_from_queues leave leave_queues renew renew_jobs done done_all fail revive remove "
    "purge_jobs delete cancel_timer done_late dead_letter_job expire_queue",
    "limits": "cancel_permits reset_limit",
    "_channels": "delete_messages",
}
REJECTED = {
    "dicts": "increment_key replace_key",
    "sets": "add",
    "queues": "put put_all put_jobs put_job_at every at cron schedule_timer",
}


def is_accepted(state: SharedState, part: str, name: str, arguments: dict[str, Any]) -> bool | None:
    """Returns whether the command must be accepted at the quota, or None if either outcome is allowed."""
    if name == "pass_time" or name in ACCEPTED.get(part, "").split():
        return True
    if name in REJECTED.get(part, "").split():
        return False
    if name in ("write", "write_each"):
        deletes = [data is None for data in arguments["values"].values()]
        return all(deletes) or (None if any(deletes) else False)
    if name in ("hit_moving_window", "hit_sliding_window"):  # only a hit that is over the limit needs no space
        return arguments["amount"] > arguments["limit"] or (None if arguments["name"] in state.dicts.names() else False)
    if name == "claim":
        return arguments["owner"] in state.leases.claims
    if name == "publish_messages":
        return not arguments["messages"]
    if part == "counters":
        return arguments["number"] + (state.counters.value(arguments["name"]) if name == "add" else 0) == 0
    assert part == "limits", f"add {part}.{name} to the simulator's rules for the quota"
    return arguments["name"] in state.limits.free or None


@contextmanager
def needs_no_space(what: str) -> Iterator[None]:
    """Surrounds calls that must work at the quota, even if they share a batch with calls that are rejected."""
    try:
        yield
    except QuotaExceeded as error:
        raise AssertionError(f"{what} was rejected at the quota") from error
