"""The events for a member that becomes unreachable, and that returns."""

from __future__ import annotations

from pathlib import Path

from harness import LoopCluster
from polling import TIMEOUT
from stores import KeyValue

from raftify_ffi import MemberReachable, MemberUnreachable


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
