"""An overloaded cluster rejects what it cannot do in time, and keeps serving its other callers."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Overloaded, OverloadTimeout, RaftError, RaftServiceClient, RaftTimeout, Replicated, command, kit
from raftify_ffi._bridge.proposals import _failure_of
from raftify_ffi._calls.caller import caller_of
from raftify_ffi._calls.calls import Path as PartPath
from raftify_ffi._util.cancel_scope import cancel_all
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit._common.part import PartProxy
from support.harness import LoopCluster, one_node
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli

COST_S = 0.01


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

    def query(self, query: bytes) -> bytes:
        time.sleep(COST_S)
        return b""

    def snapshot(self) -> bytes:
        return b" ".join(b"%d" % number for number in self.numbers)

    def restore(self, data: bytes) -> None:
        self.numbers = [int(word) for word in data.split()]


async def burst(send: Callable[[int], Awaitable[object]], count: int) -> list[object]:
    return await asyncio.gather(*map(send, range(count)), return_exceptions=True)


async def overloading_burst(send: Callable[[int, float], Awaitable[object]], per_second: int) -> list[object]:
    """Sends longer bursts until one is rejected in part, which a pause of the machine can prevent."""
    outcomes: list[object] = []
    for seconds in (1, 2, 4, 8):
        numbers = range(len(outcomes), len(outcomes) + seconds * per_second)
        outcomes += await asyncio.gather(*(send(number, seconds) for number in numbers), return_exceptions=True)
        if any(isinstance(outcome, Overloaded) for outcome in outcomes):
            break
    return outcomes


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
            outcomes = await overloading_burst(
                lambda number, timeout: sender.propose(b"%d" % number, timeout=timeout), 400
            )
            await sender.propose(b"-1", timeout=TIMEOUT)

        check_outcomes(outcomes, await leader.read(lambda store: store.numbers))


@pytest.mark.parametrize("route", ["follower", "client", "session"])
async def test_propose_many_is_admitted_whole(tmp_path: Path, route: str) -> None:
    async with LoopCluster(Numbers, tmp_path, nodes=3 if route == "follower" else 1) as cluster:
        raft = (cluster.followers or [cluster.leader])[0].raft
        async with RaftServiceClient.connect(raft.addr, session=route == "session") as client:
            sender = raft if route == "follower" else client
            batches = []

            async def send(number: int, timeout: float) -> None:
                outcomes = await sender.propose_many([b"%d" % number] * 19, timeout=timeout, return_exceptions=True)
                batches.append(set(map(type, outcomes)))
                if batches[-1] != {bytes}:
                    raise _failure_of(outcomes)

            await sender.propose(b"-1", timeout=TIMEOUT)
            outcomes = await overloading_burst(send, 12)
            await sender.propose(b"-1", timeout=TIMEOUT)

        check_outcomes(outcomes, await raft.read(lambda store: store.numbers))
        assert {bytes, OverloadTimeout} not in batches


async def test_a_batch_beyond_the_window_is_not_rejected_once_it_has_begun(tmp_path: Path) -> None:
    class Sleeper(Numbers):
        async def apply(self, command: bytes) -> bytes:
            await asyncio.sleep(float(command))
            return b""

    # The deadline passes during the second of three windows.
    window = [b"1.1"] + [b"0"] * 1023
    async with (
        one_node(tmp_path, Sleeper()) as raft,
        RaftServiceClient.connect(raft.addr, session=True) as client,
    ):
        await client.propose(b"0", timeout=TIMEOUT)
        outcomes = await client.propose_many(window * 3, timeout=2, return_exceptions=True)

    assert isinstance(outcomes[-1], RaftTimeout)
    assert len({isinstance(outcome, Overloaded) for outcome in outcomes}) == 1


async def test_a_long_batch_that_misses_its_deadline_is_reported_as_overload(tmp_path: Path) -> None:
    async with one_node(tmp_path, Numbers()) as raft:
        # A pause of the machine looks like one slow command.
        for seconds in (1, 2, 4, 8):
            await raft.propose(b"-1", timeout=TIMEOUT)
            with pytest.raises(RaftTimeout):
                await raft.propose_many([b"1"] * 140 * seconds, timeout=seconds)
            await raft.propose(b"-1", timeout=TIMEOUT)
            if raft.status.overloaded:
                return
    pytest.fail("the node never reported overload")


@pytest.mark.parametrize(
    ("store", "role"),
    [(Numbers, "leader"), (Numbers, "follower"), (Numbers, "client"), (Shop, "leader"), (Shop, "follower")],
)
async def test_close_commits_the_writes_that_await_admission(tmp_path: Path, store: Any, role: str) -> None:
    async def commits_all(directory: Path) -> bool:
        async with LoopCluster(store, directory) as cluster, AsyncExitStack() as stack:
            raft = (cluster.leader if role == "leader" else cluster.followers[0]).raft
            client = await stack.enter_async_context(RaftServiceClient.connect(raft.addr))
            sender = client if role == "client" else raft

            async def write(number: int) -> object:
                if store is Shop:
                    return await raft.within(TIMEOUT).call(Shop.order, number)
                return await sender.propose(b"%d" % number, timeout=TIMEOUT)

            writes = [asyncio.ensure_future(write(number)) for number in range(100)]
            await writes[0]
            await raft.close()
            outcomes = await asyncio.gather(*writes, return_exceptions=True)
            return all(outcome.committed for outcome in outcomes if isinstance(outcome, RaftError))

    # A node waits for only an election timeout, which a pause of the machine can use up.
    for attempt in range(8):
        if await commits_all(tmp_path / str(attempt)):
            return
    pytest.fail("a write was not committed in every round")


@pytest.mark.parametrize("session", [False, True])
async def test_the_writes_of_a_closed_client_precede_the_next_clients(tmp_path: Path, session: bool) -> None:
    async def applied_numbers(directory: Path) -> list[int]:
        async with one_node(directory, Numbers()) as raft:
            async with RaftServiceClient.connect(raft.addr, session=session) as client:
                await client.propose(b"0", timeout=TIMEOUT)
                writes = [asyncio.ensure_future(client.propose(b"1", timeout=TIMEOUT)) for _ in range(80)]
                await writes[0]
            await asyncio.gather(*writes, return_exceptions=True)

            async with RaftServiceClient.connect(raft.addr) as successor:
                await successor.propose(b"2", timeout=TIMEOUT)
            return await raft.read(lambda store: list(store.numbers), timeout=TIMEOUT)

    # A pause of the machine makes the commands seem too costly to keep.
    for attempt in range(8):
        numbers = await applied_numbers(tmp_path / str(attempt))
        if numbers == [0, *[1] * 80, 2]:
            return
    pytest.fail(f"writes were lost or overtaken in every round: {numbers}")


async def test_the_long_backlog_of_a_closed_client_takes_no_more_turns(tmp_path: Path) -> None:
    # Each tick also drops abandoned calls.
    async with one_node(tmp_path, Numbers(), tick_interval=5) as raft:
        async with RaftServiceClient.connect(raft.addr, session=False) as client:
            await client.propose(b"0", timeout=TIMEOUT)
            writes = [asyncio.ensure_future(client.propose(b"1", timeout=TIMEOUT)) for _ in range(900)]
            await writes[0]
        await asyncio.gather(*writes, return_exceptions=True)

        async with RaftServiceClient.connect(raft.addr) as successor:
            for number in (b"2", b"3", b"4"):
                await successor.propose(number, timeout=TIMEOUT)

        # The first one can reach the node before the end of the other connection does.
        assert await raft.read(lambda store: store.numbers[-2:], timeout=TIMEOUT) == [3, 4]


async def test_the_excess_of_sql_writes_is_rejected_and_never_applied(tmp_path: Path) -> None:
    def add_work(connection: Any) -> None:
        connection.create_function("work", 0, lambda: time.sleep(4 * COST_S))

    async with one_node(tmp_path, kit.SqliteStore(tmp_path / "data.db", on_connect=add_work)) as raft:
        database = kit.Database(raft)
        await database.execute("CREATE TABLE t (number, work)", timeout=TIMEOUT)

        def insert(number: int, timeout: float) -> Awaitable[object]:
            # One `Database` would send all statements as one command.
            return kit.Database(raft).execute("INSERT INTO t VALUES (?, work())", [number], timeout=timeout)

        outcomes = await overloading_burst(insert, 100)
        await insert(-1, TIMEOUT)
        check_outcomes(outcomes, [row[0] for row in await database.query("SELECT number FROM t")])
        await until(lambda: raft.status.overload_timeouts)


async def test_the_status_counts_commands_that_never_leave_their_client(tmp_path: Path) -> None:
    async with (
        one_node(tmp_path, Numbers()) as raft,
        RaftServiceClient.connect(raft.addr, session=True) as client,
    ):
        # These fill the session's window.
        patient = [asyncio.ensure_future(client.propose(b"1", timeout=None)) for _ in range(4000)]
        await patient[0]
        await times_out(lambda timeout: client.propose(b"2", timeout=timeout), RaftTimeout, "is overloaded", first=0.5)
        await until(lambda: raft.status.overload_timeouts)
        await cancel_all(patient)


async def test_the_status_counts_rejected_queries(tmp_path: Path) -> None:
    async with one_node(tmp_path, Numbers()) as raft:
        await overloading_burst(lambda _, timeout: raft.query(b"", timeout=timeout), 300)
        await until(lambda: raft.status.overload_timeouts)


async def test_another_client_and_the_importers_own_renewals_pass_an_import(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("raftify_ffi.kit._common.heartbeats._COPY_DELAY_FRACTION", 2 / TIMEOUT)
    async with (
        LoopCluster(Shop, tmp_path, nodes=1) as cluster,
        RaftServiceClient.connect(cluster.leader.raft.addr) as importer,
        RaftServiceClient.connect(cluster.leader.raft.addr) as other,
    ):
        leases = PartProxy(caller_of(importer), PartPath(("leases",)), TIMEOUT)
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
            # A pause of this process interrupts the overload, and with it the reports.
            result = await until(
                lambda: asyncio.to_thread(raftify_cli, tmp_path, "health", raft.addr, f"--timeout={TIMEOUT}"),
                lambda done: "the cluster is overloaded" in done.stderr,
            )
            assert result.returncode == ExitCode.UNHEALTHY
            await until(lambda: 'raftify_overloaded{node_id="1"} 1\n' in raft.metrics())
            assert raft.healthz() == await raft.readyz(timeout=TIMEOUT) == (200, "ok")
        finally:
            await cancel_all([load])
