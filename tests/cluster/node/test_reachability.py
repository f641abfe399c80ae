"""What a node reports about a member that becomes unreachable, and that returns."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import MemberReachable, MemberUnreachable, NoLeader, Raft
from support.harness import LoopCluster, free_addrs, quick_config
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli
from support.state_machines.stores import KeyValue


async def next_change(events, node_id: int) -> MemberReachable | MemberUnreachable:
    while True:
        event = await anext(events)
        if isinstance(event, (MemberReachable, MemberUnreachable)) and event.node_id == node_id:
            return event


async def test_the_leader_and_a_follower_report_each_outage_of_a_member(tmp_path: Path) -> None:
    async with LoopCluster(KeyValue, tmp_path) as cluster:
        away, follower = cluster.followers
        addr = cluster.addrs[away.id]
        streams = [node.raft.events(timeout=TIMEOUT) for node in (cluster.leader, follower)]
        for stop in (away.kill, away.stop):
            await stop()
            for events in streams:
                event = await next_change(events, away.id)
                assert isinstance(event, MemberUnreachable)
                assert event.addr == addr and event.reason
            await away.start()
            for events in streams:
                assert await next_change(events, away.id) == MemberReachable(away.id, addr)


async def test_both_sides_of_a_partition_report_it(tmp_path: Path) -> None:
    async with LoopCluster(KeyValue, tmp_path) as cluster:
        leader = cluster.leader
        away, follower = cluster.followers
        views = [(leader.raft.events(timeout=TIMEOUT), away.id), (away.raft.events(timeout=TIMEOUT), leader.id)]
        with cluster.partition([away], [leader, follower]):
            for view in views:
                assert isinstance(await next_change(*view), MemberUnreachable)
        for view in views:
            assert isinstance(await next_change(*view), MemberReachable)


async def test_a_name_that_does_not_resolve_is_not_reported_as_a_stopped_node(tmp_path: Path) -> None:
    own, running, stopped = free_addrs(3)
    # The label is too long for DNS, so no query leaves the machine.
    peers = {1: own, 2: f"{'x' * 64}.invalid:7002", 3: stopped}
    async with (
        Raft.build(1, own, KeyValue(), quick_config(tmp_path), peers) as raft,
        Raft.build(2, peers[2], KeyValue(), quick_config(tmp_path, listen_addr=running), peers),
    ):
        await until(lambda: "lookup" in (raft.status.peers[2].connection_error or ""))
        assert raft.status.peers[3].connection_error is None

        # Node 2 has answered, because it can dial node 1.
        with pytest.raises(NoLeader, match=f"waiting for .*node 3 at {stopped}, .*cannot connect to node 2 .*lookup"):
            await raft.wait_for(leader=True, timeout=0.01)

        words = "status", f"{own},{running}", "-o", "table"
        status = await asyncio.to_thread(raftify_cli, tmp_path, *words)
        assert "node 2 is running, but node 1 cannot connect to it" in status.stdout

        # Given one address, the command cannot resolve the name either.
        status = await asyncio.to_thread(raftify_cli, tmp_path, "status", own, "-o", "table")
        assert "node 1 cannot connect to node 2" in status.stdout
