"""The blocking handles: they match the async ones, and work with thread pools."""

import asyncio
import contextvars
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from raftify_ffi import kit
from raftify_ffi.kit import Leases, SharedState, _counters, _sets
from raftify_ffi.kit._dicts import blocking as _blocking_dicts
from raftify_ffi.kit._leases import blocking as _blocking_leases
from raftify_ffi.kit._queues import blocking as _blocking_queues
from support.polling import TIMEOUT

BLOCKING = {
    name.removeprefix("Blocking"): getattr(module, name)
    for module in (kit, _counters, _sets, _blocking_dicts, _blocking_leases, _blocking_queues)
    for name in dir(module)
    if name.startswith("Blocking") and hasattr(kit, name.removeprefix("Blocking"))
}
#: The calls that exist only for async code, because they cancel the caller's function.
ASYNC_ONLY = {("Shared", "partition")}


def parameters(member):
    if not inspect.isfunction(member):
        return None
    return [(one.name, one.kind, one.default) for one in inspect.signature(member).parameters.values()]


def test_every_handle_has_a_blocking_form():
    handles = "Barrier Counter Database Dict Election Group Job Lease Limiter Queue QueueGroup ReadWriteLock Set Shared Timers"
    assert set(BLOCKING) == {*handles.split(), "Channel", "SqlTransaction", "Transaction"}


@pytest.mark.parametrize("name", sorted(BLOCKING))
def test_a_blocking_handle_has_the_calls_of_the_async_one(name):
    for member, value in inspect.getmembers(getattr(kit, name)):
        if not member.startswith("_") and (name, member) not in ASYNC_ONLY:
            assert parameters(getattr(BLOCKING[name], member)) == parameters(value), member


@pytest.fixture
async def cluster(raft_cluster):
    return await raft_cluster(SharedState, nodes=1)


@pytest.fixture
async def shared(cluster):
    shared = kit.connect_blocking(*cluster.addrs.values())
    yield shared.within(TIMEOUT)
    await asyncio.to_thread(shared.close)


def dependency(lease):
    """A FastAPI dependency, whose two halves may run on different threads."""
    with lease as held:
        yield held


async def test_a_block_that_ends_on_another_thread_releases_its_own_lease(shared):
    def program():
        seats = shared.semaphore("seats", 2)
        first, second = dependency(seats), dependency(seats)
        with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other:
            tokens = [one.submit(next, first).result().token, other.submit(next, second).result().token]
            other.submit(next, first, None).result()
            assert [holder.token for holder in seats.holders()] == tokens[1:]
            one.submit(next, second, None).result()
            stack = ExitStack()
            one.submit(stack.enter_context, seats).result()
            other.submit(stack.close).result()
        assert seats.holders() == []

    await asyncio.to_thread(program)


async def test_two_requests_on_one_pool_thread_queue_for_a_lock(cluster):
    def program():
        with kit.connect_blocking(*cluster.addrs.values()) as shared, ThreadPoolExecutor(1) as pool:
            first, second = dependency(shared.lock("account")), dependency(shared.lock("account"))
            token = pool.submit(contextvars.Context().run, next, first).result().token
            waiting = pool.submit(contextvars.Context().run, next, second)
            while len(shared.locks("account")) < 2 and not waiting.done():
                pass
            next(first, None)
            assert waiting.result().token > token
            next(second, None)

    await asyncio.to_thread(program)


async def test_a_thread_runs_an_election_again_after_losing_its_term(cluster, shared):
    loop, terms = asyncio.get_running_loop(), []

    async def depose():
        await cluster.at("leases").call(Leases.release, await cluster.read(lambda state: list(state.leases.claims)))

    def lead(term):
        assert term == term.token and not term.lost
        terms.append(term)
        if len(terms) == 1:
            assert next(leaders) == "ann"
            asyncio.run_coroutine_threadsafe(depose(), loop).result()
        return len(terms)

    election = shared.election("mailer", "ann")
    leaders, members = election.watch(), shared.group("web").watch()
    assert await asyncio.to_thread(lambda: (next(leaders), next(members))) == (None, [])
    assert await asyncio.to_thread(election.run, lead) == 2
    assert terms[0] < terms[1]
