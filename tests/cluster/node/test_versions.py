"""Versions of a store of bytes (S22, versions): a deploy changes nothing until somebody says so, and every
node applies a command in the same version, at each replay too."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import (
    FormatTooNew,
    HeldBack,
    MembershipError,
    Raft,
    RaftServiceClient,
    VersionChanged,
)
from support.faults.rolling_deploys import load, result_of, switched, three
from support.harness import free_addrs, one_node, quick_config
from support.node.versions import After, Before
from support.polling import TIMEOUT, until


async def test_a_rolling_deploy_under_load_applies_each_command_in_one_version_on_all_nodes(tmp_path: Path) -> None:
    """Forwards, back and forwards again, with snapshots on some members."""
    async with three(tmp_path, Before, trailing_entries=0, snapshot_entries=60) as nodes:
        await nodes.rafts[1].propose(b"first")
        async with load(nodes, lambda raft, number: raft.propose(str(number).encode())) as done:
            await nodes.deploy(After)
            await nodes.deploy(Before)
            with pytest.raises(MembershipError, match="do not support version 2"):
                await nodes.rafts[1].set_version(2)
            await nodes.deploy(After)
            await nodes.rafts[1].snapshot()
            assert await result_of(nodes.rafts[2], b"last of version 1") == b"1"
            await switched(nodes.rafts[2])
            assert [await result_of(raft, b"new") for raft in nodes.rafts.values()] == [b"2"] * 3
            await nodes.rafts[3].snapshot()
            await nodes.deploy(After)
        states = [await raft.read(lambda store: list(store.lines)) for raft in nodes.rafts.values()]
        assert states[0] == states[1] == states[2]
        names, versions = zip(*states[0], strict=True)
        assert list(versions) == sorted(versions), "a version holds from its entry on"
        sent_once = [name for name in names if name not in ("last of version 1", "new")]
        assert len(set(sent_once)) == len(sent_once)
        assert {str(number) for number in done} <= set(names)


async def test_a_member_that_is_too_old_stores_and_votes_and_takes_no_calls(tmp_path: Path) -> None:
    async with three(tmp_path, After) as nodes:
        # A new cluster begins with the newest version.
        assert await nodes.rafts[1].propose(b"x") == b"2"
        old = await nodes.start(1, Before)
        events = old.events(timeout=TIMEOUT)
        await until(lambda: (old.status.error or "").startswith("version 2 of the state machine is active"))
        for call in (old.propose(b"x"), old.read(len)):
            with pytest.raises(
                FormatTooNew, match=r"cannot serve requests.*supports version 1; run the new application"
            ) as caught:
                await call
            assert caught.value.committed is False
        del events
        # Its vote and its disk still count: with it two of three are a majority.
        await nodes.rafts[3].close()
        await until(lambda: nodes.rafts[2].status.is_leader)  # node 1 applies nothing, so the cluster cannot settle
        assert await nodes.rafts[2].propose(b"y", timeout=TIMEOUT) == b"2"
        # A client that asks it is sent on.
        async with RaftServiceClient.connect(nodes.peers[1], nodes.peers[2]) as client:
            assert await client.propose(b"z", timeout=TIMEOUT) == b"2"
        again = await nodes.start(1, After)
        assert [name for name, _ in await again.read(lambda store: store.lines)] == ["x", "y", "z"]


async def test_everybody_is_told_of_a_version_and_whoever_holds_it_up_is_named(tmp_path: Path) -> None:
    async with one_node(tmp_path, Before()) as raft:
        assert raft.status.versions is None and "versions" not in raft.status.to_dict()
        await raft.propose(b"x")
        addr = raft.addr
    async with Raft.build(1, addr, After(), quick_config(tmp_path)) as raft:
        events = raft.events(timeout=TIMEOUT)
        await raft.wait_for(leader=True)
        await raft.set_version(2)
        async for event in events:
            if isinstance(event, VersionChanged):
                break
        versions = raft.status.versions
        assert versions is not None and (versions.in_force, versions.known) == (2, {1: (1, 2)})
        assert versions.since_index == event.index
    async with Raft.build(1, addr, Before(), quick_config(tmp_path)) as raft:
        assert "run the new application on this node" in (raft.status.error or "")
    assert HeldBack(2, "x").version == 2


async def test_a_version_comes_into_force_by_itself_where_the_store_says_so(tmp_path: Path) -> None:
    class Auto(After):
        activates_versions = True

    addr = free_addrs(1)[0]
    async with Raft.build(1, addr, Before(), quick_config(tmp_path)) as raft:
        assert await raft.propose(b"x") == b"1"
    async with Raft.build(1, addr, Auto(), quick_config(tmp_path)) as raft:
        while await raft.propose(b"x") != b"2":
            await asyncio.sleep(0.02)
