"""A datastore's alarms fire under the leaders of both releases, and during the upgrade."""

from pathlib import Path

import pytest

from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, script
from support.polling import TIMEOUT, eventually
from support.programs.datastore_node import Tracker
from support.running.child_environment import environment

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]


def test_each_alarm_fires_once_and_a_failed_one_is_retried(tmp_path: Path) -> None:
    new = script("datastore_node.py", environment=environment())
    names: list[str] = []

    def fire_on_each_node() -> None:
        for node in cluster.nodes:
            cluster.transfer(node)
            names.append(f"alarm {len(names)}")
            with node.connect() as client:
                client.call(Tracker.remind, names[-1], 0.1)
                eventually(names[-1], lambda: names[-1] in client.call(Tracker.contents)[1])
                assert client.verify(timeout=TIMEOUT).differences == ()

    with ProcessCluster(tmp_path, script("datastore_node.py", environment=older_environment())) as cluster:
        for node_id in (1, 2):
            cluster[node_id].restart(new, graceful=True)
        fire_on_each_node()

        cluster.transfer(cluster[1])
        failing = f"fail without {tmp_path / 'go'}"
        with cluster[1].connect() as client:
            client.call(Tracker.remind, failing, 0.1)
            cluster[1].process.wait_for_output("and will be retried")
            assert client.verify(timeout=TIMEOUT).differences == ()

        cluster[3].restart(new, graceful=True)
        (tmp_path / "go").touch()
        fire_on_each_node()
        with cluster.connect() as client:
            eventually("the retry", lambda: failing in client.call(Tracker.contents)[1])
            runs = {name: len(ids) for name, ids in client.call(Tracker.contents)[1].items()}
        assert runs == dict.fromkeys([*names, failing], 1)
