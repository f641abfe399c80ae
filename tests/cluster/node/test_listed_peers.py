"""A node does not ignore its `peers`: a cluster of one adds them, and a moved node without any waits."""

import asyncio
import shutil
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from raftify_ffi import InitialRole, NoLeader, NotLeader, Peer, Raft, RaftError, RaftServiceClient, Role
from support.harness import free_addrs, quick_config, wait_settled
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli
from support.state_machines.stores import KeyValue

Node = Raft[KeyValue]


def node(log_dir: Path, node_id: int, addr: str, peers: Mapping[int, str] | None) -> Node:
    return Raft.build(node_id, addr, KeyValue(), quick_config(log_dir), peers)


async def ran_alone(log_dir: Path) -> dict[int, str]:
    """Leaves the directory of a cluster of one with data. Returns the addresses for three nodes."""
    peers = dict(enumerate(free_addrs(3), start=1))
    async with node(log_dir, 1, peers[1], None) as raft:
        await raft.propose(b"a=1", timeout=TIMEOUT)
    return peers


async def running_cluster(stack: AsyncExitStack, log_dir: Path, size: int) -> dict[int, Node]:
    peers = dict(enumerate(free_addrs(size), start=1))
    nodes = {one: await stack.enter_async_context(node(log_dir, one, addr, peers)) for one, addr in peers.items()}
    await nodes[1].propose(b"a=1", timeout=TIMEOUT)
    await wait_settled(list(nodes.values()))
    return nodes


# ---- growing


async def test_a_cluster_of_one_rejects_writes_until_it_has_added_every_listed_voter(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    peers = await ran_alone(tmp_path)
    reason = f"rejects writes until .* waiting for node 3 at {peers[3]};"
    async with node(tmp_path, 2, peers[2], peers) as second:
        async with node(tmp_path, 1, peers[1], peers) as first, RaftServiceClient.connect(peers[1]) as client:
            await until(lambda: second.status.role is Role.LEARNER and first.status.peers[2].connected)
            await times_out(lambda timeout: first.propose(b"a=2", timeout=timeout), NoLeader, reason)
            with pytest.raises(RaftError, match=reason) as rejected:
                await client.propose(b"a=2", timeout=2)
            assert rejected.value.committed is False
            assert await first.read(lambda store: store.data, timeout=TIMEOUT) == {"a": "1"}
            assert (first.status.voters, first.status.awaited_voters) == ((1,), (2, 3))
            code, text = await first.readyz(timeout=0.1)
            assert code == 503 and text.startswith("node 1 is waiting for node 2 and node 3;")
            await until(lambda: f"It is waiting for node 3 at {peers[3]};" in caplog.text)

        # A restart in the middle continues, and a node without peers is found too.
        async with node(tmp_path, 1, peers[1], peers) as first, node(tmp_path, 3, peers[3], None) as third:
            assert await first.propose(b"a=2", timeout=TIMEOUT) == b"1"
            assert (first.status.voters, first.status.error) == ((1, 2, 3), None)
            assert await third.read(lambda store: store.data, timeout=TIMEOUT) == {"a": "2"}


async def test_a_cluster_of_one_accepts_writes_again_once_it_lists_no_other_voter(tmp_path: Path) -> None:
    peers = await ran_alone(tmp_path)
    async with node(tmp_path, 1, peers[1], peers) as raft:
        await until(lambda: "remove them from peers" in (raft.status.error or ""))
    with_learner = {1: peers[1], 2: Peer(peers[2], InitialRole.LEARNER)}
    async with node(tmp_path, 1, peers[1], with_learner) as raft:
        assert await raft.propose(b"a=2", timeout=TIMEOUT) == b"1"


async def test_a_restored_cluster_of_one_adds_the_listed_voters(tmp_path: Path) -> None:
    peers = await ran_alone(tmp_path / "old")
    async with node(tmp_path / "old", 1, peers[1], None) as raft:
        await raft.backup(tmp_path / "backup")
    restore = ("snapshot", "restore", "backup", "--into", "new", "--peers", f"1={peers[1]}")
    done = await asyncio.to_thread(raftify_cli, tmp_path, *restore)
    assert done.returncode == 0, done.stderr

    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(node(tmp_path / "new", *one, peers)) for one in peers.items()]
        assert await nodes[0].propose(b"a=2", timeout=TIMEOUT) == b"1"
        assert nodes[0].status.voters == (1, 2, 3)


# ---- moving


@pytest.mark.parametrize("lists_itself", [True, False])
async def test_a_copy_that_lists_no_other_member_leaves_the_place_of_its_stopped_original_alone(
    tmp_path: Path, lists_itself: bool
) -> None:
    async with AsyncExitStack() as stack:
        nodes = await running_cluster(stack, tmp_path / "live", 3)
        await nodes[3].close()
        shutil.copytree(tmp_path / "live" / "node-3", tmp_path / "copy" / "node-3")
        (addr,) = free_addrs(1)
        remedy = f"raftify_cli member update-address {addr} 3 {addr}"

        for _ in range(2):
            async with node(tmp_path / "copy", 3, addr, {3: addr} if lists_itself else None) as copy:
                with pytest.raises(NotLeader, match=remedy):
                    copy.stale_read(id)
                await times_out(lambda timeout: copy.propose(b"a=2", timeout=timeout), NoLeader, remedy)
                async with RaftServiceClient.connect(addr) as client:
                    with pytest.raises(RaftError):
                        await client.propose(b"a=2", timeout=1)
                assert copy.status.role is Role.WAITING and remedy in copy.status.error

        async with node(tmp_path / "live", 3, nodes[3].addr, None) as original:
            assert await original.propose(b"a=3", timeout=TIMEOUT) == b"1"


@pytest.mark.parametrize(("size", "asked"), [(3, 1), (2, 2)], ids=["through a member", "through the needed voter"])
async def test_update_address_confirms_a_move(tmp_path: Path, size: int, asked: int) -> None:
    async with AsyncExitStack() as stack:
        nodes = await running_cluster(stack, tmp_path, size)
        await nodes[2].close()
        (addr,) = free_addrs(1)
        nodes[2] = await stack.enter_async_context(node(tmp_path, 2, addr, {2: addr}))
        await until(lambda: "update-address" in (nodes[2].status.error or ""))

        done = await asyncio.to_thread(raftify_cli, tmp_path, "member", "update-address", nodes[asked].addr, "2", addr)
        assert done.returncode == 0, done.stderr
        assert await nodes[2].propose(b"a=2", timeout=TIMEOUT) == b"1"
        assert nodes[2].status.error is None
        assert nodes[2].stale_read(lambda store: store.data) == {"a": "2"}
