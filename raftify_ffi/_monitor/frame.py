"""Builds the JSON that the status page renders.

Each field is listed here by name. The node's status is never copied whole, because its error texts and state
differences can quote stored values.
"""

from __future__ import annotations

from typing import Any

from .._model.certificate_expiry import certificate_warning
from .._model.quota import quota_warning
from .._model.status import Status
from .._telemetry.metrics import Disk
from .overview import MAX_NAMED_ROWS, Overview, shown_name


def frame(status: Status, disk: Disk | None, overview: Overview | None, is_ready: bool, now: float) -> dict[str, Any]:
    """Returns the page's data. `overview` is None if the state could not be read in time."""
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
        "warnings": [text for text in _warnings(status, now) if text],
        "members": _members(status),
        "kit": None if overview is None else _kit(overview),
    }


def _warnings(status: Status, now: float) -> list[str]:
    quota, expires = status.quota, status.certificate_expires
    differs = status.verification is not None and status.verification.differences
    replaced = status.verification is not None and status.verification.replaced_states
    return [
        "this node reports an error; for details, run raftify_cli status" if status.error else "",
        "the members' states differ; for details, run raftify_cli status" if differs else "",
        "a snapshot replaced a state that differed; for details, run raftify_cli status" if replaced else "",
        status.store_notice or "",
        quota_warning(quota.size, quota.limit, quota.enforced, status.addr) if quota else "",
        certificate_warning(status.node_id, expires, status.certificate_renewal_due, now)
        if expires is not None
        else "",
    ]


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
