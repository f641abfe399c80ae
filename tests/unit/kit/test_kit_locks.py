"""Locks and the like, with real nodes (docs/kit/locks.md)."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, RaftServiceClient, RaftTimeout, kit
from raftify_ffi.kit import Leases, SharedState
from raftify_ffi.testing import RaftClusters, free_ports
from support.harness import LoopCluster
from support.polling import TIMEOUT, until

#: An address that no test connects to.
NOBODY = f"127.0.0.1:{free_ports(1)[0]}"


async def waiting(cluster: LoopCluster[Any], number: int) -> None:
    """Waits until so many wait for something."""
    await until(lambda: cluster.read(lambda state: len(state.leases.waiting.items) >= number))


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
        async with other.lock("report", timeout=TIMEOUT):
            assert len(cluster[1].store.leases.claims) == 1


async def test_a_lock_that_was_not_released_passes_on_after_its_time(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.on(cluster[1].raft) as shared:
        begun = time.monotonic()
        assert await cluster.at("leases").call(Leases.claim, "lock/report", "somebody who dies", 1.0)
        async with shared.lock("report"):
            assert time.monotonic() > begun + 1.0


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


async def test_readers_semaphores_groups_and_barriers(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(cluster.addrs[1]) as shared:
        prices = shared.rwlock("prices", timeout=TIMEOUT)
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
        went = await asyncio.gather(*(barrier.wait(timeout=TIMEOUT) for _ in range(6)))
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
