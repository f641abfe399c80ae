"""An alarm handler that does not return stops its own node, and never the whole cluster."""

import pytest

from support.harness import ProcessCluster, script
from support.polling import TIMEOUT, eventually
from support.programs.datastore_node import Tracker
from support.running.cli_runner import raftify_cli


def program(**settings):
    return script("datastore_node.py", hung_program=1, drain_timeout=0.2, **settings)


def fired(node):
    with node.connect() as client:
        return {name: len(runs) for name, runs in client.within(TIMEOUT).call(Tracker.contents)[1].items()}


def runs_of(cluster, name):
    return sum(node.process.text().count(f"waiting in {name}") for node in cluster.nodes)


def block(leader, name, *others):
    """Sets alarms that fire together, and returns once the leader is in the handler of the first argument."""
    with leader.connect() as client:
        client.within(TIMEOUT).call(Tracker.remind_all, [name, *others])
    leader.process.wait_for_output(f"waiting in {name}")


def hand_over(stuck, successor):
    eventually("the status names the handler", lambda: "Tracker.on_alarm('wait" in (stuck.status().store_notice or ""))
    with stuck.connect() as client:
        client.transfer_leader(successor.id, timeout=TIMEOUT)


def test_a_stuck_handler_is_retried_once_its_node_is_back_and_never_takes_the_last_node(tmp_path):
    signal = tmp_path / "go"
    one, two = f"wait 1 for {signal}", f"wait 2 for {signal}"
    with ProcessCluster(tmp_path, program()) as cluster:
        first, (second, third) = cluster.leader(), cluster.followers()

        block(first, one, "before", "zafter")
        hand_over(first, second)
        eventually("the other alarms of its turn", lambda: fired(second) == {"before": 1, "zafter": 1})

        block(second, two)
        hand_over(second, third)
        with third.connect() as client:
            for key in "abc":  # not even setting it again makes it run on another node
                client.within(TIMEOUT).call(Tracker.remind_all, [one, "last"])
                client.within(TIMEOUT).call(Tracker.open, key, "the cluster serves calls")
        assert (runs_of(cluster, one), runs_of(cluster, two), fired(third)) == (1, 1, {"before": 1, "zafter": 1})
        eventually("the status says why no alarm fires", lambda: "no alarm fires" in str(third.status().failing_tasks))

        first.kill(settle=False)
        signal.touch()
        expected = dict.fromkeys([one, two, "before", "zafter", "last"], 1)
        eventually("every alarm", lambda: fired(third) == expected)
        first.start()
        assert raftify_cli(tmp_path, "verify", third.addr).returncode == 0


def test_a_handler_that_has_killed_its_node_is_retried_once_that_node_is_back(tmp_path):
    name = f"crash without {tmp_path / 'fix'}"
    with ProcessCluster(tmp_path, program()) as cluster:
        leader, others = cluster.leader(), cluster.followers()
        with others[0].connect() as client:
            client.within(TIMEOUT).call(Tracker.remind, name, 0.5)
        assert leader.process.wait() == 3

        (tmp_path / "fix").touch()
        warning = f"node {leader.id} was lost while it ran on_alarm for the alarm 'crash"
        eventually("the log names the alarm", lambda: any(warning in node.process.text() for node in others))
        leader.start()
        eventually("the retry", lambda: fired(leader) == {name: 1})


@pytest.mark.deep
def test_a_leader_whose_handler_is_stuck_hands_over_by_itself(tmp_path):
    name = f"wait for {tmp_path / 'go'}"
    with ProcessCluster(tmp_path, program()) as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        block(leader, name, "before", "zafter")

        follower.process.wait_for_output(f"is stuck, and blocks node {leader.id}")
        eventually("the other alarms", lambda: fired(follower) == {"before": 1, "zafter": 1})
        assert runs_of(cluster, name) == 1

        (tmp_path / "go").touch()
        eventually("the report", lambda: "lost leadership" in (follower.status().store_notice or ""))
        eventually("the retry", lambda: name in fired(follower))
