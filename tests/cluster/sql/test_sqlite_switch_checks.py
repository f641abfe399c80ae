"""The checks that each member makes before SQL switches from statements to pages."""

import asyncio
import os
import sqlite3
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import InvalidConfig, Refused
from raftify_ffi._capacity.plan import AMPLE_PLAN, DiskPlan
from raftify_ffi._model.store_interface import SwitchRequest
from raftify_ffi._model.store_kind import SQL_PAGES_VERSION
from raftify_ffi._sql.node_store import SqlNodeStore
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import Node, RaftClusters
from support.harness import LoopCluster
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli
from support.sql.clusters import pages_of
from support.sql.store_driver import opened

REQUEST_PAGES = SqlNodeStore._request_pages
USERS = [
    "CREATE TABLE users (id INTEGER PRIMARY KEY, mail TEXT)",
    "CREATE UNIQUE INDEX by_mail ON users (mail)",
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) "
    "INSERT INTO users SELECT i, 'user' || i || '@example.org' FROM n",
]
CHECK_ON_NOW = "CREATE TABLE events (day CHECK (day <= date('now')))"
VIEW = ["CREATE TABLE t (a, b)", "CREATE VIEW v AS SELECT a, b FROM t"]


def needs_sql(sql: str) -> Any:
    """Skips a case unless Python's SQLite still accepts this."""
    with closing(sqlite3.connect(":memory:")) as db:
        try:
            db.executescript(sql)
            return ()
        except sqlite3.Error:
            return pytest.mark.skipif(True, reason=f"Python's SQLite rejects {sql} too")


VIEWS_HAVE_ROW_IDS = needs_sql("CREATE VIEW v AS SELECT 1; SELECT rowid FROM v")


def change_index_page(path: Path, change: Callable[[bytes], bytes]) -> None:
    data = path.read_bytes()
    pages = (data[at : at + 4096] for at in range(4096, len(data), 4096))
    page = next(page for page in pages if page[0] == 10 and b"user123@" in page)
    with path.open("r+b") as file:
        file.seek(data.index(page))
        file.write(change(page))


def zeroed(page: bytes) -> bytes:
    return bytes(len(page))


def misspelt(page: bytes) -> bytes:
    return page.replace(b"user123@example", b"user123@exbmple")


def limit_free_space(monkeypatch: pytest.MonkeyPatch, free: dict[Path, int]) -> None:
    """Makes these directories report that many free bytes."""
    statvfs = os.statvfs

    def limited(path: Any) -> os.statvfs_result:
        if Path(path) not in free:
            return statvfs(path)
        return os.statvfs_result((1, 1, 1 << 40, free[Path(path)], free[Path(path)], *statvfs(path)[5:]))

    monkeypatch.setattr(os, "statvfs", limited)


async def write_file(path: Path, statements: list[str]) -> None:
    """Needs the fixture `sql_statements`."""
    async with opened(path) as db:
        for sql in statements:
            assert await db.run(sql) == [[]], sql


async def blocker_of(path: Path, monkeypatch: pytest.MonkeyPatch, members: int = 3, **options: Any) -> str | None:
    monkeypatch.setattr(SqlNodeStore, "_request_pages", REQUEST_PAGES)
    (directory := path.with_name("node-1")).mkdir(exist_ok=True)
    async with opened(path, **options) as db:
        return await db.methods.check_switch(SwitchRequest(0, directory, range(1, members + 1)))


@pytest.mark.usefixtures("sql_statements")
@pytest.mark.parametrize(
    ("statements", "says"),
    [
        ([CHECK_ON_NOW], 'table "events" calls date()'),
        (["CREATE TABLE t (a, CONSTRAINT c CHECK (a IS NULL OR a < (\"JulianDay\" ( ) + 1)))"], "julianday()"),
        (["CREATE TABLE t (a CHECK (a <= strftime(lower('%Y'))))"], "strftime()"),
        (["CREATE TABLE t (a CHECK (datetime(coalesce(a, 'Now'), '+1 day') > 0))"], "datetime()"),
        (["CREATE TABLE t (a)", "ALTER TABLE t ADD b CHECK (b < time('now'))"], "time()"),
        pytest.param([*VIEW, 'CREATE VIEW "a\x1b" AS SELECT rowid FROM v'], 'SELECT from the view "a\\x1b" fails', marks=VIEWS_HAVE_ROW_IDS),
        *(
            pytest.param([*VIEW, f"CREATE TRIGGER g {event} BEGIN {body}; END"], says, marks=VIEWS_HAVE_ROW_IDS)
            for event, body, says in [
                ("AFTER INSERT ON T", "SELECT rowid FROM v", 'INSERT into the table "t" (triggers: "g") fails with "no such column: rowid"'),
                ("BEFORE DELETE ON t", "SELECT rowid FROM (SELECT a FROM t)", 'DELETE from the table "t"'),
                ("INSTEAD OF UPDATE OF b ON v", "UPDATE t SET b = 1 WHERE rowid = old.rowid", 'UPDATE of the view "v"'),
            ]
        ),
    ],
)  # fmt: skip
async def test_a_schema_that_the_bundled_sqlite_rejects_blocks_the_switch_unless_overridden(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, statements: list[str], says: str
) -> None:
    await write_file(path := tmp_path / "data.db", statements)
    assert says in (blocker := await blocker_of(path, monkeypatch)) and "skip_schema_check" in blocker
    assert await blocker_of(path, monkeypatch, skip_schema_check=True) == ""
    assert sorted(file.name for file in tmp_path.iterdir()) == ["data.db", "node-1"]


@pytest.mark.usefixtures("sql_statements")
@pytest.mark.parametrize("sql", [pytest.param("CREATE VIEW v AS SELECT 0x1g", marks=needs_sql("SELECT 0x1g"))])
async def test_a_schema_that_the_bundled_sqlite_cannot_read_cannot_be_overridden(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sql: str
) -> None:
    await write_file(path := tmp_path / "data.db", [sql])
    blocker = await blocker_of(path, monkeypatch, skip_schema_check=True)
    assert "cannot read the schema" in blocker and "(v)" in blocker


@pytest.mark.usefixtures("sql_statements")
async def test_an_unusual_but_valid_database_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    statements = [
        *USERS,
        'CREATE TABLE "a ""b" (id INTEGER PRIMARY KEY AUTOINCREMENT, at DEFAULT (date(\'now\')) CHECK (date(at) < CURRENT_DATE), '
        "date CHECK (date IN ('now', strftime('%Y', at))), mail REFERENCES users (mail) ON UPDATE CASCADE CHECK (mail REGEXP '@'))",
        "CREATE TABLE keyed (k PRIMARY KEY, v, g AS (v + 1), s AS (v * 2) STORED) WITHOUT ROWID",
        "CREATE INDEX computed ON keyed (round(v, 2)) WHERE g > 0",
        "CREATE VIRTUAL TABLE words USING fts5(mail, content=users, content_rowid=id)",
        "CREATE VIRTUAL TABLE older USING fts4(content=users)",
        "CREATE VIRTUAL TABLE terms USING fts5vocab(words, row)",
        "CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)",
        "CREATE TABLE boxes_data (v)",
        "CREATE TRIGGER indexes AFTER UPDATE ON users BEGIN INSERT INTO words (rowid, mail) VALUES (new.id, datetime('now')); END",
        "CREATE TRIGGER guards BEFORE UPDATE OF v ON keyed BEGIN SELECT RAISE(ABORT, 'no') WHERE new.v < 0; END",
        "CREATE VIEW broken_before AS SELECT * FROM missing",
        "CREATE TRIGGER broken_too AFTER DELETE ON keyed BEGIN SELECT missing(); END",
        "INSERT INTO keyed VALUES (CAST(x'ff' AS TEXT), 1.005)",
        "ANALYZE",
    ]
    await write_file(path := tmp_path / "data?#%.db", statements)
    assert await blocker_of(path, monkeypatch) == ""


@pytest.mark.usefixtures("sql_statements")
@pytest.mark.parametrize("change", [zeroed, misspelt])
@pytest.mark.parametrize("has_failing_expression", [False, True])
async def test_a_damaged_index_blocks_the_switch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: Callable[[bytes], bytes], has_failing_expression: bool
) -> None:
    failing = [
        "CREATE TABLE {0} (v)",
        "INSERT INTO {0} VALUES ('{{')",
        "CREATE INDEX {0}_v ON {0} (v) WHERE trim(v) > ''",
    ]
    others = [sql.format(name) for name in "az" for sql in failing] if has_failing_expression else []
    await write_file(path := tmp_path / "data.db", [*others[:3], *USERS, *others[3:]])
    with closing(sqlite3.connect(path)) as db:
        db.executescript("PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, 'trim', 'json')")
    assert await blocker_of(path, monkeypatch) == ""
    change_index_page(path, change)
    assert f"{path} is damaged" in await blocker_of(path, monkeypatch, skip_schema_check=True)


@pytest.mark.usefixtures("sql_statements")
async def test_the_disk_needs_room_for_the_copies_of_each_member_on_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await write_file(
        path := tmp_path / "data.db", ["CREATE TABLE t (v)", *["INSERT INTO t VALUES (zeroblob(1e6))"] * 10]
    )
    limit_free_space(monkeypatch, free := {})

    async def fits(megabytes: int, members: int = 3) -> bool:
        free[tmp_path / "node-1"] = megabytes * 10**6 + DiskPlan(1 << 40).reserve
        blocker = await blocker_of(path, monkeypatch, members)
        assert not blocker or "free some disk space" in blocker
        return not blocker

    assert [await fits(29), await fits(31), await fits(9, 1), await fits(11, 1)] == [False, True, False, True]
    (snapshots := tmp_path / "node-1" / "snapshots").mkdir()
    (snapshots / "1.snapshot").write_bytes(path.read_bytes())
    assert [await fits(19), await fits(21)] == [False, True]
    (tmp_path / "node-2").mkdir()
    assert [await fits(39), await fits(42)] == [False, True]


@pytest.mark.usefixtures("sql_statements")
async def test_the_switch_keeps_the_reserve_that_was_set(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    await write_file(path := tmp_path / "data.db", ["CREATE TABLE t (v)"])
    limit_free_space(monkeypatch, {tmp_path / "node-1": 10 << 20})
    assert "free some disk space" in await blocker_of(path, monkeypatch)
    async with opened(path, plan=replace(AMPLE_PLAN, disk_reserve=1 << 20)) as db:
        assert await db.methods.check_switch(SwitchRequest(0, tmp_path / "node-1", [1])) == ""


def test_the_override_must_be_a_boolean() -> None:
    with pytest.raises(InvalidConfig, match="skip_schema_check must be True or False, not 'no'"):
        SqliteStore("data.db", skip_schema_check="no")


async def older_cluster(
    raft_cluster: RaftClusters, directory: Path, statements: list[str], options: dict[str, Any] | None = None
) -> LoopCluster[SqliteStore]:
    """Returns a cluster that replicates statements. Each node is upgraded at its next start."""
    with pytest.MonkeyPatch.context() as older:
        older.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
        cluster = await raft_cluster(lambda node_id: SqliteStore(directory / f"{node_id}.db", **(options or {})))
    await SqliteStore.on(cluster.leader.raft).transaction(statements, timeout=TIMEOUT)
    await cluster.settle()
    return cluster


async def blocked(node: Node[Any], text: str) -> None:
    await until(lambda: node.status.switch_blocker or "", lambda blocker: text in blocker)


async def assert_works_on_statements(cluster: LoopCluster[SqliteStore], format: int) -> None:
    await cluster.wait_settled()
    await SqliteStore.on(cluster.leader.raft).execute("PRAGMA user_version = 1", timeout=TIMEOUT)
    await cluster.leader.raft.verify(timeout=TIMEOUT)
    assert {(node.status.format.active, node.status.versions.in_force) for node in cluster.nodes} == {(format, 2)}


async def assert_switches(cluster: LoopCluster[SqliteStore], directory: Path) -> None:
    await until(lambda: all(node.status.versions.in_force == SQL_PAGES_VERSION for node in cluster.nodes))
    await SqliteStore.on(cluster[1].raft).execute("VACUUM", timeout=TIMEOUT)
    await cluster.settle()
    assert [node.status.switch_blocker for node in cluster.nodes] == [None] * 3
    assert len({pages_of(directory / f"{node.id}.db") for node in cluster.nodes}) == 1


async def test_a_cluster_keeps_working_and_says_what_to_fix_until_it_can_switch(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    cluster = await older_cluster(raft_cluster, tmp_path, [CHECK_ON_NOW])
    await cluster.restart_all()
    for node in cluster.nodes:
        await blocked(node, 'table "events"')
    await assert_works_on_statements(cluster, format=2)
    for command in ("status", "health"):
        result = await asyncio.to_thread(raftify_cli, tmp_path, command, cluster.addrs[1], "-o", "table")
        assert result.returncode == 0, result.stderr
        said = " ".join(result.stdout.split())
        assert "nodes 1, 2, 3: SQL cannot switch to pages yet" in said and "skip_schema_check" in said
    await SqliteStore.on(cluster[1].raft).execute("DROP TABLE events", timeout=TIMEOUT)
    await assert_switches(cluster, tmp_path)


@pytest.mark.usefixtures("sql_statements")
async def test_an_operator_can_switch_despite_the_schema(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await older_cluster(raft_cluster, tmp_path, [CHECK_ON_NOW], {"skip_schema_check": True})
    monkeypatch.setattr(SqlNodeStore, "_request_pages", REQUEST_PAGES)
    await cluster.restart_all()
    await assert_switches(cluster, tmp_path)
    with pytest.raises(Refused, match="non-deterministic use of date"):
        await SqliteStore.on(cluster[1].raft).execute("INSERT INTO events VALUES ('2001-01-01')", timeout=TIMEOUT)


@pytest.mark.usefixtures("sql_statements")
@pytest.mark.parametrize("after_first_check", [False, True])
async def test_a_damaged_leader_does_not_copy_its_file(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, after_first_check: bool
) -> None:
    cluster = await older_cluster(raft_cluster, tmp_path, USERS)
    monkeypatch.setattr(SqlNodeStore, "_request_pages", REQUEST_PAGES)
    await cluster[1].stop()
    if not after_first_check:
        change_index_page(tmp_path / "1.db", misspelt)
    await cluster[1].start()
    await cluster[2].restart()
    await cluster.transfer(cluster[1])
    if after_first_check:
        await until(lambda: cluster[1].status.switch_blocker is None)
        change_index_page(tmp_path / "1.db", misspelt)
    await cluster[3].restart()
    await blocked(cluster[1], "1.db is damaged (row 123 missing from index by_mail)")
    await until(lambda: cluster[2].status.switch_blocker is None and cluster[3].status.switch_blocker is None)
    await assert_works_on_statements(cluster, format=3 if after_first_check else 2)
    await cluster[1].stop()
    for file in tmp_path.glob("1.db*"):
        file.unlink()
    await cluster[1].start()
    await assert_switches(cluster, tmp_path)


@pytest.mark.usefixtures("sql_statements")
async def test_one_member_with_a_small_disk_keeps_the_option_to_roll_back(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await older_cluster(raft_cluster, tmp_path, USERS)
    monkeypatch.setattr(SqlNodeStore, "_request_pages", REQUEST_PAGES)
    for node in cluster.nodes[:2]:
        await node.restart()
        await until(lambda: node.status.switch_blocker is None)  # noqa: B023
    limit_free_space(monkeypatch, free := {Path(cluster[2].raft.config.log_dir, "node-2"): 1 << 20})
    await blocked(cluster[2], "has 1.0 MiB free")
    await until(lambda: SQL_PAGES_VERSION not in cluster[1].status.versions.known[2])
    await cluster[3].restart()
    await until(lambda: cluster[1].status.format.waiting_for == (2,))
    await assert_works_on_statements(cluster, format=2)
    result = await asyncio.to_thread(raftify_cli, tmp_path, "status", cluster.addrs[1], "-o", "table")
    assert "waiting for node 2 (not ready for the switch to pages)" in " ".join(result.stdout.split())
    free.clear()
    await assert_switches(cluster, tmp_path)
