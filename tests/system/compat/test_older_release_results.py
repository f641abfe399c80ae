"""Results between this release and 0.3.0, which has no batches. `make test-older` builds that release."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi._calls.caller import caller_of
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.format import read_fetch, read_request
from raftify_ffi.kit import SqliteStore
from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, free_addrs, serve
from support.locations import PROGRAMS
from support.running.child_environment import environment
from support.running.processes import run_command
from support.sql.clusters import connect, session_of

RELEASE = "57dec56"
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50) SELECT i FROM n"
ROWS = [(number,) for number in range(1, 51)]
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]


@pytest.mark.parametrize("older", ["node", "client"])
def test_an_older_node_or_client_keeps_its_limits(tmp_path: Path, older: str) -> None:
    releases = {"node": environment(), "client": environment(), older: older_environment(RELEASE)}
    addrs = free_addrs(1)
    with ProcessCluster(tmp_path, serve("--sql", environment=releases["node"]), {1: addrs[0]}):
        program = [sys.executable, str(PROGRAMS / "large_results_client.py"), f"raftify://{addrs[0]}?timeout=60"]
        done = run_command(program, tmp_path, releases["client"])
    assert done.returncode == 0, done.stderr
    query, in_transaction = [63, "the answer has more than 63 MB"], [16, "the answer has more than 16 MB"]
    assert json.loads(done.stdout) == [*query, *query, *in_transaction]


async def test_an_older_node_costs_no_extra_request(tmp_path: Path) -> None:
    addrs, sent = free_addrs(1), []
    with ProcessCluster(tmp_path, serve("--sql", environment=older_environment(RELEASE)), {1: addrs[0]}):
        async with connect(*addrs) as client:
            caller, session = caller_of(client), session_of(client)
            await SqliteStore.on(client).execute("CREATE TABLE t (v)")
            request = caller.request
            caller.request = lambda name, *arguments: sent.append(name) or request(name, *arguments)
            assert await SqliteStore.on(client).query(NUMBERS) == await session.execute(NUMBERS) == ROWS
    assert sent == ["query()"] * 2


@pytest.mark.parametrize("begin", ["", "BEGIN IMMEDIATE"])
async def test_a_transfer_fails_over_to_an_older_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, begin: str
) -> None:
    """The transaction's replay compares a result in batches with the same rows in one reply."""
    monkeypatch.setattr(attempts, "BATCH_BYTES", 20)
    cluster = ProcessCluster(tmp_path, serve("--sql", environment=older_environment(RELEASE)))
    newer = cluster[1]
    newer.program = serve("--sql", environment=environment())
    addrs = cluster.addrs.values()
    with cluster:
        async with connect(*addrs) as setup:
            await SqliteStore.on(setup).execute("CREATE TABLE t (v)")
        cluster.transfer(newer)
        async with connect(*addrs) as client:
            caller, session, kills = caller_of(client), session_of(client), [newer.process.kill]

            def killing(send: Any) -> Any:
                def kill_and_send(data: bytes, *arguments: Any, **named: Any) -> Any:
                    request = read_fetch(data) or read_request(data)
                    if request and request.header and request.header.after and kills:
                        kills.pop()()
                    return send(data, *arguments, **named)

                return kill_and_send

            await session.execute(begin)
            assert await session.execute(NUMBERS) == ROWS
            caller.ask_stale, caller.propose = killing(caller.ask_stale), killing(caller.propose)
            assert await session.execute(NUMBERS) == ROWS and not kills
            await session.commit()
            await session.close()
