"""`raft.call`: a command is applied once, although the node sends it again after a lost leader."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from raftify_ffi import InvalidConfig, NotLeader
from raftify_ffi._ffi.offline import inspect
from raftify_ffi.testing import RaftClusters
from support.faults.driven_nodes import Member, cluster_of
from support.harness import nodes_in_one_loop, one_node, wait_settled
from support.plugins.leader_failures import Failure
from support.state_machines.stores import Purses


@pytest.mark.deep
async def test_leaders_fail_under_load_and_each_call_of_the_others_counts_once(
    tmp_path: Path, log_engine: str, failure: Failure
) -> None:
    """Each caller has a purse of its own, so each answer says whether its calls counted once."""
    settings = {"snapshot_entries": 500, "trailing_entries": 50, "log_engine": log_engine}
    async with cluster_of(tmp_path, store={"kind": "Purses"}, **settings) as cluster:

        async def earn(member: Member) -> None:
            await member.call("earn", callers=40, run=member.run)

        async def more(count: int, members: list[Member]) -> None:
            async def earned() -> int:
                return sum(await asyncio.gather(*(member.call("earned") for member in members)))

            goal = await earned() + count
            while await earned() < goal:
                await asyncio.sleep(0.05)

        for member in cluster.members:
            await earn(member)
        for _ in range(4):
            await asyncio.wait_for(more(400, cluster.members), 60)
            leader = await cluster.leader()
            failure.fail_process(leader.process)
            if failure.is_silent:  # a restart would end any wait for it
                await asyncio.wait_for(more(400, [one for one in cluster.members if one is not leader]), 60)
            await leader.kill(settle=False)
            await leader.start()
            await earn(leader)
        await asyncio.wait_for(more(400, cluster.members), 60)
        ends = [await member.call("stop_earning") for member in cluster.members]
        assert [wrong for end in ends for wrong in end["wrong"]] == []
        for member in cluster.members:
            purses = await member.call("purses")
            for end in ends:
                assert {who: purses.get(who, 0) for who in end["earned"]} == end["earned"]


async def test_calls_stay_in_order_while_leaders_change(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Purses) as rafts:
        asked = rafts[0]
        await asked.call(Purses.note, "first")
        calls = []
        for turn in range(20):
            names = [f"{turn}.{number}" for number in range(100)]
            calls += [asyncio.create_task(asked.within(60).call(Purses.note, name)) for name in names]
            await asyncio.sleep(0.01)
            if turn % 5 == 2:
                with suppress(NotLeader):
                    await (await wait_settled(rafts)).step_down()
        places = await asyncio.gather(*calls)
        assert places == list(range(2, 2002))


async def test_a_cancelled_call_is_not_applied_behind_a_later_one(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Purses)
    asked = cluster[1].raft
    await asked.call(Purses.note, "first")
    # Without the others there is no majority, so the calls stay under way.
    for number in (2, 3):
        await cluster[number].stop()
    cancelled = [asyncio.create_task(asked.within(None).call(Purses.note, "cancelled")) for _ in range(50)]
    await asyncio.sleep(0.1)
    for task in cancelled:
        task.cancel()
    await asyncio.wait(cancelled)
    late = asyncio.create_task(asked.within(60).call(Purses.note, "late"))
    for number in (2, 3):
        await cluster[number].start()
    place = await late
    await asked.call(Purses.note, "last")
    order = await asked.read(lambda purses: purses.order)
    assert order[place - 1 :] == ["late", "last"]


async def test_a_command_without_a_session_is_sent_as_propose_does_it(tmp_path: Path) -> None:
    async with one_node(tmp_path, Purses()) as raft:
        once = raft.within(session=False)
        assert [await once.call(Purses.put, "ann"), await raft.call(Purses.put, "ann")] == [1, 2]
        assert await raft.within(30.0, session=False).call(Purses.all) == {"ann": 2}
        with pytest.raises(InvalidConfig, match="session"):
            raft.within(session=1)  # type: ignore[arg-type]
    commands = [entry for entry in inspect(tmp_path / "node-1")["entries"] if entry["kind"] == "command"]
    # The first one is the state with which the cluster begins.
    assert [entry["session"] is not None for entry in commands] == [False, False, True]
