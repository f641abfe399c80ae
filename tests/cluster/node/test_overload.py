"""An overloaded cluster rejects what it cannot do in time, and keeps serving its other callers."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from raftify_ffi import Overloaded, RaftError, RaftServiceClient, RaftTimeout, Replicated, command, kit
from raftify_ffi._calls.caller import caller_of
from raftify_ffi._calls.calls import Path as PartPath
from raftify_ffi._util.cancel_scope import cancel_all
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit._common.part import PartProxy
from support.harness import LoopCluster
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli

COST_S = 0.01
#: A burst of this many commands needs several times this deadline.
BURST = 800
DEADLINE_S = 2.0


class Shop(Replicated):
    orders: list[int]
    leases: kit.Leases

    def __init__(self) -> None:
        self.orders = []
        self.leases = kit.Leases()

    @command
    def order(self, number: int) -> int:
        time.sleep(COST_S)
        self.orders.append(number)
        return len(self.orders)


class Numbers:
    """A byte store, which stays in library format 1."""

    def __init__(self) -> None:
        self.numbers: list[int] = []

    async def apply(self, command: bytes) -> bytes:
        await asyncio.sleep(COST_S)
        self.numbers.append(int(command))
        return b""

    def snapshot(self) -> bytes:
        return b" ".join(b"%d" % number for number in self.numbers)

    def restore(self, data: bytes) -> None:
        self.numbers = [int(word) for word in data.split()]


async def burst(send: Callable[[int], Awaitable[object]], count: int = BURST) -> list[object]:
    return await asyncio.gather(*map(send, range(count)), return_exceptions=True)


def check_outcomes(outcomes: list[object], applied: list[int]) -> None:
    """Checks that the excess was rejected, and that every definite outcome is true."""
    rejected = [error for error in outcomes if isinstance(error, Overloaded)]
    assert rejected, set(map(repr, outcomes))
    assert all(isinstance(error, RaftTimeout) and error.retryable for error in rejected)

    for number, outcome in enumerate(outcomes):
        committed = outcome.committed if isinstance(outcome, RaftError) else True
        assert committed in (None, number in applied), (number, outcome)


@pytest.mark.parametrize("route", ["leader", "follower", "client"])
async def test_the_excess_of_a_burst_is_rejected_and_never_applied(tmp_path: Path, route: str) -> None:
    async with LoopCluster(Numbers, tmp_path) as cluster:
        leader = cluster.leader.raft
        async with RaftServiceClient.connect(leader.addr) as client:
            sender = {"leader": leader, "follower": cluster.followers[0].raft, "client": client}[route]
            await sender.propose(b"-1", timeout=TIMEOUT)
            outcomes = await burst(lambda number: sender.propose(b"%d" % number, timeout=DEADLINE_S))
            await sender.propose(b"-1", timeout=TIMEOUT)

        check_outcomes(outcomes, await leader.read(lambda store: store.numbers))


async def test_propose_many_is_admitted_whole(tmp_path: Path) -> None:
    async with LoopCluster(Numbers, tmp_path) as cluster:
        raft = cluster.followers[0].raft
        outcomes = await burst(lambda number: raft.propose_many([b"%d" % number] * 7, timeout=DEADLINE_S), 100)
        await raft.propose(b"-1", timeout=TIMEOUT)

        applied = await raft.read(lambda store: store.numbers)
        check_outcomes(outcomes, applied)
        assert {applied.count(number) for number in range(100)} == {0, 7}


async def test_a_partly_applied_batch_of_a_client_is_not_reported_as_rejected(tmp_path: Path) -> None:
    async with (
        LoopCluster(Numbers, tmp_path, nodes=1) as cluster,
        RaftServiceClient.connect(cluster.leader.raft.addr) as client,
    ):
        await client.propose(b"-1", timeout=TIMEOUT)
        with pytest.raises(RaftTimeout) as raised:
            await client.propose_many([b"1"] * BURST, timeout=DEADLINE_S)
        assert raised.value.committed is not False


async def test_another_client_and_the_importers_own_renewals_pass_an_import(tmp_path: Path) -> None:
    async with (
        LoopCluster(Shop, tmp_path, nodes=1) as cluster,
        RaftServiceClient.connect(cluster.leader.raft.addr) as importer,
        RaftServiceClient.connect(cluster.leader.raft.addr) as other,
    ):
        leases = PartProxy(caller_of(importer), PartPath(("leases",)), 8.0)
        await importer.within(TIMEOUT).call(Shop.order, 0)
        await leases.call(kit.Leases.renew, [])

        # Most of these wait in the client, because its session's window is full.
        calls = [asyncio.ensure_future(importer.within(None).call(Shop.order, 1)) for _ in range(3000)]
        await calls[0]
        assert await leases.call(kit.Leases.renew, ["unknown"]) == ["unknown"]
        assert await other.within(TIMEOUT).call(Shop.order, 2) < 1000
        await cancel_all(calls)


async def test_overload_is_reported_while_the_probes_pass(tmp_path: Path) -> None:
    async with LoopCluster(Numbers, tmp_path, nodes=1) as cluster:
        raft = cluster.leader.raft
        assert 'raftify_overloaded{node_id="1"} 0\n' in raft.metrics()

        async def overload() -> None:
            while True:
                await burst(lambda _: raft.propose(b"1", timeout=1), 300)

        load = asyncio.create_task(overload())
        try:
            await until(lambda: raft.status.overloaded and raft.status.overload_timeouts)
            result = await asyncio.to_thread(raftify_cli, tmp_path, "health", raft.addr, f"--timeout={TIMEOUT}")
            assert result.returncode == ExitCode.UNHEALTHY
            assert "the cluster is overloaded" in result.stderr
            assert 'raftify_overloaded{node_id="1"} 1\n' in raft.metrics()
            assert raft.healthz() == await raft.readyz(timeout=TIMEOUT) == (200, "ok")
        finally:
            await cancel_all([load])
