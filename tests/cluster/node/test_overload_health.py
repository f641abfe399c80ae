"""`health` fails for overload only if it lasts, and calls with an ordinary deadline fail too."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from raftify_ffi import Config, OverloadTimeout, RaftServiceClient, RaftTimeout
from raftify_ffi._util.cancel_scope import cancel_all
from raftify_ffi.cli._exit import ExitCode
from support.harness import LoopCluster
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli
from support.state_machines.journal import Journal, entry

pytestmark = pytest.mark.deep

ORDINARY_DEADLINE_S = Config().request_timeout
SHORT_DEADLINE_S = 0.2
COST_S = 0.01
#: Each round takes over a second, so together they outlast several ordinary deadlines.
ROUNDS = 12


@asynccontextmanager
async def address_of_cluster(directory: Path, role: str = "leader") -> AsyncIterator[str]:
    async with LoopCluster(Journal, directory, request_timeout=ORDINARY_DEADLINE_S) as cluster:
        yield (cluster.leader if role == "leader" else cluster.followers[0]).raft.addr


@asynccontextmanager
async def calling(rate: float, call: Callable[[], Awaitable[object]]) -> AsyncIterator[list[RaftTimeout]]:
    """Starts calls on a schedule, and yields the list of their timeouts."""
    timeouts: list[RaftTimeout] = []
    tasks = []

    async def attempt() -> None:
        try:
            await call()
        except RaftTimeout as error:
            timeouts.append(error)

    async def keep_calling() -> None:
        while True:
            tasks.append(asyncio.create_task(attempt()))
            await asyncio.sleep(1 / rate)

    schedule = asyncio.create_task(keep_calling())
    try:
        yield timeouts
    finally:
        await cancel_all([schedule])
        await cancel_all(tasks)


async def health(directory: Path, addr: str) -> tuple[int, str]:
    """Returns the exit code and the reason."""
    done = await asyncio.to_thread(raftify_cli, directory, "health", addr, f"--timeout={TIMEOUT}")
    return done.returncode, json.loads(done.stdout)["reason"]


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_health_passes_beside_a_client_with_a_short_deadline(tmp_path: Path, role: str) -> None:
    async with (
        address_of_cluster(tmp_path, role) as addr,
        RaftServiceClient.connect(addr) as ordinary,
        RaftServiceClient.connect(addr) as hasty,
        calling(20, lambda: hasty.propose(entry("hasty"), timeout=SHORT_DEADLINE_S)) as timeouts,
    ):
        for _ in range(ROUNDS):
            await ordinary.propose(entry("maintenance", 0.3), timeout=TIMEOUT)
            # The client with the short deadline also sends more than it can get done.
            calls = (hasty.propose(entry("hasty", COST_S), timeout=SHORT_DEADLINE_S) for _ in range(40))
            await asyncio.gather(*calls, return_exceptions=True)
            await asyncio.sleep(1)  # the idle time keeps the load low

            code, reason = await health(tmp_path, addr)
            assert code == 0, reason

        assert timeouts


async def test_health_fails_while_overload_lasts_and_passes_afterwards(tmp_path: Path) -> None:
    async with address_of_cluster(tmp_path) as addr, RaftServiceClient.connect(addr) as client:
        # Five times the capacity.
        async with calling(50, lambda: client.propose(entry("heavy", 0.1), timeout=ORDINARY_DEADLINE_S)) as timeouts:
            await until(lambda: any(isinstance(error, OverloadTimeout) for error in timeouts))
            code, _ = await until(lambda: health(tmp_path, addr), lambda result: "overloaded" in result[1])
            assert code == ExitCode.UNHEALTHY

        await until(lambda: health(tmp_path, addr), lambda result: result[0] == 0)
