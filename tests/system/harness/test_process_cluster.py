"""The harness's back end for processes."""

import pytest

from raftify_ffi import kit
from support.harness import ProcessCluster, serve, wait_settled_at


@pytest.mark.deep
def test_each_step_returns_a_settled_cluster(tmp_path):
    with ProcessCluster(tmp_path, serve()) as cluster, kit.connect_blocking(cluster.url()) as shared:
        first = cluster.leader()
        steps = [first.stop, first.start, lambda: cluster.transfer(first), first.pause, first.resume]
        for step in [*steps, first.restart, first.kill, lambda: cluster.remove(first)]:
            shared.counter("steps").add(1)
            committed = max(node.status().commit_index for node in cluster.running)
            step()
            statuses = [node.status() for node in cluster.running]
            (leader_id,) = {status.leader_id for status in statuses}
            assert cluster[leader_id].is_running
            assert min(status.applied_index for status in statuses) >= committed
        assert first.id not in cluster.leader().status().voters
        assert wait_settled_at(node.addr for node in cluster.nodes) == leader_id

        cluster.leader().kill()
        with pytest.raises(AssertionError, match="has not settled"):
            cluster.wait_settled(timeout=0)


def test_a_restart_can_change_the_program_and_reports_one_that_exits(tmp_path):
    with ProcessCluster(tmp_path, serve(), 1) as cluster:
        node = cluster[1]
        node.restart(serve("--log-format=json"), graceful=True)
        assert [process.wait_for_output("listen").startswith("{") for process in node.processes] == [False, True]

        with pytest.raises(AssertionError, match=r"(?s)node 1 exited unexpectedly.*not created with --sql"):
            node.restart(serve("--sql"))
        assert node.process.wait() != 0

        node.start(settle=False)
        assert node.process.wait() != 0
