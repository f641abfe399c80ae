"""A class whose results have gained fields runs beside the previous release."""

from contextlib import suppress
from pathlib import Path

import pytest

from raftify_ffi import MembershipError
from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, ProcessNode, Program, script
from support.polling import TIMEOUT, eventually
from support.running.child_environment import environment
from support.state_machines.evolving_shop import EXTRA, release

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]
NEW = release(2)


def program(is_upgraded: bool, version: int = 2) -> Program:
    variables = environment() if is_upgraded else older_environment()
    # `fill` sets a key of version 2 early, and such a state cannot be compared before that version.
    settings = {"snapshot_entries": 10, "trailing_entries": 0, "verify_interval": 0}
    return script("evolving_node.py", str(version), environment=variables, **settings)


def write(cluster: ProcessCluster) -> None:
    """Writes enough for a snapshot, and waits until every running node has applied it."""
    with cluster.running[0].connect() as client:
        for _ in range(15):
            client.call(NEW.Shop.fill)
    cluster.wait_settled()
    eventually("no node reports an error", lambda: all(node.status().error is None for node in cluster.running))


def activate(node: ProcessNode) -> None:
    def is_active() -> bool:
        with node.connect() as client, suppress(MembershipError):
            client.set_version(2, timeout=TIMEOUT)
            return True
        return False

    eventually("version 2 is active", is_active)


@pytest.mark.parametrize("first_version", [1, 2], ids=["activated", "bootstrapped"])
@pytest.mark.parametrize("is_upgraded", [False, True], ids=["by the previous release", "by this release"])
def test_both_releases_lead_follow_and_open_the_directories_of_the_other(
    tmp_path: Path, is_upgraded: bool, first_version: int
) -> None:
    """Nodes 1 and 2 run one release, and node 3 the other. Then they swap.

    Until the last step, one node always runs the previous release. Otherwise the library format would rise, and exclude it.
    """
    with ProcessCluster(tmp_path, program(is_upgraded, first_version), start=False) as cluster:
        cluster[1].start(settle=False)
        cluster[2].start(settle=False)
        cluster[3].start(program(is_upgraded=False, version=first_version))
        write(cluster)
        for node_id in (3, 2, 1) if first_version == 1 else (3,):
            cluster[node_id].restart(program(is_upgraded != (node_id == 3)), graceful=True)
        write(cluster)
        cluster.transfer(cluster[1])
        activate(cluster[1])

        for leader_id, lagging_id in ((1, 3), (3, 2)):  # each release installs a snapshot from the other
            cluster.transfer(cluster[leader_id])
            cluster[lagging_id].stop()
            write(cluster)
            cluster[lagging_id].start()
            write(cluster)

        for node_id in (1, 2, 3) if is_upgraded else (3, 1, 2):
            cluster[node_id].restart(program(is_upgraded == (node_id == 3)), graceful=True)
            write(cluster)
        for node_id in (1, 2) if is_upgraded else (3,):
            cluster[node_id].restart(program(is_upgraded=True), graceful=True)
        write(cluster)

        for node in cluster.nodes:
            with node.connect() as client:
                assert client.call(NEW.Shop.result_Data_command) == NEW.Data(1, EXTRA)
        with cluster.connect() as client:
            assert client.verify(timeout=TIMEOUT).differences == ()
