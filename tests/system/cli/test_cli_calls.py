"""`raftify_cli call`, `query` and `watch`: the methods of a class by their names, with arguments as they were typed."""

import asyncio
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.testing import RaftClusters
from support.client.cli_calls import Bank
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.cli_runner import answer, failure, raftify_cli
from support.running.processes import CLI, Process, run_command
from support.state_machines.stores import KeyValue


async def test_a_command_is_called_by_its_name(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Bank, nodes=3)
    addrs = ",".join(cluster.addrs.values())

    async def cli(*arguments: str, what: str = "call") -> subprocess.CompletedProcess[str]:
        return await asyncio.to_thread(raftify_cli, tmp_path, what, "--timeout", "60", *arguments)

    assert answer(await cli("--", addrs, "deposit", "--timeout")) == 1
    assert answer(await cli("--json", '{"note": null}', addrs, "deposit", "ann", "10")) == 10
    assert await cluster.call(Bank.total) == 11
    given = ["2026-01-02T03:04:05Z", "1.10", "red", '[{"x": 1, "label": "ä"}]', "ä", "1", "null", '{"7": "YQ=="}']
    echoed = ["2026-01-02T03:04:05Z", "1.10", "red", [{"x": 1, "label": "ä"}], "ä", 1.0, None, {"7": "a"}]
    assert answer(await cli(addrs, "echo", *given)) == echoed
    assert failure(await cli(addrs, "withdraw", "ann", "10"), ExitCode.REJECTED) == "raftify_cli: not enough money\n"
    assert "KeyError: 'missing'" in failure(await cli(addrs, "breaks"), ExitCode.REJECTED)
    assert "available methods: breaks() -> None; deposit(" in failure(await cli(addrs, "deposits"), ExitCode.USAGE)
    assert answer(await cli(addrs, "total")) == answer(await cli(addrs, "total", what="query")) == 11
    assert failure(await cli(addrs, "of", "bob"), ExitCode.REJECTED) == "raftify_cli: KeyError: 'bob'\n"
    assert "deposit is a command" in failure(await cli(addrs, "deposit", "ann", what="query"), ExitCode.USAGE)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /dev/full")
async def test_an_applied_command_succeeds_even_if_its_output_fails(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Bank, nodes=1)

    async def call(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = ["sh", "-c", '"$@" >/dev/full', "sh", *CLI, "call", "--timeout=60", cluster.addrs[1], *arguments]
        return await asyncio.to_thread(run_command, command, tmp_path)

    done = await call("deposit", "ann")
    assert done.returncode == 0
    assert "the command was applied, but its result cannot be shown" in done.stderr
    assert await cluster.call(Bank.total) == 1
    assert (await call("total")).returncode != 0


async def test_what_changes_is_shown_line_by_line(tmp_path: Path, raft_cluster: RaftClusters, failure: Failure) -> None:
    cluster = await raft_cluster(Bank, nodes=3)
    command = [sys.executable, "-m", "raftify_ffi.cli", "watch", ",".join(cluster.addrs.values()), "total"]
    with Process(command, tmp_path, environment()) as watching:
        for number in range(3):
            assert await asyncio.to_thread(watching.wait_for_line, "") == str(number)
            if number == 1:
                await failure.fail(cluster.leader)
            await cluster.call(Bank.deposit, "ann")
        assert await asyncio.to_thread(watching.wait_for_line, "") == "3"
        watching.interrupt(signal.SIGINT)
        assert await asyncio.to_thread(watching.wait, TIMEOUT) == ExitCode.INTERRUPTED


class Asked(KeyValue):
    def query(self, data: bytes) -> bytes:
        return self.data.get(data.decode(), "?").encode()


async def test_a_store_of_bytes_is_asked_with_its_own_words(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    async def cli(*arguments: str) -> subprocess.CompletedProcess[str]:
        return await asyncio.to_thread(raftify_cli, tmp_path, *arguments)

    for store in (KeyValue, Asked):
        cluster = await raft_cluster(store, nodes=1)
        (addr,) = cluster.addrs.values()
        said = failure(await cli("call", addr, "deposit", "ann"), ExitCode.REJECTED)
        assert "is not a Replicated class" in said and "for a byte-level store, use: raftify_cli propose" in said
    await cluster.propose("ä=1".encode())
    assert answer(await cli("query", "--data", "ä", addr)) == "1"
    assert "either a query name or --data" in failure(await cli("query", "--data", "a", addr, "b"), ExitCode.USAGE)
    assert "the query is missing" in failure(await cli("watch", addr), ExitCode.USAGE)
