"""One node, and several in one loop: proposals, status, events, closing, cancelling."""

import asyncio
import contextlib
from pathlib import Path

import pytest

from raftify_ffi import (
    DirectoryInUse,
    InitialRole,
    LeadershipLost,
    MembershipError,
    NotLeader,
    Peer,
    PeerRefused,
    Peers,
    Raft,
    Removed,
    Role,
)
from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs, nodes_in_one_loop, one_node, quick_config, wait_settled
from support.polling import TIMEOUT
from support.state_machines.stores import AsyncKeyValue, KeyValue


async def test_what_a_restart_finds_is_what_was_acknowledged(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    for round_ in range(3):
        store = KeyValue()
        async with Raft.build(1, addr, store, quick_config(tmp_path)) as raft:
            assert await raft.read(lambda s: dict(s.data)) == {str(i): "x" for i in range(round_)}
            await raft.propose(f"{round_}=x".encode())
            if round_ == 1:
                info = await raft.snapshot()
                assert info.index > 0
                assert info.size == len(store.snapshot())
                assert await raft.snapshot() == info


async def test_three_nodes_in_one_loop_agree(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, AsyncKeyValue) as rafts:
        for number, raft in enumerate(rafts):
            assert await raft.propose(f"k{number}=v".encode()) == b""
            assert raft.store.data[f"k{number}"] == "v"
        for raft in rafts:
            assert await raft.read(lambda s: dict(s.data)) == {"k0": "v", "k1": "v", "k2": "v"}
            assert raft.status.voters == (1, 2, 3)
        leader = await wait_settled(rafts)
        assert leader.status.leader_id == leader.node_id


async def test_the_cluster_goes_on_without_its_leader(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(KeyValue)
    await cluster.propose(b"a=1")
    leader, rest = cluster.leader, cluster.followers
    await leader.stop()
    assert await rest[0].raft.propose(b"a=2", timeout=TIMEOUT) == b"1"
    assert await rest[1].raft.read(lambda s: s.data["a"], timeout=TIMEOUT) == "2"


@pytest.mark.parametrize("leads", [False, True], ids=["a follower", "the leader"])
async def test_who_leaves_is_told_that_it_has_left(raft_cluster: RaftClusters, leads: bool) -> None:
    cluster = await raft_cluster(KeyValue)
    leaving = (cluster.leader if leads else cluster.followers[0]).raft
    await leaving.leave(timeout=TIMEOUT)
    async for _ in leaving.events():
        if leaving.status.role is Role.REMOVED:
            break
    rest = [node.raft for node in cluster.nodes if node.raft is not leaving]
    await wait_settled(rest)
    await rest[0].propose(b"a=1", timeout=TIMEOUT)
    assert set(rest[0].status.voters) == {raft.node_id for raft in rest}


async def test_who_leaves_while_it_joins_has_left_in_the_end(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 1, KeyValue) as rafts:
        addr = free_addrs(1)[0]
        ticket = await Raft.request_id(addr, rafts[0].addr)
        async with Raft.build(ticket.reserved_id, addr, KeyValue(), quick_config(tmp_path)) as joiner:
            join = asyncio.create_task(joiner.join(ticket))
            await asyncio.sleep(0)
            await joiner.leave(timeout=TIMEOUT)
            # The node may have become a voter before it left.
            (outcome,) = await asyncio.gather(join, return_exceptions=True)
            assert outcome is None or (isinstance(outcome, Removed) and "leave() was called" in str(outcome))
            assert rafts[0].status.voters == (1,)
            assert rafts[0].status.learners == ()
            await rafts[0].propose(b"a=1", timeout=TIMEOUT)


async def test_leadership_moves_on_request(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(KeyValue)
    other = cluster.followers[0]
    while other.status.role is not Role.LEADER:
        # The transfer is given up if the successor's disk takes longer than an election.
        with contextlib.suppress(MembershipError, LeadershipLost, NotLeader):
            await cluster.transfer(other)
    await other.raft.propose(b"a=1")


async def test_wait_for_sees_what_is_applied(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, KeyValue) as rafts:
        await rafts[0].propose_many([b"a=1"] * 10)
        index = rafts[0].status.applied_index
        for raft in rafts:
            assert (await raft.wait_for(applied=index)).applied_index >= index
            assert raft.store.data == {"a": "1"}


async def test_two_nodes_never_share_a_directory(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()):
        second = Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path))
        with pytest.raises(DirectoryInUse) as caught:
            await second.run()
        assert "node-1" in str(caught.value.path)
    # The close has released the directory, so the same object may be started again.
    await second.run()
    await second.close()


async def test_an_initial_member_named_as_a_learner_begins_as_one(tmp_path: Path) -> None:
    addrs = free_addrs(3)
    peers = Peers({1: addrs[0], 2: addrs[1], 3: Peer(addrs[2], InitialRole.LEARNER)})

    def build(node_id: int, peers: Peers = peers) -> Raft[KeyValue]:
        return Raft.build(node_id, addrs[node_id - 1], KeyValue(), quick_config(tmp_path), peers)

    async with build(1) as one, build(2), build(3) as learner:
        await one.wait_for(leader=True)
        assert await learner.propose(b"a=1") == b""
        assert await learner.read(lambda store: store.data["a"]) == "1"
        assert (learner.status.voters, learner.status.learners) == ((1, 2), (3,))
        assert learner.status.role is Role.LEARNER
        await learner.members.promote(3)
        assert (learner.status.voters, learner.status.learners) == ((1, 2, 3), ())
    # A directory with data keeps its members, whatever the roles say now.
    async with build(1) as one, build(3):
        await one.wait_for(leader=True)
        assert one.status.voters == (1, 2, 3)


async def test_initial_members_have_to_agree_about_who_learns(tmp_path: Path) -> None:
    addrs = free_addrs(2)
    for role, refused in [(InitialRole.LEARNER, True), (InitialRole.LEADER, False), (InitialRole.VOTER, False)]:
        config = quick_config(tmp_path / role.name)
        peers = {1: addrs[0], 2: Peer(addrs[1], role)}
        async with Raft.build(1, addrs[0], KeyValue(), config, {1: addrs[0], 2: addrs[1]}) as one:
            events = one.events(timeout=TIMEOUT)
            async with Raft.build(2, addrs[1], KeyValue(), config, peers) as two:
                if not refused:
                    await two.wait_for(leader=True)
                    continue
                async for event in events:
                    if isinstance(event, PeerRefused):
                        assert "roles" in event.reason
                        break


async def test_leadership_is_told_when_it_is_lost(raft_cluster: RaftClusters) -> None:
    leader = (await raft_cluster(KeyValue)).leader.raft

    async def lead() -> None:
        async with leader.leadership() as term:
            assert term == leader.status.term
            await leader.step_down()
            await asyncio.Event().wait()

    with pytest.raises(LeadershipLost):
        await lead()
