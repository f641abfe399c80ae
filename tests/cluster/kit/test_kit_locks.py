"""Locks and the like, with real nodes (docs/kit/locks.md)."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import pytest
from leader_failures import Failure, silent_in_gate
from locations import PROGRAMS
from polling import until
from processes import Process
from programs.locked_writer import Ledger
from skips import need

from raftify_ffi import InvalidArgument, NoLeader, RaftServiceClient, RaftTimeout, connect_blocking, kit
from raftify_ffi._ffi.event_queue import Answer
from raftify_ffi._model.watch import Watch
from raftify_ffi.kit import LeaseLost, Leases, SharedState
from raftify_ffi.testing import Cluster, RaftClusters, free_ports

ENVIRONMENT = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), "PYTHONUNBUFFERED": "1"}
PATIENCE = 60.0
#: An address that no test connects to.
NOBODY = f"127.0.0.1:{free_ports(1)[0]}"


async def waiting(cluster: Cluster[Any], number: int) -> None:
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


async def test_a_wait_that_ends_early_leaves_no_claim(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.on(cluster[1].raft) as one, kit.on(cluster[1].raft) as other:
        async with one.lock("report"):
            with pytest.raises(RaftTimeout, match=r"lock/report.* 0.05 s"):
                async with other.lock("report", timeout=0.05):
                    pass
            waits = asyncio.create_task(other.lock("report").__aenter__())
            await waiting(cluster, 1)
            waits.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waits
        async with other.lock("report", timeout=PATIENCE):
            assert len(cluster[1].store.leases.claims) == 1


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
                    await asyncio.sleep(PATIENCE)
                finally:
                    ends.append(time.monotonic())

        async def follow() -> float:
            async with other.lock("report", ttl=PATIENCE):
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


async def test_a_lock_that_was_not_released_passes_on_after_its_time(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.on(cluster[1].raft) as shared:
        begun = time.monotonic()
        assert await cluster.at("leases").call(Leases.claim, "lock/report", "somebody who dies", 1.0)
        async with shared.lock("report"):
            assert time.monotonic() > begun + 1.0


async def test_a_holder_that_stood_still_changes_nothing_more(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(Ledger, nodes=3)
    addrs = ",".join(cluster.addrs.values())
    command = [sys.executable, str(PROGRAMS / "locked_writer.py"), addrs, "1"]
    with Process(command, tmp_path, ENVIRONMENT) as writer:
        first = int((await asyncio.to_thread(writer.wait_for_line, "locked", PATIENCE)).split()[1])
        writer.interrupt(signal.SIGSTOP)
        async with kit.on(cluster[1].raft, leases="locks") as shared, shared.lock("ledger") as token:
            assert token > first
            await cluster.call(Ledger.write, token)
            writer.interrupt(signal.SIGCONT)
            await asyncio.to_thread(writer.wait_for_line, "lost", PATIENCE)
            rows = await cluster.read(lambda ledger: list(ledger.rows))
        assert rows[-1] == token and set(rows[:-1]) <= {first}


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


async def test_a_forked_child_has_no_lock_of_its_parent(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)

    def parent() -> None:
        with kit.on(connect_blocking(cluster.addrs[1])) as shared, shared.lock("report") as held:
            child = os.fork()
            if child == 0:
                os._exit(_in_child(held, shared))
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
            assert not held.lost
            assert [holder.token for holder in shared.lock("report").holders()] == [held.token]

    await asyncio.to_thread(parent)


def _in_child(held: Any, shared: Any) -> int:
    """Returns the exit status: 0 if the child can do without its parent's lock."""
    try:
        with shared.lock("report", timeout=0):
            return 1
    except RaftTimeout:
        return 0 if held.lost else 2


@pytest.mark.skipif(sys.platform != "linux", reason="its clock is set with a C program")
async def test_a_clock_that_is_set_an_hour_ahead_and_back_takes_nobody_s_lock(tmp_path: Path) -> None:
    need("cc")
    shim, ahead, addr = tmp_path / "clock.so", tmp_path / "ahead", f"127.0.0.1:{free_ports(1)[0]}"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", shim, PROGRAMS / "clock.c", "-ldl"], check=True)
    ahead.write_bytes(bytes(8))
    command = [sys.executable, "-m", "raftify_ffi.cli", "serve", "--peers", f"1={addr}"]
    with Process(command, tmp_path, {**ENVIRONMENT, "LD_PRELOAD": str(shim), "AHEAD": str(ahead)}) as node:
        await asyncio.to_thread(node.wait_for_line, "serves at", PATIENCE)
        async with kit.connect(addr) as shared, kit.connect(addr) as other, shared.lock("report", ttl=5) as token:
            for seconds in (3600, -3600):
                with ahead.open("r+b") as file:
                    file.write(seconds.to_bytes(8, sys.byteorder, signed=True))
                if seconds > 0:
                    # The node goes by its new clock where dates are concerned, so this one is over.
                    date = datetime.now(timezone.utc) + timedelta(minutes=30)
                    await shared.timers.at("soon", date, queue="jobs")
                    await (await shared.queue("jobs").take(timeout=PATIENCE)).done()
                with pytest.raises(RaftTimeout):
                    async with other.lock("report", timeout=1.0):
                        pass
            assert (await shared.lock("report").holders())[0].token == token


async def test_an_interrupted_wait_leaves_no_claim(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    program = f"""
from raftify_ffi import kit

with kit.connect_blocking({cluster.addrs[1]!r}) as shared:
    try:
        with shared.lock("report"):
            print("has it")
    except KeyboardInterrupt:
        print("interrupted", flush=True)
        input()
"""
    async with kit.on(cluster[1].raft) as shared, shared.lock("report"):
        with Process([sys.executable, "-c", program], tmp_path, ENVIRONMENT) as other:
            await waiting(cluster, 1)
            other.interrupt(signal.SIGINT)
            await asyncio.to_thread(other.wait_for_line, "interrupted", PATIENCE)
            while await cluster.read(lambda state: len(state.leases.claims)) > 1:
                await asyncio.sleep(0.01)


async def test_threads_have_the_same_as_tasks(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)

    def use() -> None:
        with kit.connect_blocking(cluster.addrs[1]) as shared:
            prices = shared.rwlock("prices", timeout=0)
            with prices.read(), prices.read(), pytest.raises(RaftTimeout), prices.write():
                pass
            with (
                shared.semaphore("cards", 1) as held,
                pytest.raises(InvalidArgument, match="is already held by this caller"),
            ):
                assert [one.token for one in shared.semaphore("cards", 1).holders()] == [held.token]
                with shared.semaphore("cards", 1):
                    pass
            with shared.election("mailer", "ann") as held, shared.group("web", "a:1"):
                assert (shared.election("mailer").leader(), shared.group("web").members()) == ("ann", ["a:1"])
            assert (shared.election("mailer").leader(), shared.group("web").members()) == (None, [])
            barrier = shared.barrier("start", 2)
            with ThreadPoolExecutor(2) as threads:
                assert len({wait.result() for wait in [threads.submit(barrier.wait) for _ in range(2)]}) == 1

    await asyncio.to_thread(use)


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


async def test_readers_semaphores_groups_and_barriers(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(cluster.addrs[1]) as shared:
        prices = shared.rwlock("prices", timeout=PATIENCE)
        async with prices.read(), shared.rwlock("prices").read():
            with pytest.raises(RaftTimeout):
                async with shared.rwlock("prices", timeout=0).write():
                    pass
        async with prices.write():
            assert len(await prices.read().holders()) == 1
        async with shared.semaphore("cards", 2), shared.semaphore("cards", 2):
            with pytest.raises(RaftTimeout):
                async with shared.semaphore("cards", 2, timeout=0):
                    pass
        group = shared.group("web")
        seen = group.watch()
        assert await anext(seen) == []
        async with shared.group("web", "a:1"), shared.group("web", "b:1"):
            assert await group.members() == ["a:1", "b:1"]
        async with shared.group("web"):
            pass  # it ends before anything else runs
        assert await group.members() == []
        barrier = shared.barrier("start", 3)
        with pytest.raises(RaftTimeout):
            await barrier.wait(timeout=0.05)
        went = await asyncio.gather(*(barrier.wait(timeout=PATIENCE) for _ in range(6)))
        assert sorted(went.count(number) for number in set(went)) == [3, 3]


async def test_a_member_that_was_taken_for_gone_comes_back(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.on(cluster[1].raft) as shared, shared.group("web", "a:1", ttl=3.0):
        (owner,) = await until(lambda: cluster.read(lambda state: list(state.leases.claims)))
        await cluster.at("leases").call(Leases.release, [owner])
        async for members in shared.group("web").watch():
            if members == ["a:1"]:
                break


@pytest.mark.parametrize(
    ("make", "said"),
    [
        (lambda shared: shared.lock(5), r"lock\(5\): the name must be a string"),
        (lambda shared: shared.lock("a", ttl="soon"), r"lock\('a'\): 'soon' is not a valid duration"),
        (lambda shared: shared.lock("a", ttl=0), r"lock\('a', ttl=0\): ttl must be greater than 0"),
        (lambda shared: shared.semaphore("a", 0), r"semaphore\('a', 0\): the count must be an integer of at least 1"),
        (lambda shared: shared.group("a", 5), r"group\('a', 5\): the value must be a string"),
        (lambda shared: shared.lock("a", timeout=-1), r"timeout=-1"),
    ],
)
def test_wrong_arguments_are_named_at_once(make: Any, said: str) -> None:
    for shared in (kit.connect(NOBODY), kit.connect_blocking(NOBODY)):
        with pytest.raises(InvalidArgument, match=said):
            make(shared)


def test_a_part_that_does_not_exist_is_named() -> None:
    with pytest.raises(InvalidArgument, match=r"lease='locks': unknown part; the kit's parts are .*leases"):
        kit.on(RaftServiceClient.connect(NOBODY), lease="locks")
