"""A problem around a node is reported with the setting, the value and the remedy, or with the path.
It disturbs no other node."""

import asyncio
import shutil
import socket
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    ClusterMismatch,
    InvalidConfig,
    NoLeader,
    Raft,
    RaftError,
    StorageError,
    WrongDirectory,
)
from support.harness import free_addrs, nodes_at, nodes_in_one_loop, one_node, quick_config, wait_settled
from support.polling import TIMEOUT
from support.state_machines.stores import Journal, KeyValue


def build(tmp_path: Path, **changes: Any) -> Raft[Any]:
    given: dict[str, Any] = {"node_id": 1, "raft_addr": free_addrs(1)[0], "store": KeyValue(), "peers": None, **changes}
    config = given.pop("config", None) or quick_config(tmp_path, **given.pop("settings", {}))
    return Raft.build(given["node_id"], given["raft_addr"], given["store"], config, given["peers"])


# ---- addresses -------------------------------------------------------------------------------------------------------------------------


async def test_an_address_in_use_is_named_and_the_others_keep_their_leader(tmp_path: Path) -> None:
    """The node that cannot listen does not campaign either."""
    addrs = dict(enumerate(free_addrs(3), 1))
    async with nodes_at(tmp_path, addrs, lambda _: Journal()) as rafts:
        await wait_settled(rafts)
    host, _, port = addrs[3].rpartition(":")
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        taken.bind((host, int(port)))
        taken.listen()
        one, two, three = (Raft.build(i, addr, Journal(), quick_config(tmp_path), addrs) for i, addr in addrs.items())
        async with one, two:
            await one.propose(b"a", timeout=TIMEOUT)
            term = one.status.term
            with pytest.raises(InvalidConfig) as caught:
                await three.run()
            assert caught.value.field in ("raft_addr", "listen_addr")
            assert addrs[3] in str(caught.value)
            assert "in use" in str(caught.value)
            with pytest.raises(RaftError):
                await three.propose(b"x")
            await two.propose(b"b", timeout=TIMEOUT)
            assert one.status.term == term
            # The same object may be started again once the port is free.
            taken.close()
            async with three:
                assert await three.propose(b"c", timeout=TIMEOUT) == b"2"


async def test_an_address_of_another_machine_is_an_invalid_config(tmp_path: Path) -> None:
    with pytest.raises(InvalidConfig) as caught:
        await build(tmp_path, raft_addr="192.0.2.1:60061").run()
    assert "192.0.2.1:60061" in str(caught.value)
    # Such an address may still be the one that others dial.
    raft = build(tmp_path, raft_addr="192.0.2.1:60061", settings={"listen_addr": free_addrs(1)[0]})
    async with raft:
        assert await raft.propose(b"a=1", timeout=TIMEOUT) == b""


async def test_an_id_that_is_used_twice_is_refused_by_name(tmp_path: Path) -> None:
    """A second node 3, at an address of its own, cannot speak for the first."""
    async with nodes_in_one_loop(tmp_path, 3, Journal) as rafts:
        await rafts[0].propose(b"a")
        for raft in rafts:
            await raft.wait_for(applied=rafts[0].status.applied_index)
        peers = {raft.node_id: raft.addr for raft in rafts}
        addr = free_addrs(1)[0]
        double = Raft.build(3, addr, Journal(), quick_config(tmp_path / "double"), {**peers, 3: addr})
        await double.run()
        with pytest.raises(RaftError) as caught:
            await asyncio.wait_for(double.wait(), TIMEOUT)
        assert isinstance(caught.value, (WrongDirectory, ClusterMismatch)), repr(caught.value)
        assert "node 3" in str(caught.value)
        assert await rafts[2].propose(b"b") == b"1"
        await double.close()


# ---- directories -----------------------------------------------------------------------------------------------------------------------


async def test_a_file_where_the_directory_should_be_is_named(tmp_path: Path) -> None:
    for path in (tmp_path / "logs", tmp_path / "other" / "node-1"):
        path.parent.mkdir(exist_ok=True)
        path.write_text("not a directory")
        log_dir = path if path.name == "logs" else path.parent
        with pytest.raises(StorageError) as caught:
            await build(log_dir).run()
        assert str(path) in str(caught.value)
        assert caught.value.path is not None and str(path) in caught.value.path
        assert path.read_text() == "not a directory"


async def test_the_directory_of_another_node_or_program_is_refused_and_left_alone(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        await raft.propose(b"a=1")
        addr = raft.addr
    shutil.copytree(tmp_path / "node-1", tmp_path / "node-2")
    with pytest.raises(WrongDirectory) as caught:
        await build(tmp_path, node_id=2).run()
    assert "node-2" in str(caught.value.path)
    assert "node 1" in str(caught.value)

    other = tmp_path / "elsewhere" / "node-1"
    other.mkdir(parents=True)
    (other / "photo.jpg").write_bytes(b"\xff\xd8")
    with pytest.raises(WrongDirectory) as foreign:
        await build(tmp_path / "elsewhere").run()
    assert str(other) in str(foreign.value)
    assert [path.name for path in other.iterdir()] == ["photo.jpg"]
    # Neither attempt damaged the directory that was copied.
    raft = build(tmp_path, raft_addr=addr)
    async with raft:
        assert await raft.read(lambda s: s.data, timeout=TIMEOUT) == {"a": "1"}


async def test_a_directory_of_another_cluster_is_refused_by_name(tmp_path: Path) -> None:
    """A directory is started with another `cluster_id`, and members of two clusters are given each
    other's addresses."""
    async with one_node(tmp_path, KeyValue(), cluster_id="blue") as raft:
        await raft.propose(b"a=1")
        addr = raft.addr
    with pytest.raises(RaftError) as caught:
        await build(tmp_path, raft_addr=addr, settings={"cluster_id": "green"}).run()
    assert isinstance(caught.value, WrongDirectory), repr(caught.value)
    assert "green" in str(caught.value) and "node-1" in str(caught.value)

    addrs = dict(enumerate(free_addrs(3), 1))
    ids = {1: "blue", 2: "blue", 3: "green"}
    rafts = [
        Raft.build(i, a, Journal(), quick_config(tmp_path / "three", cluster_id=ids[i]), addrs)
        for i, a in addrs.items()
    ]
    async with rafts[0], rafts[1], rafts[2]:
        assert await rafts[0].propose(b"a", timeout=TIMEOUT) == b"0"
        # Its event may have come before anybody could listen.
        while not (reasons := [peer.refused for peer in rafts[2].status.peers.values() if peer.refused]):
            await asyncio.sleep(0.01)
        assert "cluster_id" in reasons[0]
        with pytest.raises(NoLeader):
            await rafts[2].propose(b"x", timeout=0.5)
        assert await rafts[1].propose(b"b", timeout=TIMEOUT) == b"1"


# ---- joining, killed -------------------------------------------------------------------------------------------------------------------


async def test_initial_members_that_were_mistyped_are_told_with_the_way_out(tmp_path: Path) -> None:
    """The corrected list does not fit the directory, so the error says how to go on."""
    one, two, typo = free_addrs(3)
    raft = build(tmp_path, raft_addr=one, peers={1: one, 2: typo})
    await raft.run()
    await raft.close()
    corrected = build(tmp_path, raft_addr=one, peers={1: one, 2: two})
    with pytest.raises(WrongDirectory, match="different initial members") as caught:
        await corrected.run()
    assert caught.value.path is not None and "delete the directory" in str(caught.value)
    assert f"1={one}, 2={typo}" in str(caught.value)
    # The others may have founded that cluster meanwhile, so the node can also resume with its old
    # members.
    as_it_was = build(tmp_path, raft_addr=one)
    await as_it_was.run()
    assert as_it_was.status.voters == (1, 2)
    await as_it_was.close()
    shutil.rmtree(tmp_path / "node-1")
    async with corrected, build(tmp_path, node_id=2, raft_addr=two, peers={1: one, 2: two}) as second:
        await second.wait_for(leader=True, timeout=TIMEOUT)
