"""Which requests an SQL transaction sends, and which of them wait for a majority."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import RaftConfig, RaftTimeout, Refused
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.format import Action, Request
from raftify_ffi._sql.node import leader as sql_leader
from raftify_ffi._sql.node import write_lock
from raftify_ffi._sql.node.pages import leader as page_leader
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.sql.clusters import Send, connect, intercept, session_of

NEVER_S = 3600.0
SCHEMA = "CREATE TABLE t (id INTEGER PRIMARY KEY, v); CREATE TABLE child (id REFERENCES t); INSERT INTO t VALUES (1, 0)"


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", NEVER_S)
    for module in (sql_leader, page_leader):
        monkeypatch.setattr(module, "BATCH_TIME_LIMIT_S", NEVER_S)


@pytest.mark.parametrize("has_written", [False, True])
async def test_a_deposed_leader_runs_the_statements_of_its_open_transaction_but_commits_nothing(
    raft_cluster: RaftClusters, tmp_path: Path, has_written: bool
) -> None:
    cluster = await raft_cluster(
        lambda n: SqliteStore(tmp_path / f"{n}.db", idle_timeout=NEVER_S),
        raft_config=RaftConfig(election_tick=40, check_quorum=False),  # so that it does not step down
    )
    old, (follower, _) = cluster.leader, cluster.followers
    db = SqliteStore.on(old.raft)
    await db.executescript(SCHEMA)
    tx = await db.begin()
    with cluster.partition([old]):
        await SqliteStore.on(follower.raft).execute("UPDATE t SET v = 'new'", timeout=TIMEOUT)
        assert await tx.query("SELECT v FROM t") == [(0,)]
        with pytest.raises(Refused, match="UNIQUE") as failed:
            await tx.execute("INSERT INTO t VALUES (1, 0)")
        assert failed.value.committed is False and tx.active
        if has_written:
            assert (await tx.execute("UPDATE t SET v = v + 1")).rowcount == 1
        commit = asyncio.create_task(tx.commit(timeout=TIMEOUT))
        assert not (await asyncio.wait([commit], timeout=0.2))[0]
        for call in (db.begin(timeout=0.2), db.query("SELECT v FROM t", timeout=0.2)):
            with pytest.raises(RaftTimeout):
                await call
    with pytest.raises(Refused, match="different result"):
        await commit
    assert await db.query("SELECT v FROM t") == [("new",)]


async def test_a_statement_is_not_run_on_another_copy_of_its_begin(tmp_path: Path) -> None:
    begins: list[Send] = []

    async def network(request: Request, send: Send) -> bytes:
        begins.extend([send] * (request.action is Action.BEGIN))
        return await send()

    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft, connect(raft.addr) as client:
        db, session, leader = SqliteStore.on(client), session_of(client), raft.store._node.opened.leader
        await db.executescript(SCHEMA)
        intercept(client, network)
        assert await session.execute("UPDATE t SET v = v + 1 RETURNING v", begins=True) == [(1,)]
        await leader.discard()
        await SqliteStore.on(raft).execute("UPDATE t SET v = 10")
        leader._lock._ended.clear()
        await begins[0]()
        with pytest.raises(Refused, match="different result"):
            await session.commit()
        assert await db.query("SELECT v FROM t") == [(10,)]


async def test_an_autocommit_write_is_one_request_unless_it_fails_or_must_wait(tmp_path: Path) -> None:
    sent: list[str] = []
    is_waiting = asyncio.Event()

    async def network(request: Request, send: Send) -> bytes:
        sent.append(request.action.name)
        if request.action is Action.BEGIN:
            is_waiting.set()
        return await send()

    store = SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S)
    async with one_node(tmp_path, store) as raft, connect(raft.addr) as client:
        db, session = SqliteStore.on(client), session_of(client)
        await db.executescript(SCHEMA)
        intercept(client, network)
        assert (await session.execute("INSERT INTO t VALUES (5, 0)")).lastrowid == 5
        assert await session.execute("UPDATE t SET v = last_insert_rowid() + changes() RETURNING v") == [(6,), (6,)]
        assert await session.execute("SELECT changes()") == [(2,)]
        await session.execute("INSERT INTO child VALUES (99)")
        assert sent == ["COMMIT"] * 3

        async with SqliteStore.on(raft).begin() as tx:
            waiting = asyncio.create_task(session.execute("UPDATE t SET v = v + 1"))
            await is_waiting.wait()
            await tx.execute("UPDATE t SET v = 10")
        assert (await waiting).rowcount == 2 and sent[3:] == ["COMMIT", "BEGIN", "RUN", "COMMIT"]

        await session.execute("PRAGMA foreign_keys = ON")
        with pytest.raises(Refused, match="FOREIGN KEY"):
            await session.execute("INSERT INTO child VALUES (98)")
        (large,) = await session.execute("INSERT INTO child VALUES (1) RETURNING zeroblob(100000)")
        assert large == (bytes(100_000),)
        assert await db.query("SELECT * FROM t, child") == [(1, 11, 99), (1, 11, 1), (5, 11, 99), (5, 11, 1)]


async def test_a_second_new_leader_also_reserves_the_lock_for_the_replay(raft_cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(write_lock, "_RESERVATION_S", NEVER_S)
    cluster = await raft_cluster(lambda n: SqliteStore(tmp_path / f"{n}.db", idle_timeout=NEVER_S), drain_timeout=0.3)
    first, (second, third) = cluster.leader, cluster.followers
    db = SqliteStore.on(first.raft)
    await db.executescript(SCHEMA)
    async with db.begin(timeout=TIMEOUT) as tx:
        await tx.execute("INSERT INTO t (v) VALUES ('replayed')")
        sql = "INSERT INTO t (v) VALUES ('waited')"
        waiting = asyncio.create_task(SqliteStore.on(third.raft).execute(sql, timeout=TIMEOUT))
        for node in (second, first):
            await asyncio.sleep(0.3)  # the leader's heartbeats carry the hint
            await node.raft.transfer_leader(node.id, timeout=TIMEOUT)
            await until(lambda node=node: node.store._node.opened.leader._lock.reserved_until or waiting.done())
    assert (await waiting).lastrowid == 3


async def test_savepoints_travel_with_the_next_write(tmp_path):
    sent = []

    async def network(request, send):
        sent.append(request.action.name)
        return await send()

    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft, connect(raft.addr) as client:
        db, session = SqliteStore.on(client), session_of(client)
        await db.executescript(SCHEMA)
        intercept(client, network)
        for sql in ("BEGIN IMMEDIATE", "SAVEPOINT a", "UPDATE t SET v = 1", "RELEASE a", "SAVEPOINT b"):
            await session.execute(sql)
        with pytest.raises(Refused, match="no such savepoint: a"):
            await session.execute("RELEASE a")
        with pytest.raises(Refused, match="UNIQUE"):
            await session.execute("INSERT OR FAIL INTO t VALUES (2, 0), (1, 0)")
        for sql in ("ROLLBACK TO b", "RELEASE b", "COMMIT"):
            await session.execute(sql)
        assert sent == ["BEGIN", "RUN", "RUN", "RUN", "COMMIT"]
        assert await db.query("SELECT * FROM t") == [(1, 1)]
