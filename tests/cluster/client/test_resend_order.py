"""A session's commands are applied in the order of their calls, although connections are reset (S39, admission)."""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from raftify_ffi import Raft, RaftError, RaftServiceClient, Replicated, command, connect_blocking
from support.faults.resetting_relay import ResettingRelay
from support.harness import LoopCluster, free_addrs, quick_config
from support.polling import TIMEOUT, until

#: Makes most of a burst wait on the leader.
WORK_S = 0.001

StartCluster = Callable[..., Awaitable[LoopCluster[Any]]]


class Numbers:
    """Records the number at the start of each command."""

    def __init__(self, work_s: float = WORK_S) -> None:
        self.work_s = work_s
        self.applied: list[int] = []

    def apply(self, command: bytes) -> bytes:
        time.sleep(self.work_s)
        self.applied.append(int(command))
        return b""

    def snapshot(self) -> bytes:
        return b" ".join(b"%d" % number for number in self.applied)

    def restore(self, snapshot: bytes) -> None:
        self.applied = [int(number) for number in snapshot.split()]


class Readings(Replicated):
    values: list[int]

    def __init__(self) -> None:
        self.values = []

    @command
    def add(self, value: int) -> None:
        time.sleep(WORK_S)
        self.values.append(value)


def commands(numbers: range, size: int = 0) -> list[bytes]:
    return [(b"%d" % number).ljust(size) for number in numbers]


async def failure_of(call: Awaitable[object]) -> str:
    with pytest.raises(RaftError) as raised:
        await call
    return str(raised.value)


class Writer:
    """Numbers its commands. The model: those whose calls return are applied in order, and none is applied twice."""

    def __init__(self, client: RaftServiceClient) -> None:
        self._client = client
        self._count = 0
        self.calls: dict[asyncio.Task[Any], range] = {}
        self.may_fail: set[asyncio.Task[Any]] = set()

    def propose(self, size: int = 0, timeout: float = TIMEOUT) -> asyncio.Task[Any]:
        numbers = self._take(1)
        call = asyncio.create_task(self._client.propose(commands(numbers, size)[0], timeout=timeout))
        self.calls[call] = numbers
        return call

    def propose_many(self, count: int, size: int = 0) -> None:
        numbers = self._take(count)
        self.calls[asyncio.create_task(self._client.propose_many(commands(numbers, size)))] = numbers

    def _take(self, count: int) -> range:
        self._count += count
        return range(self._count - count, self._count)

    async def check(self, cluster: LoopCluster[Numbers]) -> None:
        outcomes = await asyncio.gather(*self.calls, return_exceptions=True)
        returned, rejected = set[int](), set[int]()
        for (call, numbers), outcome in zip(self.calls.items(), outcomes, strict=True):
            if not isinstance(outcome, BaseException):
                returned.update(numbers)
            elif call not in self.may_fail:
                raise outcome
            elif isinstance(outcome, RaftError) and outcome.committed is False:
                rejected.update(numbers)

        applied = (await cluster.wait_settled()).store.applied
        assert len(set(applied)) == len(applied)
        assert rejected.isdisjoint(applied)
        assert [number for number in applied if number in returned] == sorted(returned)


class Route(NamedTuple):
    """A client's way into a cluster."""

    cluster: LoopCluster[Numbers]
    addr: str
    reset_connections: Callable[[], Awaitable[None]]


OpenRoute = Callable[[StartCluster], AbstractAsyncContextManager[Route]]


@asynccontextmanager
async def direct_route(raft_cluster: StartCluster) -> AsyncIterator[Route]:
    cluster = await raft_cluster(Numbers, nodes=1)
    yield Route(cluster, cluster.addrs[cluster.leader.id], cluster.leader.reset_connections)


@asynccontextmanager
async def follower_route(raft_cluster: StartCluster) -> AsyncIterator[Route]:
    cluster = await raft_cluster(Numbers)
    follower, other = cluster.followers
    async with (
        # The client must not find a way to the leader.
        cluster.leader.refusing_new_connections(),
        other.refusing_new_connections(),
        ResettingRelay(cluster.addrs[follower.id]).running() as relay,
    ):
        yield Route(cluster, relay.addr, relay.reset_connections)


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("open_route", [direct_route, follower_route])
async def test_commands_keep_their_order_through_resets(
    raft_cluster: StartCluster, open_route: OpenRoute, seed: int
) -> None:
    draw = random.Random(seed)
    async with open_route(raft_cluster) as route, RaftServiceClient.connect(route.addr, session=True) as client:
        writer = Writer(client)
        await writer.propose()
        for _ in range(6):
            size = draw.choice([0, 0, 5000])
            if draw.random() < 0.5:
                writer.propose_many(draw.randrange(2, 80), size)
            else:
                for _ in range(draw.randrange(1, 80)):
                    writer.propose(size)
            writer.may_fail.add(writer.propose(timeout=draw.choice([0.01, 0.1, 0.5])))
            cancelled = draw.choice(list(writer.calls))

            # The next reset may come before the client has connected again, or while it is resending.
            for _ in range(draw.randrange(1, 4)):
                await asyncio.sleep(draw.choice([0, 0.005, 0.02, 0.05]))
                await route.reset_connections()
                writer.propose()
            if draw.random() < 0.5:
                writer.may_fail.add(cancelled)
                cancelled.cancel()
        await writer.check(route.cluster)


async def test_commands_that_a_follower_has_forwarded_keep_their_order(raft_cluster: StartCluster) -> None:
    async with follower_route(raft_cluster) as route, RaftServiceClient.connect(route.addr, session=True) as client:
        writer = Writer(client)
        writer.propose_many(300)
        await until(lambda: len(route.cluster.leader.store.applied) > 10)
        await route.reset_connections()
        writer.propose()
        await writer.check(route.cluster)


async def test_a_burst_beyond_the_window_of_the_session_keeps_its_order(raft_cluster: StartCluster) -> None:
    count = 2000
    cluster = await raft_cluster(lambda: Numbers(work_s=0.0001), nodes=1)
    node = cluster.leader
    async with RaftServiceClient.connect(cluster.addrs[node.id], session=True) as client:
        writer = Writer(client)
        for _ in range(count):
            writer.propose()
        for share in (0.02, 0.4):
            await until(lambda share=share: len(node.store.applied) > count * share)
            await node.reset_connections()
        await writer.check(cluster)


@pytest.mark.deep
async def test_commands_that_waited_on_a_dead_leader_reach_the_next_in_order(raft_cluster: StartCluster) -> None:
    cluster = await raft_cluster(Numbers)
    leader = cluster.leader
    async with RaftServiceClient.connect(cluster.addrs[leader.id], session=True) as client:
        writer = Writer(client)
        # A follower would forward some of the commands to the dead leader, and later ones could pass those.
        async with AsyncExitStack() as stack:
            for node in cluster.followers:
                await stack.enter_async_context(node.refusing_new_connections())
            for _ in range(300):
                writer.propose()
            await until(lambda: len(leader.store.applied) > 10)
            await leader.kill()
        await writer.check(cluster)


async def test_a_call_behind_a_resend_fails_as_not_committed_and_says_why(raft_cluster: StartCluster) -> None:
    cluster = await raft_cluster(Numbers, nodes=1)
    node = cluster.leader
    async with RaftServiceClient.connect(cluster.addrs[node.id], session=True) as client:
        writer = Writer(client)
        await writer.propose()
        async with node.refusing_new_connections():
            await node.reset_connections()
            # Until the client has noticed the reset, it would send the calls, and their outcomes would be unknown.
            while "cannot connect" not in await failure_of(client.query(b"", timeout=0.2)):
                pass
            writer.propose()
            late = writer.propose(timeout=0.5)
            writer.may_fail.add(late)
            writer.propose()
            with pytest.raises(RaftError, match="an earlier command must be sent first: cannot connect") as raised:
                await late
        assert raised.value.retryable
        await writer.check(cluster)


async def test_new_calls_dial_without_waiting_for_the_backoff_of_an_old_one(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    dials = 0

    def hang_up(_: asyncio.StreamReader, connection: asyncio.StreamWriter) -> None:
        nonlocal dials
        dials += 1
        connection.close()

    async with RaftServiceClient.connect(addr, session=True) as client:
        writer = Writer(client)
        async with Raft.build(1, addr, Numbers(), quick_config(tmp_path)):
            await writer.propose()

        host, _, port = addr.rpartition(":")
        async with await asyncio.start_server(hang_up, host, int(port)):
            # The first command alone would dial about once for every 15 calls.
            while dials < 30:
                writer.propose()
                await asyncio.sleep(0.03)
        assert len(writer.calls) < 150

        async with Raft.build(1, addr, Numbers(), quick_config(tmp_path)) as node:
            await asyncio.gather(*writer.calls)
            assert node.store.applied == list(range(len(writer.calls)))


async def test_a_batch_of_the_blocking_client_keeps_its_order(raft_cluster: StartCluster) -> None:
    cluster = await raft_cluster(Numbers, nodes=1)
    node = cluster.leader

    def write() -> None:
        with connect_blocking(cluster.addrs[node.id], session=True) as client:
            client.propose_many(commands(range(200)))

    writing = asyncio.create_task(asyncio.to_thread(write))
    await until(lambda: node.store.applied)
    await node.reset_connections()
    await writing
    assert node.store.applied == list(range(200))


async def test_the_calls_of_a_member_keep_their_order(raft_cluster: StartCluster) -> None:
    cluster = await raft_cluster(Readings)
    follower = cluster.followers[0]
    calls = asyncio.gather(*(follower.raft.call(Readings.add, value) for value in range(200)))
    await until(lambda: follower.store.values)
    await follower.reset_connections()
    await calls
    assert follower.store.values == list(range(200))
