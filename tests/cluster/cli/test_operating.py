"""What an operator is promised: the log in an outage, the status, the replacement of a machine,
probes, and the commands of the operations guides."""

import asyncio
import logging
from pathlib import Path

import pytest

from raftify_ffi import MembershipError, Raft
from raftify_ffi.cli._status import look
from raftify_ffi.cli._watch import look_later
from support.harness import free_addrs, nodes_in_one_loop, quick_config, wait_settled
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue


async def test_initial_members_that_were_given_different_addresses_show_both_lists(tmp_path: Path) -> None:
    one, two = free_addrs(2)
    other = two.replace("127.0.0.1", "localhost")
    async with (
        Raft.build(1, one, KeyValue(), quick_config(tmp_path), {1: one, 2: other}) as first,
        Raft.build(2, two, KeyValue(), quick_config(tmp_path), {1: one, 2: two}),
    ):
        while not (refused := first.status.peers[2].refused):
            await asyncio.sleep(0.05)
        assert (
            f"Node 1 was given 1 at {one}, 2 at {other}" in refused
            or f"Node 2 was given 1 at {one}, 2 at {two}" in refused
        )


async def test_who_watches_a_cluster_sees_its_members_and_none_that_was_removed(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, KeyValue) as (one, two, three):
        # Only one address was given. The others are asked also when that one is silent.
        first = await look([one.addr], 30.0)
        await one.members.remove(3)
        await two.read()  # it has applied the removal, too
        await three.close()
        after = await look_later([one.addr], first, 30.0, 0)
        assert {two.addr, three.addr} <= after.answers.keys()
        last = await look_later([one.addr], after, 30.0, 0)
        assert last.answers.keys() == {one.addr, two.addr} and last.judge()[0]


@pytest.mark.parametrize("same_address", [False, True], ids=["elsewhere", "at the same address"])
async def test_a_node_joins_in_the_place_of_a_lost_one(tmp_path: Path, same_address: bool) -> None:
    async with nodes_in_one_loop(tmp_path / "old", 3, KeyValue) as rafts:
        await rafts[0].propose(b"a=1")
        leader = await wait_settled(rafts)
        lost = next(raft for raft in rafts if raft is not leader)
        await lost.close()
        seeds = [raft.addr for raft in rafts if raft is not lost]
        addr = lost.addr if same_address else free_addrs(1)[0]
        config = quick_config(tmp_path / "new")
        with pytest.raises(MembershipError, match=r"replace=9: no member has this id; the members are \[1, 2, 3\]"):
            await Raft.join_cluster(free_addrs(1)[0], KeyValue(), config, seeds=seeds, replace=9)
        for _ in range(2):  # the same call again makes the same member
            joined = await Raft.join_cluster(
                addr, KeyValue(), config, seeds=seeds, replace=lost.node_id, timeout=TIMEOUT
            )
            assert await joined.read(lambda store: store.data) == {"a": "1"}
            voters = {*(raft.node_id for raft in rafts if raft is not lost), joined.node_id}
            assert set(joined.status.voters) == voters and len(voters) == 3
            await joined.close()


async def test_a_node_that_joins_beside_a_lost_one_says_so(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with nodes_in_one_loop(tmp_path / "old", 3, KeyValue) as rafts:
        leader = await wait_settled(rafts)
        lost = next(raft for raft in rafts if raft is not leader)
        await lost.close()
        await until(lambda: not leader.status.peers[lost.node_id].connected)
        caplog.set_level(logging.WARNING, "raftify")
        joined = await Raft.join_cluster(
            free_addrs(1)[0], KeyValue(), quick_config(tmp_path / "new"), seeds=[leader.addr], timeout=TIMEOUT
        )
        await joined.close()
        assert f"join_cluster(replace={lost.node_id})" in caplog.text


async def test_the_probes_tell_a_node_that_runs_from_one_that_serves(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(2), start=1))
    async with Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path), peers) as raft:
        assert raft.healthz() == (200, "ok")
        status, text = await raft.readyz(timeout=0.2)
        assert status == 503 and "node 1" in text
        async with Raft.build(2, peers[2], KeyValue(), quick_config(tmp_path), peers):
            assert await raft.readyz(timeout=TIMEOUT) == (200, "ok")
    assert raft.healthz() == (503, "stopped")
    assert (await raft.readyz())[0] == 503
