"""Queries on the file of the local node: their guarantees, their results, and the fallback to the network."""

import asyncio
import sqlite3
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, TlsConfig, dbapi
from raftify_ffi.cli._certificates import Authority
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import SLOW_ELECTIONS, free_addrs, one_node, quick_config
from support.polling import TIMEOUT, until
from support.sql.clusters import stores
from support.sql.local_reads import COUNT, connected, run, until_local, warnings_in
from support.sql.local_reads import patient as patient

# ---- results and errors --------------------------------------------------------------------------------------------------


def define(db: Any) -> None:
    db.create_function("double", 1, lambda value: 2 * value, deterministic=True)
    db.create_function("lower", 1, str.lower, deterministic=True)
    db.create_function("coalesce", -1, lambda *_: "ours")
    db.create_function("regexp", 2, lambda *_: "ours")
    db.create_aggregate("total", 1, type("Total", (), {"step": lambda *_: None, "finalize": lambda _: "ours"}))
    db.create_collation("nocase", lambda a, b: (a.lower() > b.lower()) - (a.lower() < b.lower()))


@pytest.mark.usefixtures("patient")
async def test_the_functions_and_limits_are_those_of_the_node(
    raft_cluster: RaftClusters, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    store = SqliteStore(tmp_path / "data.db", on_connect=define, max_result_bytes=10_000, max_write_memory=1 << 20)
    cluster = await raft_cluster(lambda: store, nodes=1)
    await SqliteStore.on(cluster.leader.raft).executescript(
        """CREATE TABLE t (a, b AS (lower(a))); CREATE INDEX doubled ON t (double(a)); INSERT INTO t VALUES ('É');
        CREATE VIEW lowered AS SELECT lower(a) FROM t""",
        timeout=TIMEOUT,
    )
    expected = {
        "SELECT a, upper('a') FROM t": ([("É", "A")], True),
        "SELECT double(2)": ([(4,)], False),
        "SELECT b FROM t": ([("é",)], False),
        "SELECT * FROM lowered": ([("é",)], False),
        "SELECT coalesce(1, 2)": ([("ours",)], False),
        "SELECT total(a) FROM t": ([("ours",)], False),
        "SELECT 'a' REGEXP 'a'": ([("ours",)], False),
        "SELECT a = 'é' COLLATE NOCASE FROM t": ([(1,)], False),
    }
    errors = {"SELECT zeroblob(20000)": "max_result_bytes", "SELECT length(randomblob(70000000))": "too big"}
    async with connected(cluster.addrs[1], cluster.addrs[1]) as db:
        assert {sql: await asyncio.to_thread(run, db, sql) for sql in expected} == expected
        for sql, message in errors.items():
            with pytest.raises(sqlite3.DataError, match=message):
                await asyncio.to_thread(run, db, sql)
    assert not warnings_in(caplog)


@pytest.mark.usefixtures("patient")
async def test_queries_that_need_an_extension_go_to_the_node(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    store = SqliteStore(tmp_path / "data.db", extensions=[pytest.importorskip("sqlite_vec").loadable_path()])
    async with one_node(tmp_path, store) as raft, connected(raft.addr, raft.addr) as db:
        script = "CREATE TABLE t (v); CREATE VIRTUAL TABLE points USING vec0(at float[2])"
        await SqliteStore.on(raft).executescript(script, timeout=TIMEOUT)
        queries = [COUNT, "SELECT count(*) FROM points", "SELECT vec_length('[1, 2]')"]
        found = [await asyncio.to_thread(run, db, sql) for sql in queries]
    assert found == [([(0,)], True), ([(0,)], False), ([(2,)], False)] and not warnings_in(caplog)


@pytest.mark.deep
async def test_a_read_only_client_can_use_a_learner_over_tls(tmp_path: Path) -> None:
    def issue(role: str) -> TlsConfig:
        Authority(tmp_path, 1).provide(role, ["127.0.0.1"], role)
        return TlsConfig(tmp_path / f"{role}.pem", tmp_path / f"{role}-key.pem", tmp_path / "ca.pem")

    (addr,), node, client, store = free_addrs(1), issue("node"), issue("read-only"), stores(tmp_path)
    async with (
        one_node(tmp_path, store(1), tls=node) as leader,
        Raft.build(2, addr, store(2), quick_config(tmp_path, tls=node), {1: leader.addr}),
        connected(leader.addr, addr, f"&tls_cert={client.cert}&tls_key={client.key}&tls_ca={client.ca}") as db,
    ):
        await SqliteStore.on(leader).executescript("CREATE TABLE t (v); INSERT INTO t VALUES (1)", timeout=TIMEOUT)
        assert await asyncio.to_thread(run, db, COUNT) == ([(1,)], False)
        await leader.members.add(2, addr, learner=True)
        assert await until_local(db) == [(1,)]


# ---- falling back --------------------------------------------------------------------------------------------------------


@pytest.mark.deep
async def test_a_node_that_is_cut_off_stops_being_used(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(stores(tmp_path), raft_config=SLOW_ELECTIONS)
    writer, local = SqliteStore.on(cluster.leader.raft), cluster.followers[0]
    await writer.execute("CREATE TABLE t (v)", timeout=TIMEOUT)
    async with connected(cluster.addrs[cluster.leader.id], cluster.addrs[local.id]) as db:
        with db.read_scope():
            await until_local(db)
            with cluster.partition([local]):
                await until(lambda: asyncio.to_thread(run, db, COUNT), lambda found: not found[1])
                await writer.execute("INSERT INTO t VALUES (1)", timeout=TIMEOUT)
                assert await asyncio.to_thread(run, db, COUNT) == ([(1,)], False)
            assert await until_local(db) == [(1,)]


@pytest.mark.deep
async def test_a_damaged_file_is_not_used_until_its_node_has_rebuilt_it(
    raft_cluster: RaftClusters, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    local = cluster.followers[0]
    await SqliteStore.on(cluster.leader.raft).executescript("CREATE TABLE t (v); INSERT INTO t VALUES (1)")
    await cluster.settle()
    await local.restart()  # this empties the write-ahead log
    await cluster.settle()
    with (tmp_path / f"{local.id}.db").open("r+b") as file:
        file.seek(4096)
        file.write(b"\xff" * 4096)
    async with connected(cluster.addrs[cluster.leader.id], cluster.addrs[local.id]) as db:

        async def has_noticed() -> bool:
            assert await asyncio.to_thread(run, db, COUNT) == ([(1,)], False)
            return any("damaged" in text for text in warnings_in(caplog))

        await until_local(db, "SELECT 1")
        await until(has_noticed)
        await local.restart()
        assert await until_local(db) == [(1,)]


@pytest.mark.parametrize("value", ["", "ann", "ann:0", "raftify://ann:1"])
def test_the_option_must_be_an_address(value: str) -> None:
    with pytest.raises(sqlite3.ProgrammingError, match="it must be the HOST:PORT"):
        dbapi.connect(f"raftify://ann:1?local={value}")
