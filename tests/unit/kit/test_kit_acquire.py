"""`acquire` and `release` across threads and tasks, and breaking a lock."""

import asyncio
import threading

import pytest

from raftify_ffi import InvalidArgument, RaftServiceClient, kit
from raftify_ffi._client.loop_thread import ThreadCall
from support.polling import until


@pytest.fixture
async def addr(raft_cluster):
    return (await raft_cluster(kit.SharedState, nodes=1)).addrs[1]


async def until_claims(shared, expected):
    await until(shared.list_locks, lambda locks: [(one.holders, one.waiters) for one in locks] == expected)


async def test_another_task_or_event_loop_can_release(addr):
    async with kit.connect(addr) as shared:
        lock = shared.lock("a", ttl="1h")
        first = await asyncio.create_task(lock.acquire())
        with pytest.raises(kit.NotAcquired):
            await lock.acquire(timeout=0)
        await lock.release()
        second = await lock.acquire()
        assert second.token > first.token
        with pytest.raises(InvalidArgument, match="result of acquire"):
            await shared.lock("b").release(second)
        await asyncio.to_thread(asyncio.run, shared.lock("a").release(second))
        for held in (None, second):
            with pytest.raises(InvalidArgument, match="lock/a is not held"):
                await lock.release(held)
        await asyncio.to_thread(asyncio.run, lock.acquire())  # its event loop is closed by now
        await lock.release()
        await until_claims(shared, [])


async def test_release_prefers_the_callers_own_lease(addr):
    async with kit.connect(addr) as shared:
        seats = shared.semaphore("seats", 2, ttl="1h")
        other = await asyncio.create_task(seats.acquire())
        await seats.acquire()
        await seats.release()
        while len(holders := await seats.holders()) > 1:
            await asyncio.sleep(0.01)
        assert [one.token for one in holders] == [other.token]


async def test_any_thread_can_release_a_blocking_lock(addr):
    blocking = kit.connect_blocking(addr)
    lock = blocking.lock("a", ttl="1h")
    async with kit.connect(addr) as shared:
        await asyncio.to_thread(lock.acquire)
        waiting = asyncio.ensure_future(asyncio.to_thread(lock.acquire))
        await until_claims(shared, [(1, 1)])
        lock.release()  # on an event loop, which it must not block
        await asyncio.to_thread(lock.release, await waiting)
        await until_claims(shared, [])
    await asyncio.to_thread(blocking.close)


@pytest.mark.parametrize("take", ["acquire", "__enter__"])
async def test_an_interrupt_just_after_the_grant_releases_the_lock(addr, monkeypatch, take):
    """A signal handler can raise in any function that the caller's thread enters."""
    outcome, make_held, callers = ThreadCall.outcome, kit.Held.__init__, []

    def interrupt():
        if callers == [threading.current_thread()]:
            callers.clear()
            raise KeyboardInterrupt

    def interrupted_outcome(call):
        result = outcome(call)
        if isinstance(result, (kit.Held, tuple)):  # the bookkeeping is done
            interrupt()
        return result

    monkeypatch.setattr(ThreadCall, "outcome", interrupted_outcome)
    monkeypatch.setattr(kit.Held, "__init__", lambda *arguments: interrupt() or make_held(*arguments))

    def program():
        with kit.connect_blocking(addr) as shared:
            lock = shared.lock("a", ttl="1h")
            callers.append(threading.current_thread())
            with pytest.raises(KeyboardInterrupt):
                getattr(lock, take)()
            lock.release(lock.acquire())
            assert not lock._blocks
            with pytest.raises(InvalidArgument, match="is not held"):
                lock.release()

    await asyncio.to_thread(program)


async def test_an_interrupt_at_the_end_of_a_block_still_releases_the_lock(addr, monkeypatch):
    def interrupt(*_, **__):
        raise KeyboardInterrupt

    def program():
        with kit.connect_blocking(addr) as shared:
            lock = shared.lock("a", ttl="1h")
            with pytest.raises(KeyboardInterrupt), lock:
                monkeypatch.setattr(lock, "_run", interrupt)
            with shared.lock("a"):
                pass

    await asyncio.to_thread(program)


async def test_a_broken_lock_passes_on_and_its_holder_is_told_long_before_a_renewal(addr):
    async with kit.connect(addr) as shared, kit.connect(addr) as operator:
        lock, tokens = shared.lock("a/b", ttl="10d"), asyncio.Queue()

        async def hold():
            async with lock as token:
                tokens.put_nowait(token)
                await asyncio.Future()

        holding = asyncio.create_task(hold())
        token = await tokens.get()
        waiting = asyncio.create_task(lock.acquire())
        await until_claims(operator, [(1, 1)])
        assert await operator.break_lock("a/b", token=token + 1) == []
        assert [one.token for one in await operator.break_lock("a/b")] == [token]
        with pytest.raises(kit.LeaseLost, match="lock/a/b was broken by an operator"):
            await holding
        held = await waiting
        assert held.token > token
        assert not held.lost


async def test_a_thread_learns_that_its_lease_was_broken(addr):
    def program():
        with kit.connect_blocking(addr) as shared:
            election, lost = shared.election("a", ttl="10d"), threading.Event()
            held = election.acquire(on_lost=lambda: shared.counter("lost").add() and lost.set())
            assert shared.break_lock("a") == []
            assert len(shared.break_lock("election/a")) == 1
            lost.wait()
            assert held.lost
            with pytest.raises(kit.LeaseLost, match="broken by an operator"):
                election.release()

    await asyncio.to_thread(program)


@pytest.mark.parametrize("prefix", ["", "shop"])
async def test_paging_ends_when_leases_have_their_own_kinds(addr, prefix):
    async with RaftServiceClient.connect(f"raftify://{addr}/{prefix}") as client:
        for name in ("alpha", "lock/shop:a", "zone/shop:a", "zone/shop:b"):
            await client.at("leases").call(kit.Leases.claim, name, name, 1e6)
        shared, after = kit.on(client), None
        for lease in await shared.list_locks():
            assert [one.name for one in await shared.list_locks(after=after, limit=1)] == [after := lease.name]
        assert await shared.list_locks(after=after) == []
        with pytest.raises(InvalidArgument, match="the limit must be an integer from 1 to 100,000, not 0"):
            await shared.list_locks(limit=0)
