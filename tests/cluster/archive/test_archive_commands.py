"""The commands that read an archive: `list`, `verify`, `log`, `restore` and `export`."""

import asyncio
import contextlib
import os
import shlex
import shutil
import signal
import sqlite3
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftify_ffi import Raft, Replicated, WrongDirectory, command, kit
from raftify_ffi._archive.catalog import Catalog, open_destination
from raftify_ffi._archive.layout import key_of
from raftify_ffi.cli._exit import ExitCode
from support.archive.archiving import archiving
from support.archive.objects import fill
from support.archive.restored_nodes import archive_cli, restored_node
from support.archive.workloads import OldNotes
from support.harness import LoopCluster
from support.infrastructure.s3_server import S3Server
from support.polling import TIMEOUT, eventually, until
from support.running.cli_runner import answer, failure, raftify_cli
from support.running.processes import Process

pytestmark = pytest.mark.xdist_group("archive_commands")

PEERS = ("--peers", "1=127.0.0.1:1")
ODD_TABLE = "[bold]odd\x1b[2j"


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    """The archive of an SQL cluster that drops a table, with the times between its writes."""
    directory = tmp_path_factory.mktemp("recorded")
    times = {}

    async def record() -> None:
        async with LoopCluster(lambda: kit.SqliteStore(directory / "data.db"), directory / "logs", 1) as cluster:
            db = kit.SqliteStore.on(cluster.leader.raft)
            await db.executescript(f'CREATE TABLE orders (item); CREATE TABLE "{ODD_TABLE}" (n)')
            async with archiving(cluster.addrs.values(), directory / "archive") as archived:
                for name, sql in {
                    "chair": "INSERT INTO orders VALUES ('chair')",
                    "lamp": "INSERT INTO orders VALUES ('lamp')",
                    "dropped": "DROP TABLE orders",
                    "last": f'INSERT INTO "{ODD_TABLE}" VALUES (1)',
                }.items():
                    await db.execute(sql)
                    times[name] = await archived()

    asyncio.run(record())
    return SimpleNamespace(directory=directory, **times)


@pytest.fixture
def archive(recorded, tmp_path):
    return Path(shutil.copytree(recorded.directory / "archive", tmp_path / "archive"))


def run(archive: Path, command: str, *args: object):
    return raftify_cli(archive.parent, "archive", command, archive.name, *map(str, args))


def rows(file: Path, sql: str) -> list[tuple]:
    with contextlib.closing(sqlite3.connect(file)) as db:
        return db.execute(sql).fetchall()


def chunk_of(archive: Path, index: int) -> Path:
    return min(path for path in archive.glob("v1/*/*/log/*/*/*") if int(path.name[:20]) >= index)


def test_a_dropped_table_is_found_in_the_log_and_exported(archive, tmp_path):
    *_, drop = answer(run(archive, "log", "--match", "ORDERS"))
    assert drop["changes_schema"] and drop["tables"] == ["orders"]
    (scratch := tmp_path / "tmp").mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tempfile.tempdir", str(scratch))
        patch.setattr("raftify_ffi.cli._archive_restore._POLL_INTERVAL_S", 0.0005)  # it sees every state of the node
        report = answer(run(archive, "export", "before.db", "--to-index", drop["index"] - 1))
    assert report["last_index"] == drop["index"] - 1
    assert rows(tmp_path / "before.db", "SELECT * FROM orders") == [("chair",), ("lamp",)]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["archive", "before.db", "tmp"]
    assert not list(scratch.iterdir())
    assert "before.db exists already" in failure(run(archive, "export", "before.db"), ExitCode.USAGE)
    (tmp_path / "before.db").rename(tmp_path / "new.db-wal")
    assert "new.db-wal exists already" in failure(run(archive, "export", "new.db"), ExitCode.USAGE)


def test_an_export_uses_a_throwaway_secret_whatever_the_variables_say(archive, monkeypatch):
    securities, snapshot = [], Raft.snapshot

    def observed(raft, **arguments):
        securities.append(raft.status.security)
        return snapshot(raft, **arguments)

    monkeypatch.setattr(Raft, "snapshot", observed)
    monkeypatch.setenv("RAFTIFY_SECRET_FILE", "missing")
    monkeypatch.setenv("RAFTIFY_INSECURE", "1")
    answer(run(archive, "export", "new.db"))
    assert securities == ["secret"]


async def test_a_restore_to_a_time_replaces_the_leftover_database(archive, recorded, tmp_path):
    for file in recorded.directory.glob("data.db*"):
        shutil.copy(file, tmp_path)
    store = kit.SqliteStore(tmp_path / "data.db")
    async with restored_node(archive, tmp_path / "new", store, "--to", recorded.chair) as (raft, report):
        assert await kit.SqliteStore.on(raft).query("SELECT * FROM orders") == [("chair",)]
        assert report["to"] == recorded.chair
        assert raft.status.commit_index > 10**15 and raft.status.term > 10**12


def test_the_commands_for_other_machines_restore_the_same_cluster(archive, recorded, tmp_path):
    options = "--to", recorded.lamp, "--peers", "1=a:1,2=b:1", "--id", 1, "-o", "table"
    printed = run(archive, "restore", *options).stdout
    assert f"restored the state at {recorded.lamp}" in printed
    second = answer(raftify_cli(tmp_path, *shlex.split(printed.splitlines()[-1])[1:], "--into", "second"))
    assert answer(raftify_cli(tmp_path, "check", "restored/node-1"))["incarnation"] == second["incarnation"]
    assert "restored exists already" in failure(run(archive, "restore", *options), ExitCode.USAGE)


def test_the_log_lists_the_writes_nearest_to_a_time_as_text(archive, recorded):
    done = run(archive, "log", "--around", recorded.lamp, "--limit", 2, "-o", "table")
    assert [line.split(maxsplit=2)[2].rpartition("(")[0] for line in done.stdout.splitlines()] == ["orders "] * 2
    assert "schema change" in done.stdout.splitlines()[1]
    assert "there are more writes" in done.stderr
    lines = run(archive, "log", "--limit", 0, "-o", "table").stdout.splitlines()
    assert len(lines) == 4
    assert "[bold]odd\\x1b[2j (" in lines[-1]
    assert "it covers" in failure(run(archive, "log", "--around", "2 days ago"), ExitCode.USAGE)


@pytest.mark.parametrize("damage", ["missing", "flipped", "truncated", "replaced"])
def test_a_missing_or_damaged_chunk_is_named_and_never_skipped(archive, recorded, tmp_path, damage):
    assert answer(run(archive, "verify"))["whole"]
    chunk = chunk_of(archive, answer(run(archive, "log"))[1]["index"])
    data, name = chunk.read_bytes(), chunk.name[:20]
    chunk.unlink()
    if damage == "replaced":  # only the decoder can notice this
        stem = chunk.relative_to(archive).with_suffix("").as_posix()
        (archive / key_of(stem, [data[:-1]])).write_bytes(data[:-1])
    elif damage != "missing":
        chunk.write_bytes(data[:-1] + (bytes([data[-1] ^ 1]) if damage == "flipped" else b""))
    done = run(archive, "verify")
    assert done.returncode == ExitCode.CORRUPT and name in done.stderr
    for arguments in [("restore", *PEERS), ("restore", *PEERS, "--to", recorded.lamp), ("export", "new.db"), ("log",)]:
        assert name in failure(run(archive, *arguments), ExitCode.CORRUPT)
    assert os.listdir(tmp_path) == ["archive"]
    before = int(chunk.name.split("-")[1]) - 1
    assert answer(run(archive, "restore", *PEERS, "--to-index", before))["last_index"] == before


def test_verify_names_every_problem(archive):
    (base,), writes = archive.glob("v1/*/*/base/*"), answer(run(archive, "log"))
    base.write_bytes(base.read_bytes()[:-1])
    chunks = [chunk_of(archive, write["index"]) for write in (writes[0], writes[2])]
    for chunk in chunks:
        chunk.unlink()
    printed = run(archive, "verify", "-o", "table").stdout.splitlines()
    assert len(printed) == 3
    assert all(name in line for name, line in zip([base.name, *(chunk.name[:20] for chunk in chunks)], printed))
    assert base.name in failure(run(archive, "restore", *PEERS), ExitCode.CORRUPT)


class ChangedNotes(Replicated, name="Notes"):
    number: int
    texts: dict[str, str]

    def __init__(self) -> None:
        self.number, self.texts = 0, {}

    @command
    def put(self, number: int, key: str, value: str | None) -> None:
        self.number = number


async def test_calls_are_listed_by_name_and_their_replay_under_other_code_is_refused(raft_cluster, tmp_path):
    cluster, archive = await raft_cluster(OldNotes, nodes=1), tmp_path / "archive"
    async with archiving(cluster.addrs.values(), archive) as archived:
        await cluster.call(OldNotes.put, 1, "key", "text")
        await archived()
    (write,) = answer(await archive_cli(archive, "log", "--match", "put"))
    assert write["write"] == 'Notes.put {"number": 1, "key": "key", "value": "text"}'
    refusal = failure(await archive_cli(archive, "export", "new.db"), ExitCode.USAGE)
    assert "not the archive of an SQL cluster" in refusal
    with pytest.raises(WrongDirectory, match=r"`Notes\.put` has changed"):
        async with restored_node(archive, tmp_path / "new", ChangedNotes()):
            pass


@pytest.mark.deep
async def test_an_archive_in_s3_is_verified_and_exported(raft_cluster, tmp_path, monkeypatch):
    cluster = await raft_cluster(lambda: kit.SqliteStore(tmp_path / "data.db"), nodes=1)
    db, times = kit.SqliteStore.on(cluster.leader.raft), []
    await db.execute("CREATE TABLE numbers (n)")
    with S3Server(tmp_path) as server:
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        async with archiving(cluster.addrs.values(), server.url) as archived:
            for number in range(20):
                await db.execute("INSERT INTO numbers VALUES (?)", [number])
                times.append(await archived())
        assert answer(raftify_cli(tmp_path, "archive", "verify", server.url))["whole"]
        answer(raftify_cli(tmp_path, "archive", "export", server.url, "new.db", "--to", times[14]))
    assert rows(tmp_path / "new.db", "SELECT n FROM numbers") == [(number,) for number in range(15)]


@pytest.mark.deep
async def test_an_archive_is_listed_and_exported_on_both_sides_of_the_switch_to_pages(raft_cluster, tmp_path):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
        cluster = await raft_cluster(lambda: kit.SqliteStore(tmp_path / "data.db"), nodes=1)
    db, archive = kit.SqliteStore.on(cluster.leader.raft), tmp_path / "archive"
    await db.execute("CREATE TABLE numbers (n)")
    async with archiving(cluster.addrs.values(), archive) as archived:
        await db.execute("INSERT INTO numbers VALUES (7)")
        await db.execute("DELETE FROM numbers")
        await archived()
        (delete,) = answer(await archive_cli(archive, "log", "--match", "delete from"))
        await cluster[1].restart()
        await until(lambda: len(list(archive.glob("v1/*/*/base/*"))) == 2)
        await kit.SqliteStore.on(cluster[1].raft).execute("INSERT INTO numbers VALUES (8)")
        await archived()
    assert len(answer(await archive_cli(archive, "list"))) == 2
    answer(await archive_cli(archive, "export", "latest.db"))
    assert rows(tmp_path / "latest.db", "SELECT n FROM numbers") == [(8,)]
    answer(await archive_cli(archive, "export", "new.db", "--to-index", delete["index"] - 1))
    assert rows(tmp_path / "new.db", "SELECT n FROM numbers") == [(7,)]


@pytest.mark.deep
@pytest.mark.parametrize("stage", ["base", "logs", "sql/data.db"])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
async def test_an_interrupted_export_leaves_nothing_behind(raft_cluster, tmp_path, number, stage):
    cluster = await raft_cluster(lambda: kit.SqliteStore(tmp_path / "data.db"), nodes=1)
    async with archiving(cluster.addrs.values(), tmp_path / "archive") as archived:
        await kit.SqliteStore.on(cluster.leader.raft).execute("CREATE TABLE big AS SELECT randomblob(30000000)")
        await archived()
    (scratch := tmp_path / "scratch").mkdir()
    command_line = [sys.executable, "-m", "raftify_ffi.cli", "archive", "export", "../archive", "new.db"]
    with Process(command_line, scratch, {**os.environ, "TMPDIR": str(scratch)}) as export:
        eventually(f"{stage} exists", lambda: list(scratch.glob(f"raftify-*/{stage}")) or (scratch / "new.db").exists())
        export.interrupt(number)
        code = export.wait(TIMEOUT)
    # On a loaded machine, the signal may arrive after the export has finished.
    assert os.listdir(scratch) == ["new.db"] or (not os.listdir(scratch) and code in (ExitCode.INTERRUPTED, -number))


def test_verify_fails_if_the_latest_period_has_no_base(archive):
    catalog = Catalog(open_destination(archive))
    fill(catalog, replace(catalog.periods()[0], start=999, reason="gap"), marks=[(999, 1)])
    done = run(archive, "verify")
    assert done.returncode == ExitCode.CORRUPT and "the latest state cannot be restored" in done.stderr
