"""Every call ends, with an error that says what is known: no leader, no majority, a stopped leader,
a removed or closed node, a full queue, a command that is too large."""

import asyncio
import itertools
from pathlib import Path

import pytest

from raftify_ffi import (
    LeadershipLost,
    NoLeader,
    RaftError,
    RaftServiceClient,
    RaftTimeout,
    Removed,
)
from support.faults.calls import SHORT
from support.faults.driven_nodes import Cluster, Member, cluster_of
from support.plugins.deadlines import growing_timeouts


async def taken_by_one_alone(cluster: Cluster) -> tuple[Member, list[asyncio.Task[int]]]:
    """Returns a paused leader that has proposals in its log which no other node has seen, because
    the others are dead.

    A leader that hears from no other node steps down after an election timeout, and holds later
    proposals until there is a leader. If the machine stood still for so long, the proposals may be
    of that kind. Then this is tried again.
    """
    for attempt in itertools.count():
        leader = await cluster.leader()
        rest = [member for member in cluster.members if member is not leader]
        await cluster.write_through(leader, f"before/{attempt}")
        last_index = (await leader.call("status"))["last_index"]
        for member in rest:
            member.pause()
        taken = [
            asyncio.create_task(cluster.write(leader, f"lost/{attempt}/{number}", timeout=60)) for number in range(5)
        ]
        while True:
            status = await leader.call("status")
            if status["last_index"] >= last_index + len(taken):
                leader.pause()
                await asyncio.gather(*(member.kill() for member in rest))
                return leader, taken
            if status["role"] != "leader":
                break
        for member in rest:
            member.resume()
        await asyncio.gather(*taken, return_exceptions=True)
    raise AssertionError


@pytest.mark.deep
async def test_in_a_minority_what_was_sent_is_unknown_and_what_comes_later_is_not_done(tmp_path: Path) -> None:
    async with cluster_of(tmp_path) as cluster:
        leader, sent = await taken_by_one_alone(cluster)
        rest = [member for member in cluster.members if member is not leader]
        leader.resume()
        for error in await asyncio.gather(*sent, return_exceptions=True):
            # The command is only in this node's log, and the node has stepped down.
            assert isinstance(error, (LeadershipLost, RaftTimeout)), error
            assert error.committed is not True
        late = await asyncio.gather(
            *(cluster.write(leader, f"late/{number}", timeout=SHORT) for number in range(5)), return_exceptions=True
        )
        for error in late:
            assert isinstance(error, NoLeader) and error.committed is False and error.retryable, error
        await asyncio.gather(*(member.start() for member in rest))
        await cluster.write(leader, "after", timeout=30)
        journal = await cluster.same_state()
        assert not any(value.startswith("late/") for value in journal)


async def test_proposals_of_a_leader_that_is_overwritten_end_as_not_done(tmp_path: Path) -> None:
    """A leader takes some proposals alone. The others never saw them and elect one of themselves,
    so the proposals are certainly not done once that is known."""
    async with cluster_of(tmp_path) as cluster:
        leader, lost = await taken_by_one_alone(cluster)
        rest = [member for member in cluster.members if member is not leader]
        await asyncio.gather(*(member.start() for member in rest))
        for number in range(10):
            await cluster.write_through(rest[number % 2], f"kept/{number}")
        leader.resume()
        outcomes = await asyncio.gather(*lost, return_exceptions=True)
        for error in outcomes:
            assert isinstance(error, RaftError) and error.committed is not True, error
        await cluster.same_state()


async def test_a_stopped_leader_keeps_no_call_waiting(tmp_path: Path) -> None:
    async with cluster_of(tmp_path) as cluster:
        for round_ in range(3):
            leader = await cluster.leader()
            rest = [member for member in cluster.members if member is not leader]
            under_way = [
                asyncio.create_task(cluster.write(member, f"{round_}/{member.node_id}/{number}", timeout=15))
                for number in range(50)
                for member in rest
            ]
            await cluster.acknowledged(10)
            leader.pause()
            async with RaftServiceClient.connect(leader.addr, *(member.addr for member in rest)) as client:
                outside = asyncio.create_task(client.propose(f"outside/{round_}".encode(), timeout=5))
                cluster.history.take(["sent", f"outside/{round_}", 0.0])
                outcomes = await asyncio.gather(*under_way, return_exceptions=True)
                assert all(isinstance(outcome, (int, RaftError)) for outcome in outcomes)
                # Another node serves while this one is still stopped.
                await cluster.write_through(rest[0], f"{round_}/again")
                await asyncio.gather(outside, return_exceptions=True)
            leader.resume()
        await cluster.same_state()


async def test_a_node_that_leaves_while_it_was_away_is_told_on_its_return(tmp_path: Path) -> None:
    async with cluster_of(tmp_path) as cluster:
        leader = await cluster.leader()
        away, other = [member for member in cluster.members if member is not leader]
        await away.kill()
        await other.call("remove", member=away.node_id)
        await away.start(settle=False)
        with pytest.raises(RaftError) as caught:
            await away.call("propose", data="x", timeout=10)
        assert isinstance(caught.value, Removed), repr(caught.value)
        assert caught.value.committed is False
        # The removed node disturbs no other.
        term = (await other.call("status"))["term"]
        await cluster.write(other, "a")
        assert (await other.call("status"))["term"] == term


async def test_a_proposal_waits_for_the_next_leader_when_the_leaders_process_was_replaced(tmp_path: Path) -> None:
    """The new process does not lead, and it certainly did not take the proposals for the old one.
    So their outcome is not unknown, whatever was sent."""
    async with cluster_of(tmp_path) as cluster:
        leader = await cluster.leader()
        follower = next(member for member in cluster.members if member is not leader)
        await cluster.write(follower, "before")
        await leader.kill(settle=False)
        await leader.start(settle=False)
        # Unless the machine is very slow, no election can have ended yet. So the follower first
        # sends the proposal to the old leader.
        for number in range(5):
            await cluster.write(follower, f"after/{number}", timeout=30)
        await cluster.same_state()


async def test_a_slow_apply_stops_neither_elections_nor_the_others(tmp_path: Path) -> None:
    """Two stores stand still for longer than any election timeout here. The leader's store suspends; a
    follower's store blocks its whole event loop."""
    async with cluster_of(tmp_path) as cluster:
        leader = await cluster.leader()
        blocked, free = [member for member in cluster.members if member is not leader]
        # Only now is it known which node leads. The stores learn it by a restart.
        for member in (blocked, leader):
            member.store = {"kind": "Journal", "node_id": member.node_id}
            await member.kill()
            await member.start()
            await cluster.write_through(free, f"restarted/{member.node_id}")
        leader = await cluster.leader()
        if leader is free:
            await free.call("transfer_leader", to=blocked.node_id, timeout=30)
            leader = await cluster.leader()
        assert leader is not free
        blocked = next(member for member in cluster.members if member not in (leader, free))
        term = (await free.call("status"))["term"]
        go_on = tmp_path / "go-on"
        slow = [
            asyncio.create_task(cluster.write(free, f"sleep:{leader.node_id}:{go_on}:x", timeout=40)),
            asyncio.create_task(cluster.write(free, f"block:{blocked.node_id}:{go_on}:x", timeout=40)),
        ]
        await asyncio.gather(*slow)
        # The third node has applied both commands and serves. A majority has its entries, whatever
        # their state machines do.
        for number in range(5):
            await cluster.write(free, f"meanwhile/{number}", timeout=30)
        assert await free.call("length", timeout=30) >= 9
        # On the leader itself, the command is known to be committed, but is not applied yet.
        for timeout in growing_timeouts(2.0):
            with pytest.raises(RaftTimeout) as caught:
                await cluster.write(leader, f"there/{timeout}", timeout=timeout)
            if caught.value.committed is True:
                break
        assert caught.value.retryable is False
        await asyncio.sleep(8)
        go_on.touch()
        await cluster.same_state()
        for member in cluster.members:
            state = await member.call("status")
            assert (state["term"], state["leader_id"]) == (term, leader.node_id)
