"""The directories and archives that release 0.4.0 wrote open with every value intact, and the archives continue.

`bounded`, `league` and `shop` each went through seven steps. Step 0 precedes the archiver, step 3 falls into a gap, and
step 5 deletes data. A restore to step 4 began a second history, which has step 6.
"""

import asyncio
import sqlite3
from contextlib import closing, contextmanager

import pytest
import sqlite_vec

from raftify_ffi import kit
from raftify_ffi.cli._exit import ExitCode
from support.archive.archiving import archiving
from support.compat.archive_answers import PERIOD_COLUMNS, archive, columns, digest
from support.compat.recorded_checks_0_2_0 import connected, fields
from support.compat.recorded_checks_0_3_0 import check_kit
from support.compat.recorded_league import League
from support.compat.released import load, recorded, running_in_thread, typed, unpacked
from support.harness import free_addrs, peer_list
from support.polling import TIMEOUT
from support.running.cli_runner import raftify_cli

COMMIT = "9f031a1"
on_recorded_ports = pytest.mark.xdist_group("recorded members")


def restored(directory, name, *target):
    """Restores the archive as a cluster of one node. Returns its `log_dir` and its members."""
    peers = {1: free_addrs(1)[0]}
    archive(directory, "restore", *target, "--peers", peer_list(peers), "--into", name)
    return directory / name, peers


class Bounded:
    """The kit, with the limits and evictions of library format 4."""

    name, port = "bounded", 28486

    def store(self, log_dir):
        return kit.SharedState()

    def write(self, client):
        kit.on(client).within(TIMEOUT).counter("steps").add(1)

    def read(self, client):
        shared = kit.on(client).within(TIMEOUT)
        marks = shared.dict("marks")
        with marks.changes(since=marks.entry("0").version - 1) as feed:
            try:
                oldest = feed.next(timeout=TIMEOUT).key
            except kit.BeginAgain:
                oldest = "dropped"
        dead_letters = shared.queue("failed").dead_letters() if shared.list_queues("failed") else []
        return [
            shared.counter("steps").value(),
            oldest,
            [(one.key.strip(), one.value, one.version) for one in shared.dict("long").scan(limit=None)],
            [(one.value, len(one.reason)) for one in dead_letters],
            fields(shared.list_channels(), "name messages size"),
            fields(shared.list_limiters(), "name"),
            [(one.prefix, one.quota) for one in shared.list_prefixes() if one.quota],
        ]


class Season:
    """A class whose code and version changed while it was archived."""

    name, port = "league", 28487

    def store(self, log_dir):
        return League()

    def write(self, client):
        client.within(TIMEOUT).call(League.win, "a new cup")

    def read(self, client):
        return client.within(TIMEOUT).call(League.everything)


class Shop:
    """SQL, with an extension, erased pages and transactions of several entries."""

    name, port = "shop", 28488
    QUERIES = (
        *(f"SELECT * FROM {table} ORDER BY 1" for table in ("orders", "files", "points_rowids")),
        "PRAGMA user_version",
    )

    def store(self, log_dir):
        return kit.SqliteStore(log_dir / "sql-1" / "data.db", extensions=[sqlite_vec.loadable_path()])

    def write(self, client):
        kit.SqliteStore.on(client).execute("INSERT INTO orders (item) VALUES ('new')", timeout=TIMEOUT)

    def read(self, client):
        def rows(statement):
            return [tuple(row) for row in kit.SqliteStore.on(client).query(statement, timeout=TIMEOUT)]

        return [
            [digest(rows(statement)) for statement in self.QUERIES],
            rows("SELECT rowid, label FROM points WHERE at MATCH '[7.1, 9]' AND k = 6 ORDER BY distance"),
            rows("PRAGMA integrity_check"),
        ]


each_workload = pytest.mark.parametrize("workload", [Bounded(), Season(), Shop()], ids=lambda one: one.name)


@contextmanager
def client_of(workload, log_dir, peers):
    with running_in_thread(log_dir, peers, lambda _: workload.store(log_dir)), connected(peers[1]) as client:
        yield client


def state_in(workload, log_dir, peers):
    with client_of(workload, log_dir, peers) as client:
        return typed([workload.read(client), client.status(timeout=TIMEOUT).quota.limit])


@on_recorded_ports
def test_a_kit_node_and_its_archive_open_intact(tmp_path):
    with recorded(COMMIT, "service", range(28481, 28482), tmp_path) as (directory, peers):
        check_kit(directory / "logs", peers, directory / "expected.json")
    check_kit(*restored(directory, "replayed"), directory / "expected.json")


@each_workload
def test_an_archive_lists_and_restores_its_steps(tmp_path, workload):
    directory = unpacked(COMMIT, workload.name, tmp_path)
    steps, periods, writes = load(directory / "expected.json")
    listed = archive(directory, "list")
    assert columns(listed, PERIOD_COLUMNS) == periods
    logged = archive(directory, "log", "--limit", "0", "--window", "1d")
    assert columns(logged, "history index time call tables changes_schema") == writes
    assert archive(directory, "verify")["whole"]

    for step, target in {1: steps[1]["time"], 4: steps[4]["index"], 5: ["--history", periods[0][0]]}.items():
        assert state_in(workload, *restored(directory, f"step-{step}", *target)) == steps[step]["seen"], step
    in_gap = [*steps[3]["index"], "--peers", "1=127.0.0.1:1", "--into", "gap"]
    assert raftify_cli(directory, "archive", "restore", "archive", *in_gap).returncode == ExitCode.USAGE


@on_recorded_ports
@each_workload
def test_a_node_opens_intact_and_its_archive_continues(tmp_path, workload):
    async def write_while_archiving():
        async with archiving(peers.values(), directory / "archive") as archived:
            await asyncio.to_thread(workload.write, client)
            await archived()

    with recorded(COMMIT, workload.name, range(workload.port, workload.port + 1), tmp_path) as (directory, peers):
        steps, periods, _ = load(directory / "expected.json")
        assert state_in(workload, directory / "unstarted", peers) == steps[2]["seen"]
        assert state_in(workload, directory / "logs", peers) == steps[6]["seen"]
        with client_of(workload, directory / "logs", peers) as client:
            asyncio.run(write_while_archiving())
        latest = state_in(workload, directory / "logs", peers)
    assert state_in(workload, *restored(directory, "latest")) == latest != steps[6]["seen"]
    assert columns(archive(directory, "list"), "history reason from") == [period[:3] for period in periods]


def test_an_sql_archive_exports_without_its_extension_or_deleted_rows(tmp_path):
    directory = unpacked(COMMIT, "shop", tmp_path)
    steps = load(directory / "expected.json")[0]
    for step, target in ((2, "time"), (4, "index"), (6, "index")):
        path = directory / f"{step}.db"
        archive(directory, "export", path.name, *steps[step][target])
        assert b"to be erased" not in path.read_bytes()
        with closing(sqlite3.connect(path)) as file:
            digests = [digest(file.execute(statement).fetchall()) for statement in Shop.QUERIES]
        assert typed(digests) == steps[step]["seen"][1][1], step
