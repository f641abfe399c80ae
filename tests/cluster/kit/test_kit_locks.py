"""Locks and the like, with real nodes (docs/kit/locks.md)."""

import asyncio
import threading
import time
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, NoLeader, kit
from raftify_ffi._ffi.event_queue import Answer
from raftify_ffi._model.watch import Watch
from raftify_ffi.kit import LeaseLost, SharedState
from raftify_ffi.testing import RaftClusters
from support.harness import LoopCluster
from support.plugins.leader_failures import Failure, silent_in_gate
from support.polling import TIMEOUT, until


async def waiting(cluster: LoopCluster[Any], number: int) -> None:
    """Waits until so many wait for something."""
    await until(lambda: cluster.read(lambda state: len(state.leases.waiting.items) >= number))


async def test_one_has_the_lock_at_a_time_in_the_order_in_which_they_came(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()) as shared, kit.on(cluster[1].raft) as member:
        inside: list[int] = []
        order: list[int] = []
        tokens: list[int] = []
        lock = shared.lock("report")

        async def work(number: int) -> None:
            async with member.lock("report") if number % 2 else lock as token:
                inside.append(number)
                await asyncio.sleep(0.01)
                assert inside == [number]
                order.append(inside.pop())
                tokens.append(token)

        async with lock as first:
            tasks = []
            for number in range(8):
                tasks.append(asyncio.create_task(work(number)))
                await waiting(cluster, number + 1)
            with pytest.raises(kit.NotAcquired, match="lock/report is not available"):
                async with shared.lock("report", timeout=0):
                    pass
            with pytest.raises(InvalidArgument, match="is already held by this caller"):
                async with lock:
                    pass
        await asyncio.gather(*tasks)
        assert order == list(range(8))
        assert [first, *tokens] == sorted({first, *tokens})
        assert await lock.holders() == []


@pytest.mark.hangs_after(600)
@pytest.mark.deep
async def test_a_thousand_wait_for_one_lock_and_only_the_next_one_is_told_of_its_turn(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each of them has the lock for no time at all."""
    number = 1000
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(cluster.addrs[1]) as shared:
        order: list[int] = []
        #: The answers to those who watch for their own turn, and to those who are far from it.
        answers: dict[str, list[Any]] = {}
        far = 0

        def taken(watch: Watch[Any], answer: Answer) -> Any:
            nonlocal far
            value = take(watch, answer)
            asked = watch._question.write()
            if b"token" in asked:
                answers.setdefault(asked.hex(), []).append(value)
            else:
                far += 1
            return value

        take = Watch._take
        monkeypatch.setattr(Watch, "_take", taken)
        lock = shared.lock("report", ttl=60)

        async def work(one: int) -> None:
            async with lock:
                order.append(one)

        async with lock:
            tasks = [asyncio.create_task(work(one)) for one in range(number)]
            await waiting(cluster, number)
        await asyncio.gather(*tasks)
        assert order == list(range(number))
        # At most the present state, and then the turn.
        assert len(answers) <= number
        assert all(told[-1] and not any(told[:-1]) and len(told) <= 2 for told in answers.values())
        assert far <= number * number.bit_length()


@silent_in_gate
async def test_locks_survive_the_death_of_the_leader(raft_cluster: RaftClusters, failure: Failure) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()) as shared:
        locks = [shared.lock(str(number), ttl=30) for number in range(20)]
        tokens = await asyncio.gather(*(lock.__aenter__() for lock in locks))
        await failure.fail(cluster.leader)
        await cluster.wait_for_leader()
        assert [(await lock.holders())[0].token for lock in locks] == tokens
        await asyncio.gather(*(lock.__aexit__(None, None, None) for lock in locks))
        assert await cluster.read(lambda state: state.leases.claims) == {}


@pytest.mark.usefixtures("late_grants")
async def test_in_an_outage_the_holder_is_told_in_time_and_nobody_gets_the_lock_early(
    raft_cluster: RaftClusters,
) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    ends: list[float] = []
    async with kit.connect(*cluster.addrs.values()) as shared, kit.connect(*cluster.addrs.values()) as other:

        async def hold() -> None:
            async with shared.lock("report", ttl=1.5):
                has.set()
                try:
                    await asyncio.sleep(TIMEOUT)
                finally:
                    ends.append(time.monotonic())

        async def follow() -> float:
            async with other.lock("report", ttl=TIMEOUT):
                return time.monotonic()

        has = asyncio.Event()
        holder = asyncio.create_task(hold())
        await has.wait()
        follower = asyncio.create_task(follow())
        # A stall of the machine may end the lease before the partition does.
        await until(lambda: holder.done() or cluster.read(lambda state: len(state.leases.waiting.items)))
        with cluster.partition([1], [2], [3]), pytest.raises(LeaseLost, match="lock/report may be lost"):
            await holder
        assert await follower > ends[0]


async def test_a_short_outage_interrupts_nobody(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()) as shared, shared.lock("report", ttl=30) as token:
        with cluster.partition([1], [2], [3]), pytest.raises(NoLeader):
            await cluster.wait_for_leader(timeout=1.0)
        assert (await shared.lock("report").holders())[0].token == token


@pytest.mark.usefixtures("late_grants")
async def test_threads_take_turns_and_see_whether_they_have_lost_it(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    inside: list[int] = []
    tokens: list[int] = []

    def work(number: int) -> None:
        with lock as held:
            inside.append(number)
            time.sleep(0.01)
            assert inside == [number] and not held.lost
            inside.pop()
            tokens.append(held.token)

    def lose() -> None:
        with shared.lock("other", ttl=1.0) as held:
            has.set()
            while not held.lost:
                time.sleep(0.01)

    shared = kit.connect_blocking(*cluster.addrs.values())
    lock = shared.lock("report")
    await asyncio.gather(*(asyncio.to_thread(work, number) for number in range(4)))
    assert tokens == sorted(set(tokens))
    has = threading.Event()
    loser = asyncio.create_task(asyncio.to_thread(lose))
    await asyncio.to_thread(has.wait)
    with cluster.partition([1], [2], [3]), pytest.raises(LeaseLost):
        await loser
    await asyncio.to_thread(shared.close)


async def test_the_elected_leader_is_known_and_its_work_restarts_in_the_next_term(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()) as shared:
        terms: list[int] = []
        election = shared.election("mailer", "ann", ttl=1.0)

        async def send_mails(term: int) -> str:
            terms.append(term)
            if not was_cut_off:
                working.add(term)
                try:
                    await asyncio.Event().wait()
                finally:
                    working.remove(term)
            return "sent"

        working, was_cut_off = set[int](), False
        seen = shared.election("mailer").watch()
        assert await anext(seen) is None
        work = asyncio.create_task(election.run(send_mails))
        # A stall of the machine may end a term too, and then the next one begins.
        await until(lambda: working)
        await until(lambda: anext(seen), lambda name: name == "ann")
        await until(election.leader, lambda name: name == "ann")
        with cluster.partition([1], [2], [3]):
            await until(lambda: not working)
            was_cut_off, before = True, len(terms)
        assert await work == "sent"
        assert len(terms) == before + 1 and terms == sorted(terms)

        async def lose_a_lock(term: int) -> None:
            raise LeaseLost("the lock of the mails", lease="lock/mails")

        with pytest.raises(LeaseLost, match="the lock of the mails"):
            await election.run(lose_a_lock)
