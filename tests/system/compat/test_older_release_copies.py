"""A node is copied and moved in a cluster that has members of the previous release."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, ProcessNode, free_addrs, peer_list, serve
from support.polling import TIMEOUT, eventually
from support.running.child_environment import environment
from support.running.directories import copy_running
from support.running.processes import CLI, Process

pytestmark = pytest.mark.deep


@contextmanager
def mixed_cluster(directory: Path, of_members: dict[str, str]) -> Iterator[ProcessCluster]:
    """Node 1 always runs the previous release, so the cluster keeps a library format that both releases support."""
    with ProcessCluster(directory, serve(environment=of_members), start=False) as cluster:
        cluster[1].program = serve(environment=older_environment())
        cluster.start()
        yield cluster


def follower_to_move(cluster: ProcessCluster) -> ProcessNode:
    return next(node for node in cluster.followers() if node.id != 1)


@pytest.mark.parametrize("older", ["members", "copy"])
def test_a_copy_is_refused_and_a_move_works_if_one_side_is_older(tmp_path: Path, older: str) -> None:
    old, new = older_environment(), environment()
    of_members, of_copy = (old, new) if older == "members" else (new, old)
    with mixed_cluster(tmp_path, of_members) as cluster:
        node = follower_to_move(cluster)
        (addr,) = free_addrs(1)
        peers = peer_list({**cluster.addrs, node.id: addr})
        copy_running(tmp_path / "logs", tmp_path / "copy" / "logs")
        with Process([*CLI, "serve", "--id", str(node.id), "--peers", peers], tmp_path / "copy", of_copy) as copy:
            copy.wait_for_output("raftify_cli snapshot restore")
            assert copy.wait(TIMEOUT) != 0
            assert cluster.wait_settled().status().voters == (1, 2, 3)

        node.stop()
        node.addr = cluster.addrs[node.id] = addr
        node.start(serve(environment=of_copy))
        other = next(one for one in cluster.nodes if one is not node)
        eventually("the move is recorded", lambda: other.status().peers[node.id].addr == addr)


@pytest.mark.parametrize("older", ["old machine", "members"])
def test_the_old_directory_of_a_moved_node_stops_if_one_side_is_older(tmp_path: Path, older: str) -> None:
    old, new = older_environment(), environment()
    of_members, of_old_machine = (old, new) if older == "members" else (new, old)
    with mixed_cluster(tmp_path, of_members) as cluster:
        node, other = follower_to_move(cluster), cluster[1]
        old_peers = peer_list(cluster.addrs)
        node.stop()
        copy_running(tmp_path / "logs", tmp_path / "old" / "logs")
        (addr,) = free_addrs(1)
        node.addr = cluster.addrs[node.id] = addr
        node.start()
        eventually("the move is recorded", lambda: other.status().peers[node.id].addr == addr)

        command = [*CLI, "serve", "--id", str(node.id), "--peers", old_peers]
        with Process(command, tmp_path / "old", of_old_machine) as old_machine:
            old_machine.wait_for_output("older copy of its directory")
            assert old_machine.wait(TIMEOUT) != 0
        assert cluster.wait_settled().status().voters == (1, 2, 3)
