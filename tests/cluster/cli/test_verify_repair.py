"""Real clusters diverge, raise the alarm, and are repaired from the command line."""

import asyncio
import json
import logging
import random
import subprocess
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Replicated, command
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit import SharedState, SqliteStore
from raftify_ffi.kit._counters import Counters
from support.harness import LoopCluster, nodes_in_one_loop, wait_for_repair
from support.polling import TIMEOUT, eventually, until
from support.running.cli_runner import failure, raftify_cli
from support.sql.clusters import rows_of, stores


class Users(Replicated):
    credit: dict[str, int]
    tags: set[str]

    def __init__(self) -> None:
        self.credit, self.tags = {}, set()

    @command
    def add(self, first: int, count: int) -> None:
        self.credit.update({f"user {number}": number for number in range(first, first + count)})
        self.tags.update(f"tag {number}" for number in range(first, first + count))
        self.credit.pop(f"user {first - 1}", None)


async def cli(directory: Path, *args: str) -> subprocess.CompletedProcess[str]:
    return await asyncio.to_thread(raftify_cli, directory, *args)


async def alarm(cluster: LoopCluster[Any]) -> tuple[str, set[tuple[int, ...]]]:
    """Waits until every node knows of a difference, and returns its label and groups."""

    def known() -> Any:
        verifications = [node.status.verification for node in cluster.nodes]
        found = [one.differences[0] for one in verifications if one and one.differences]
        return found[0] if len(found) == len(verifications) else None

    difference = await asyncio.to_thread(eventually, "the alarm", known)
    return difference.label, set(difference.groups)


async def test_a_class_diverges_and_is_repaired_from_the_minority(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with LoopCluster(Users, tmp_path) as cluster:
        addr = cluster.addrs[1]
        await cluster.call(Users.add, 0, 4000)
        await cluster.settle()
        del cluster[1].store.credit["user 3456"], cluster[2].store.credit["user 3456"]
        await cluster.call(Users.add, 4000, 1)
        assert await alarm(cluster) == ("Users.credit['user 3456']", {(1, 2), (3,)})
        assert any(one.levelno == logging.ERROR and "user 3456" in one.getMessage() for one in caplog.records)
        assert 'raftify_state_differences{node_id="2"} 1\n' in cluster[2].raft.metrics()
        for name in ("health", "verify"):
            done = await cli(tmp_path, name, addr)
            assert done.returncode == ExitCode.UNHEALTHY
            assert "in Users.credit['user 3456'] at index" in done.stdout
            assert "nodes 1, 2 versus node 3" in done.stdout

        assert "not a member" in failure(await cli(tmp_path, "repair", addr, "--from", "9"), ExitCode.USAGE)
        unconfirmed = await cli(tmp_path, "repair", addr, "--from", "3")
        assert unconfirmed.returncode == ExitCode.USAGE
        assert "before-repair-INDEX" in unconfirmed.stderr
        assert "user 3456" not in cluster[1].store.credit

        repaired = await cli(tmp_path, "repair", addr, "--from", "3", "--yes", "-o", "json")
        assert repaired.returncode == 0, repaired.stderr
        backups = json.loads(repaired.stdout)["backups"]
        assert [node for node, path in backups.items() if Path(path).is_file()] == ["1", "2"]
        await wait_for_repair(node.raft for node in cluster.nodes)
        verified = await cli(tmp_path, "verify", addr)
        assert (verified.returncode, verified.stdout) == (0, "the states of nodes 1, 2, 3 are equal\n")
        assert [node.store.credit["user 3456"] for node in cluster.nodes] == [3456] * 3


async def test_the_kit_diverges_and_is_repaired(tmp_path: Path) -> None:
    async with LoopCluster(SharedState, tmp_path) as cluster:
        await cluster.at("counters").call(Counters.add, "visits", 1)
        await cluster.settle()
        cluster[2].store.limits.free["api"] = 1
        await cluster.at("counters").call(Counters.add, "visits", 1)
        assert await alarm(cluster) == ("SharedState.limits.free['api']", {(1, 3), (2,)})
        await cluster[1].raft.repair(1)
        assert (await cluster[1].raft.verify()).differences == ()
        assert await cluster.states_equal()


@pytest.mark.usefixtures("sql_statements")
async def test_a_database_diverges_and_is_repaired(tmp_path: Path) -> None:
    async with LoopCluster(stores(tmp_path), tmp_path) as cluster:
        db = SqliteStore.on(cluster[1].raft)
        await db.execute("CREATE TABLE stock (item TEXT PRIMARY KEY, count) WITHOUT ROWID")
        await db.execute("INSERT INTO stock VALUES ('chair', 'four legs')")
        await cluster.settle()
        await cluster[3].raft.snapshot()
        await cluster[3].stop()
        # Bit rot in a value, which SQLite cannot notice.
        path = tmp_path / "3.db"
        assert b"four legs" in path.read_bytes()
        path.write_bytes(path.read_bytes().replace(b"four legs", b"five legs"))
        await cluster[3].start()
        assert await alarm(cluster) == ("table stock, item 'chair'", {(1, 2), (3,)})
        await cluster[1].raft.repair(2)
        assert (await cluster[1].raft.verify()).differences == ()
        assert rows_of(path) == rows_of(tmp_path / "1.db")
        assert "four legs" in "".join(rows_of(path))


@pytest.mark.deep
@pytest.mark.usefixtures("sql_statements")
async def test_databases_that_a_diverged_leader_replaces_are_saved_and_reported_until_acknowledged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with LoopCluster(stores(tmp_path), tmp_path, trailing_entries=0, verify_interval=0) as cluster:
        leader, followers = cluster.leader, cluster.followers
        addr, db = cluster.addrs[leader.id], SqliteStore.on(leader.raft)
        await db.execute("CREATE TABLE stock (item TEXT)")
        await db.execute("INSERT INTO stock VALUES ('four legs')")
        await cluster.settle()
        await leader.raft.snapshot()
        await leader.stop()
        path = tmp_path / f"{leader.id}.db"
        path.write_bytes(path.read_bytes().replace(b"four legs", b"five legs"))
        await leader.start()
        await cluster.settle()
        await cluster.transfer(leader)
        db = SqliteStore.on(leader.raft)
        await followers[0].stop()  # so that no majority outvotes the leader
        assert (await leader.raft.verify()).differences
        for node in followers:
            if node.is_running:
                await node.stop()
            await db.execute("INSERT INTO stock VALUES ('a table')")
            await leader.raft.snapshot()
            await node.start()
            await cluster.settle()
        assert (await leader.raft.verify()).differences == ()

        caplog.clear()
        await followers[0].restart()
        await cluster.settle()
        backups = sorted(tmp_path.rglob("backups/*.snapshot"))
        assert [b"four legs" in path.read_bytes() for path in backups] == [True, True]
        assert any(one.levelno == logging.ERROR and str(backups[0]) in one.getMessage() for one in caplog.records)
        assert f'raftify_replaced_states{{node_id="{followers[0].id}"}} 1\n' in followers[0].raft.metrics()
        health = await cli(tmp_path, "health", addr)
        assert health.returncode == ExitCode.UNHEALTHY and f"snapshot from node {leader.id}" in health.stdout

        acknowledged = await cli(tmp_path, "acknowledge", addr, "-o", "json")
        assert acknowledged.returncode == 0, acknowledged.stderr
        assert sorted(Path(one["backup"]) for one in json.loads(acknowledged.stdout)["acknowledged"]) == backups
        await followers[0].restart()
        await cluster.settle()
        assert [node.status.verification.replaced_states for node in followers] == [(), ()]
        assert all(path.is_file() for path in backups)


@pytest.mark.parametrize("seed", [1])
async def test_equal_states_raise_no_alarm_during_writes_snapshots_and_restarts(
    seed: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    rng = random.Random(seed)
    async with LoopCluster(Users, tmp_path, verify_interval=0.01) as cluster:
        for step in range(12):
            await cluster.call(Users.add, step * 500, 500)
            if rng.random() < 0.4:
                node = rng.choice(cluster.nodes)
                await node.raft.snapshot()
                await node.restart()
                await cluster.settle()
        await cluster.settle()
        verification = await cluster[1].raft.verify()
        assert verification.differences == ()
        assert verification.last is not None and verification.last.compared == (1, 2, 3)
        assert [one for one in caplog.records if "differ" in one.getMessage()] == []


async def test_an_unavailable_member_is_never_reported_as_equal_or_repaired(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Users) as rafts:
        for raft in rafts:
            await raft.within(TIMEOUT).call(Users.add, 0, 1)
        leader, other, away = sorted(rafts, key=lambda raft: raft.node_id != raft.status.leader_id)
        await away.close()
        await until(lambda: not leader.status.peers[away.node_id].connected)

        verified = await cli(tmp_path, "verify", leader.addr, "-o", "json")
        assert (verified.returncode, json.loads(verified.stdout)["equal"]) == (ExitCode.UNHEALTHY, False)
        assert f"node {away.node_id} was not compared" in verified.stderr
        acknowledged = await cli(tmp_path, "acknowledge", leader.addr)
        assert acknowledged.returncode == ExitCode.UNHEALTHY and f"{away.addr} did not answer" in acknowledged.stderr

        refused = await cli(tmp_path, "repair", leader.addr, "--from", str(away.node_id), "--yes")
        assert f"node {away.node_id} does not answer" in failure(refused, ExitCode.NO_CONNECTION)
        repaired = await cli(tmp_path, "repair", leader.addr, "--from", str(leader.node_id), "--yes")
        assert repaired.returncode == 0, repaired.stderr
        assert f"node {other.node_id} saved its previous state" in repaired.stdout
        assert f"node {away.node_id} is unavailable" in repaired.stdout
