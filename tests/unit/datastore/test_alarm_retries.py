"""When a leader retries the handlers of a node that was lost."""

from types import SimpleNamespace

import pytest

from raftify_ffi._node.datastore.alarm_turns import may_retry_lost_turn


def status(voters, lost, learners=()):
    """The status of node 1."""
    peers = {node: SimpleNamespace(connected=node not in lost) for node in (*range(2, voters + 1), *learners)}
    return SimpleNamespace(voters=list(range(1, voters + 1)), peers=peers)


@pytest.mark.parametrize("cluster", [status(5, lost={2}), status(3, lost=()), status(1, lost={2}, learners=[2])])
def test_nothing_waits_if_no_voter_is_missing_or_the_cluster_can_lose_another(cluster):
    assert may_retry_lost_turn(cluster, 0.0, is_repeated=True)


@pytest.mark.parametrize("cluster", [status(3, lost={2}), status(5, lost={2, 3}), status(3, lost={2}, learners=[4])])
def test_a_retry_that_could_cost_the_majority_waits_for_the_lost_node(cluster):
    assert not may_retry_lost_turn(cluster, 5.0, is_repeated=False)
    assert may_retry_lost_turn(cluster, 60.0, is_repeated=False)
    assert not may_retry_lost_turn(cluster, 86_400.0, is_repeated=True)
