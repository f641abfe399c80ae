"""The definition of a settled cluster, for both back ends.

All running members name the same running leader, are connected to each other, and have applied its commit index.
"""

import time
from collections.abc import Sequence

from raftify_ffi import Role, Status
from support.polling import TIMEOUT


class Settling:
    """One wait for a cluster to settle. The caller passes the running nodes' statuses to `is_over` until it is true.

    Args:
        needs_leader: If false, the wait also ends when too few voters are running to elect a leader.
    """

    def __init__(self, timeout: float = TIMEOUT, *, needs_leader: bool = True) -> None:
        #: The leader's status, once the cluster has settled.
        self.leader: Status | None = None
        self._needs_leader = needs_leader
        self._timeout = timeout
        self._deadline = time.monotonic() + timeout
        self._goal_by_term: dict[int, int] = {}
        self._has_renewed_goal = False

    def is_over(self, statuses: Sequence[Status]) -> bool:
        if not self._needs_leader and not _has_majority(statuses):
            return True

        leaders = [status for status in statuses if status.is_leader]
        leader = max(leaders, key=lambda status: status.term, default=None)
        obstacle = self._obstacle(leader, statuses) if leader else "no running node leads"
        if obstacle:
            self.check_deadline(f"{obstacle}: {list(statuses)}")
            return False

        # A commit can make the leader append more, such as the activation of a library format.
        if leader.last_index > self._goal_by_term[leader.term] and not self._has_renewed_goal:
            self._has_renewed_goal = True
            self._goal_by_term[leader.term] = leader.last_index
            return False

        self.leader = leader
        return True

    def check_deadline(self, obstacle: str) -> None:
        if time.monotonic() >= self._deadline:
            raise AssertionError(f"the cluster has not settled within {self._timeout:g} s, because {obstacle}")

    def _obstacle(self, leader: Status, statuses: Sequence[Status]) -> str | None:
        members = [status for status in statuses if status.node_id in (*leader.voters, *leader.learners)]
        if not _has_majority(members):
            return "no majority of the voters is running"

        # A new leader learns the commit index only by committing its own entries, so the goal is the end of its log.
        # The goal does not follow the log, which lets a cluster settle under load.
        goal = self._goal_by_term.setdefault(leader.term, leader.last_index)
        for member in members:
            name = f"node {member.node_id}"
            if (member.leader_id, member.term) != (leader.node_id, leader.term) or member.role is Role.WAITING:
                return f"{name} does not follow node {leader.node_id} in term {leader.term}"
            if missing := unconnected(member, members):
                return f"{name} is not connected to node {missing[0]}"
            if member.applied_index < goal:
                return f"{name} has not applied index {goal}"
        return None


def unconnected(node: Status, others: Sequence[Status]) -> list[int]:
    """Returns the ids of the other nodes to which this one has no connection."""
    reached = {node.node_id, *(peer_id for peer_id, peer in node.peers.items() if peer.connected)}
    return [other.node_id for other in others if other.node_id not in reached]


def _has_majority(statuses: Sequence[Status]) -> bool:
    if not statuses:
        return False
    newest = max(statuses, key=lambda status: status.commit_index)
    # Before the bootstrap, a node knows only the peers that it was started with.
    voters = set(newest.voters) or {newest.node_id, *newest.peers}
    return sum(status.node_id in voters for status in statuses) > len(voters) // 2
