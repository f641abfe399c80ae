"""Builds the JSON that the status page renders.

Each field is listed here by name. The node's status is never copied whole, because its error texts and state
differences can quote stored values.
"""

from typing import Any

from .._model.quota import WARNING_FRACTION, quota_warning
from .._model.status import Status
from .._model.tls import certificate_warning
from .._telemetry.metrics import Disk
from .overview import MAX_NAMED_ROWS, Overview, shown_name


def frame(
    status: Status, disk: Disk | None, overview: Overview | None, is_ready: bool, now: float, *, is_sql: bool = False
) -> dict[str, Any]:
    """Returns the page's data. `overview` is None if the state could not be read in time."""
    notices = _notices(status, overview, now, is_sql=is_sql)
    return {
        "now": now,
        "node": status.node_id,
        "ready": is_ready,
        "leader": status.leader_id,
        "term": status.term,
        "applied": status.applied_index,
        "size": status.quota and status.quota.size,
        "quota": status.quota and status.quota.limit,
        "diskFree": disk and disk.free,
        "certificateExpires": status.certificate_expires,
        "voters": list(status.voters),
        "alarms": [text for text, is_alarm in notices if text and is_alarm],
        "warnings": [text for text, is_alarm in notices if text and not is_alarm],
        "members": _members(status),
        "kit": None if overview is None else _kit(overview),
        "sql": {share.name: {"used": share.used, "limit": share.limit} for share in status.shares} if is_sql else None,
    }


def _notices(status: Status, overview: Overview | None, now: float, *, is_sql: bool) -> list[tuple[str, bool]]:
    """Returns texts, some of them empty, each with whether it makes `raftify_cli health` fail."""
    quota, expires, verification = status.quota, status.certificate_expires, status.verification
    problems = {
        "this node reports an error": status.error,
        "this node is overloaded": status.overloaded,
        "the members' states differ": verification and verification.differences,
        "a snapshot replaced a state that differed": verification and verification.replaced_states,
        **{f"the background task {task.name} keeps failing": True for task in status.failing_tasks},
    }
    notices = [(f"{text}; for details, run raftify_cli status", True) for text, found in problems.items() if found]
    if is_sql or status.store_alarm:
        notices.append((status.store_alarm or status.store_notice or "", bool(status.store_alarm)))
    elif status.store_notice:  # its text may have the paths of source files
        notices.append(("this node has warnings about its store; for details, run raftify_cli status", False))
    notices += [(str(member), False) for member in status.slow_members]
    if status.switch_blocker:  # its text has paths and names from the schema
        notices.append(("this node is not ready for the switch to pages; for details, run raftify_cli status", False))
    if quota and quota.limit is not None:
        is_full = quota.enforced and quota.size >= quota.limit
        notices.append((quota_warning(quota.size, quota.limit, quota.enforced, status.addr), is_full))
    if expires is not None:
        text = certificate_warning(status.node_id, expires, status.certificate_renewal_due, now)
        notices.append((text, expires <= now))
    if overview and "queues" in overview and (dead := overview["queues"].totals["dead"]):
        notices.append((f"dead letters: {dead:,}; to list them, run raftify_cli queue dead QUEUE", False))
    prefixes = overview["prefixes"].rows if overview and "prefixes" in overview else []
    if near := [row for row in prefixes if row.quota and row.size >= row.quota * WARNING_FRACTION]:
        name, others = shown_name(near[0].name), f", and {len(near) - 1:,} more are near theirs" if near[1:] else ""
        notices.append(
            (
                f"the prefix {name} uses {100 * near[0].size // near[0].quota}% of its quota{others}; delete data, or run "
                f"raftify_cli quota set {status.addr} SIZE --prefix {name}",
                False,
            )
        )
    return notices


def _members(status: Status) -> list[dict[str, Any]]:
    def role(node: int) -> str:
        return "leader" if node == status.leader_id else "learner" if node in status.learners else "follower"

    own = {"addr": status.addr, "role": status.role.value, "connected": True, "release": status.release}
    members: dict[int, dict[str, Any]] = {status.node_id: own}
    for node, peer in status.peers.items():
        members[node] = {
            "addr": peer.addr,
            "role": role(node),
            "connected": peer.connected,
            "release": peer.release,
            "lag": peer.lag,
            "lastSeen": peer.last_seen,
        }
    return [{"id": node, **members[node]} for node in sorted(members)]


def _kit(overview: Overview) -> dict[str, Any]:
    return {
        kind: {
            "count": max(section.count, len(section.rows)),  # a barrier may have only waiters
            "rows": [
                {key: shown_name(value) if isinstance(value, str) else value for key, value in row._asdict().items()}
                for row in section.rows[:MAX_NAMED_ROWS]
            ],
        }
        for kind, section in overview.items()
    }
