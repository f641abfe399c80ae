"""One configuration, one cluster: nodes that are started beside the data of others, without their
own data, or at other addresses."""

import asyncio
import logging
import shutil
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import NoLeader, Raft, RaftConfig, WrongDirectory
from support.harness import free_addrs, quick_config
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli
from support.state_machines.stores import KeyValue


async def start(
    stack: AsyncExitStack, log_dir: Path, peers: Mapping[int, str], *ids: int, **settings: Any
) -> list[Raft[KeyValue]]:
    """Starts these of the initial members."""
    rafts = [Raft.build(i, peers[i], KeyValue(), quick_config(log_dir, **settings), dict(peers)) for i in ids]
    for raft in rafts:
        await stack.enter_async_context(raft)
    return rafts


async def trouble(raft: Raft[Any], part: str) -> str:
    """Waits for an error with this part in a node's status. An earlier error may be based on less information."""
    return await until(lambda: raft.status.error or "", lambda error: part in error)


async def levels_logged(caplog: pytest.LogCaptureFixture, raft: Raft[Any], text: str) -> list[int]:
    """Waits until a node has logged a text. Its status may show the text earlier."""
    return await until(
        lambda: [one.levelno for one in caplog.records if text in one.getMessage() and one.node_id == raft.node_id]
    )


async def test_nodes_whose_peers_have_a_cluster_already_found_no_other_and_say_how_to_join_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "raftify")
    peers = dict(enumerate(free_addrs(3), start=1))
    async with Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path)) as alone:
        await alone.propose(b"a=1")
    async with AsyncExitStack() as stack:
        (first,) = await start(stack, tmp_path, {1: peers[1]}, 1)
        others = await start(stack, tmp_path, peers, 2, 3)
        await first.wait_for(leader=True, timeout=TIMEOUT)
        for raft in others:
            remedy = f"raftify_cli member add {peers[1]} {raft.node_id} {raft.addr}"
            await trouble(raft, remedy)
            with pytest.raises(NoLeader, match="a cluster already exists") as told:
                await raft.propose(b"a=2", timeout=0.5)
            assert remedy in str(told.value)
            judged = await asyncio.to_thread(raftify_cli, tmp_path, "health", raft.addr)
            assert (judged.returncode, remedy in judged.stderr) == (5, True), judged.stderr
            assert await levels_logged(caplog, raft, remedy) == [logging.WARNING]
            await first.members.add(raft.node_id, raft.addr, timeout=TIMEOUT)
            assert await raft.propose(b"a=1", timeout=TIMEOUT) == b"1"
            assert raft.status.error is None
        assert first.status.voters == (1, 2, 3)


async def stopped_cluster(tmp_path: Path) -> dict[int, str]:
    """Makes a cluster of three with data, and stops it."""
    peers = dict(enumerate(free_addrs(3), start=1))
    async with AsyncExitStack() as stack:
        rafts = await start(stack, tmp_path, peers, 1, 2, 3)
        for raft in rafts:
            assert await raft.propose(b"a=1", timeout=TIMEOUT) is not None
    return peers


async def test_two_that_lost_their_directories_found_nothing_before_the_third_one_has_spoken(tmp_path: Path) -> None:
    peers = await stopped_cluster(tmp_path)
    lost = {i: tmp_path / f"node-{i}" for i in [2, 3]}
    for i, directory in lost.items():
        directory.rename(tmp_path / f"lost-{i}")
    async with AsyncExitStack() as stack:
        new = await start(stack, tmp_path, peers, *lost)
        reason = f"waiting for node 1 at {peers[1]}, because a new cluster starts only when"
        await times_out(lambda timeout: new[0].propose(b"a=2", timeout=timeout), NoLeader, reason, first=2.0)
        (kept,) = await start(stack, tmp_path, peers, 1)
        for raft in new:
            with pytest.raises(WrongDirectory, match="its data was wiped or moved"):
                await raft.wait(timeout=TIMEOUT)
        for i, directory in lost.items():
            shutil.rmtree(directory)
            (tmp_path / f"lost-{i}").rename(directory)
        await start(stack, tmp_path, peers, *lost)
        assert await kept.read(lambda store: store.data, timeout=TIMEOUT) == {"a": "1"}


@pytest.mark.parametrize("log_engine", ["segment", "lmdb"])
async def test_initial_voters_name_a_missing_one_and_start_without_it_once_it_is_unlisted(
    tmp_path: Path, log_engine: str
) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))
    async with AsyncExitStack() as stack:
        first, _ = await start(stack, tmp_path, peers, 1, 2, log_engine=log_engine)
        await until(lambda: first.status.awaited_voters == (3,))
        assert f"waiting for node 3 at {peers[3]}, because" in await trouble(first, "remove them from peers")
        code, text = await first.readyz(timeout=0.1)
        assert code == 503 and text.startswith("node 1 is waiting for node 3;")

    present = {1: peers[1], 2: peers[2]}
    for previous in (b"", b"1"):
        async with AsyncExitStack() as stack:
            first, _ = await start(stack, tmp_path, present, 1, 2, log_engine=log_engine)
            assert await first.propose(b"a=1", timeout=TIMEOUT) == previous
            assert first.status.voters == (1, 2)


async def test_the_last_initial_voter_can_join_with_a_ticket(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))
    async with AsyncExitStack() as stack:
        await start(stack, tmp_path, peers, 1, 2)
        joined = await Raft.join_cluster(
            peers[3], KeyValue(), quick_config(tmp_path), seeds=[peers[1]], timeout=TIMEOUT
        )
        stack.push_async_callback(joined.close)
        assert (joined.node_id, await joined.propose(b"a=1", timeout=TIMEOUT)) == (3, b"")


@pytest.mark.deep
async def test_members_of_a_new_cluster_and_one_that_has_the_old_data_both_say_so(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "raftify")
    peers = await stopped_cluster(tmp_path)
    for node_id in [2, 3]:
        shutil.rmtree(tmp_path / f"node-{node_id}")
    async with AsyncExitStack() as stack:
        # Node 1 runs without its volume for a while.
        (empty,) = await start(stack, tmp_path / "empty", peers, 1)
        new = await start(stack, tmp_path, peers, 2, 3)
        for raft in (empty, *new):
            await raft.propose(b"b=1", timeout=TIMEOUT)
        await empty.close()
        (kept,) = await start(stack, tmp_path, peers, 1)
        for raft in [kept, *new]:
            said = await trouble(raft, "there are two clusters")
            for part in ["node 1", "keep the one that has your data"]:
                assert part in said, said
            assert await levels_logged(caplog, raft, said) == [logging.WARNING], caplog.text
        with pytest.raises(NoLeader, match="there are two clusters"):
            await kept.propose(b"a=2", timeout=0.5)
        told = [record.getMessage() for record in caplog.records if "cluster" in record.getMessage()]
        assert len(told) == len(set(told)), "each is told once"


async def test_a_cluster_whose_nodes_all_come_up_at_new_addresses_serves(tmp_path: Path) -> None:
    await stopped_cluster(tmp_path)
    moved = dict(enumerate(free_addrs(3), start=1))
    async with AsyncExitStack() as stack:
        rafts = await start(stack, tmp_path, moved, 1, 2, 3)
        for raft in rafts:
            assert await raft.read(lambda store: store.data, timeout=TIMEOUT) == {"a": "1"}
        async for _ in rafts[0].events(timeout=TIMEOUT):
            if {i: peer.addr for i, peer in rafts[0].status.peers.items()} == {2: moved[2], 3: moved[3]}:
                break


async def test_a_lone_voter_with_data_does_not_wait_for_an_election(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path)) as raft:
        await raft.propose(b"a=1", timeout=TIMEOUT)
    hours = quick_config(tmp_path, raft_config=RaftConfig(election_tick=1_000_000))
    async with Raft.build(1, addr, KeyValue(), hours) as raft:
        assert await raft.propose(b"a=2", timeout=TIMEOUT) == b"1"
