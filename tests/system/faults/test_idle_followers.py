"""Only the leader has work, so the followers' delays come from probes (S42, choice of leader)."""

import pytest

from support.harness import ProcessCluster, script
from support.polling import eventually
from support.programs.busy_node import Work

pytestmark = pytest.mark.deep


def test_a_stalling_leader_passes_over_an_idle_follower_that_stalls_too(tmp_path):
    with ProcessCluster(tmp_path, script("busy_node.py")) as cluster:
        cluster.transfer(cluster[1])
        with cluster[1].connect() as client:
            # Among equal voters, the one with the highest id would take over.
            (tmp_path / "stall-3").touch()
            (tmp_path / "stall-1").touch()

            def is_replaced():
                client.call(Work.count)
                return cluster[2].status().leader_id == 2

            eventually("node 2 leads", is_replaced)
        assert "transferring leadership to node 3" not in cluster[1].process.text()
