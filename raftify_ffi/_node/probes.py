"""The answers to liveness and readiness probes.

Applications publish them without authentication. So they never include the text of an error, which can quote stored
values.
"""

from .._model.status import Role, Status


def liveness(status: Status) -> tuple[int, str]:
    if status.role not in (Role.STOPPED, Role.REMOVED):
        return 200, "ok"
    return 503, f"{status.role}; for the cause, see the node's log" if status.error else str(status.role)


def not_ready(status: Status, *, is_closed: bool) -> tuple[int, str]:
    name = f"node {status.node_id}"
    if status.role is Role.REMOVED:
        return 503, f"{name} was removed from its cluster"
    if is_closed or status.role is Role.STOPPED:
        advice = "; for the cause, see its log" if status.error else ""
        return 503, f"{name} is not running{advice}"

    reason = "has no leader" if status.leader_id is None else "has not caught up"
    if status.awaited_voters:
        reason = "is waiting for " + " and ".join(f"node {voter}" for voter in status.awaited_voters)
    elif status.error:
        reason += ", and reports an error"
    return 503, f"{name} {reason}; for details, run raftify_cli status"
