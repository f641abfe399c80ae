"""`connect_blocking`: a client for threads, forked workers and scripts. The nodes run on the test's event
loop, and the client elsewhere: in threads, or in programs of their own."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftify_ffi import (
    InvalidArgument,
    Refused,
    connect_blocking,
)
from raftify_ffi.testing import RaftClusters
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT
from support.state_machines.blocking_accounts import Accounts
from support.state_machines.stores import KeyValue


async def test_any_number_of_threads_use_one_client(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts, nodes=3)

    def work() -> None:
        with connect_blocking(*cluster.addrs.values()) as client, ThreadPoolExecutor(8) as pool:
            results = list(pool.map(lambda _: client.within(TIMEOUT).call(Accounts.deposit, "ann"), range(200)))
            assert sorted(results) == list(range(1, 201))
            with pytest.raises(Refused, match="not enough money") as caught:
                client.call(Accounts.withdraw, "ann", 201)
            assert caught.value.code == "poor"
            assert client.status().voters == (1, 2, 3)

    await asyncio.to_thread(work)


async def test_a_store_of_bytes_is_proposed_to_and_its_members_changed(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(KeyValue, nodes=3)

    def work() -> None:
        with connect_blocking(*cluster.addrs.values(), session=True) as client:
            assert client.propose(b"a=1", timeout=TIMEOUT) == b""
            follower = next(node for node in (1, 2) if node != client.status().leader_id)
            client.members.demote(follower, timeout=TIMEOUT)
            assert client.status().learners == (follower,)
            assert client.snapshot().index > 0
            with pytest.raises(InvalidArgument, match="timeout="):
                client.propose(b"a=1", timeout=-1)
            with pytest.raises(InvalidArgument, match="timeout="):
                client.within(-1)

    await asyncio.to_thread(work)
    assert cluster.leader.store.data == {"a": "1"}


async def test_a_failed_leader_is_followed_by_the_next_and_each_call_counts_once(
    raft_cluster: RaftClusters, failure: Failure
) -> None:
    cluster = await raft_cluster(Accounts, nodes=3)
    results: list[int] = []
    halfway = asyncio.Event()
    loop = asyncio.get_running_loop()

    def work() -> None:
        with connect_blocking(*cluster.addrs.values()) as client:
            for number in range(40):
                if number == 20:
                    loop.call_soon_threadsafe(halfway.set)
                results.append(client.within(TIMEOUT).call(Accounts.deposit, "ann"))

    working = asyncio.create_task(asyncio.to_thread(work))
    await halfway.wait()
    await failure.fail(cluster.leader)
    await working
    assert results == list(range(1, 41))
