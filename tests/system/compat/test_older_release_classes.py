"""A class with a marked `on_alarm` and a part runs unchanged beside the previous release."""

import sys
from contextlib import suppress
from pathlib import Path

import pytest

from raftify_ffi import MembershipError
from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, Program, script
from support.locations import PROGRAMS
from support.polling import TIMEOUT, eventually
from support.programs.bell_node import Rope, Size, bell_class
from support.running.child_environment import environment
from support.running.processes import run_command

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]
Bell = bell_class(2)


def program(is_upgraded: bool, version: int = 2) -> Program:
    variables = environment() if is_upgraded else older_environment()
    return script("bell_node.py", str(version), environment=variables)


def ring_on_each_node(cluster: ProcessCluster) -> None:
    for node in cluster.running:
        cluster.transfer(node)
        with node.connect() as client:
            before = client.call(Bell.count)
            client.call(Bell.on_alarm, "noon")
            assert client.call(Bell.count) == before + 1
        assert node.status().error is None


@pytest.mark.parametrize(
    "is_upgraded", [False, True], ids=["created by the previous release", "created by both releases"]
)
def test_a_member_of_the_other_release_starts_with_an_empty_directory(tmp_path: Path, is_upgraded: bool) -> None:
    with ProcessCluster(tmp_path, program(is_upgraded), start=False) as cluster:
        cluster[1].start(settle=False)
        cluster[2].start(program(is_upgraded=False), settle=False)
        cluster[3].start(program(not is_upgraded))
        ring_on_each_node(cluster)

        cluster[1].restart(program(not is_upgraded), graceful=True)
        cluster[3].restart(program(is_upgraded), graceful=True)
        ring_on_each_node(cluster)


def test_a_mixed_cluster_activates_the_marked_version(tmp_path: Path) -> None:
    def is_active() -> bool:
        with cluster.connect() as client, suppress(MembershipError):
            client.set_version(2, timeout=TIMEOUT)
            return True
        return False

    with ProcessCluster(tmp_path, program(is_upgraded=False, version=1)) as cluster:
        with cluster.connect() as client:
            assert client.call(Bell.count) == 0
        for node in cluster.nodes:
            node.restart(program(is_upgraded=node.id == 3), graceful=True)
        eventually("version 2 is active", is_active)
        ring_on_each_node(cluster)


def test_a_new_client_queries_a_part_on_an_older_node(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, program(is_upgraded=False), nodes=1) as cluster, cluster.connect() as client:
        assert client.at("rope").call(Rope.size) == Size(7)


@pytest.mark.parametrize("is_upgraded", [False, True], ids=["a new client", "an older client"])
def test_concurrent_queries_work_on_nodes_of_the_other_release(tmp_path: Path, is_upgraded: bool) -> None:
    variables = older_environment() if is_upgraded else environment()
    with ProcessCluster(tmp_path, program(is_upgraded)) as cluster:
        for addr in cluster.addrs.values():
            client = run_command([sys.executable, str(PROGRAMS / "batch_client.py"), addr], tmp_path, variables)
            assert client.returncode == 0, client.stderr
