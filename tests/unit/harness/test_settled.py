"""The definition of a settled cluster."""

from dataclasses import replace

import pytest

from raftify_ffi import PeerStatus, Role, Status
from support.harness.settled import Settling


def status(node_id, **changes):
    """Returns the status of a member of a settled cluster that node 1 leads."""
    peers = {other: PeerStatus("", connected=True) for other in (1, 2, 3) if other != node_id}
    role = Role.LEADER if node_id == 1 else Role.FOLLOWER
    indexes = {"last_index": 9, "commit_index": 9, "applied_index": 9}
    return replace(Status(node_id, "", role, term=2, leader_id=1, voters=(1, 2, 3), peers=peers, **indexes), **changes)


@pytest.mark.parametrize(
    ("statuses", "reason"),
    [
        ([status(2), status(3)], "no running node leads"),
        ([status(1)], "no majority"),
        ([status(1), status(2), status(3, leader_id=None)], "node 3 does not follow node 1"),
        ([status(1), status(2, term=1)], "node 2 does not follow node 1 in term 2"),
        ([status(1), status(2, role=Role.LEADER, leader_id=2, term=3)], "node 1 does not follow node 2"),
        ([status(1), status(2, peers={1: PeerStatus("", connected=True)}), status(3)], "not connected to node 3"),
        ([status(1), status(2, applied_index=8)], "node 2 has not applied index 9"),
        ([status(1, last_index=10), status(2)], "node 1 has not applied index 10"),
    ],
)
def test_an_unsettled_cluster_is_reported_with_the_reason(statuses, reason):
    assert not Settling().is_over(statuses)
    with pytest.raises(AssertionError, match=reason):
        Settling(timeout=0).is_over(statuses)


def test_stopped_members_and_other_nodes_are_ignored():
    settling = Settling()
    assert settling.is_over([status(1), status(2), Status(4, "", Role.WAITING)])
    assert settling.leader == status(1)


def test_a_cluster_settles_while_its_log_grows():
    settling = Settling()
    assert not settling.is_over([status(1), status(2, applied_index=5)])
    assert not settling.is_over([status(1, last_index=20), status(2)])
    assert settling.is_over([status(1, last_index=30, applied_index=25), status(2, applied_index=20)])


def test_a_step_waits_for_a_leader_only_if_a_majority_is_running():
    assert Settling(needs_leader=False).is_over([status(2)])
    assert not Settling(needs_leader=False).is_over([status(2), status(3)])
