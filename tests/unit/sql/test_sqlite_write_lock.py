"""The write lock is released promptly: by a commit with other writers waiting, a cancellation, or a client's death."""

import asyncio
import logging
import math
import os
import random
import socket
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import RaftServiceClient, Refused
from raftify_ffi._monitor.frame import frame
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.format import Action, Begin, write_request
from raftify_ffi._sql.node import lock_monitor, write_lock
from raftify_ffi._sql.node.limits import WriteLimits
from raftify_ffi.cli import _status
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.sql.clusters import connect, session_of

#: Longer than any test, so that no timeout can release the lock.
NEVER_S = 3600.0
#: The number of commands that a session may send after its oldest unanswered one.
SESSION_WINDOW = 1024


@pytest.mark.parametrize(("from_client", "writers"), [(True, SESSION_WINDOW + 10), (False, 3)])
async def test_a_commit_passes_the_waiting_and_cancelled_writes_of_its_own_client(
    tmp_path: Path, from_client: bool, writers: int
) -> None:
    store = SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S)
    async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr) as client:
        db = SqliteStore.on(client if from_client else raft)
        await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT)
        async with db.begin(timeout=TIMEOUT / 4) as tx:
            unbatched = "INSERT INTO t VALUES (?) RETURNING v"
            waiting = [asyncio.create_task(db.execute(unbatched, [n], timeout=TIMEOUT)) for n in range(writers)]
            await tx.execute("INSERT INTO t VALUES ('first')", timeout=TIMEOUT)
            cancelled = waiting.pop()
            cancelled.cancel()
            await asyncio.wait([cancelled])
        expected = [(n,) for n in range(writers - 1)]
        assert [rows[0] for rows in await asyncio.gather(*waiting)] == expected
        first, *later = await db.query("SELECT v FROM t", timeout=TIMEOUT)
        # A client retries the writes of a long backlog, which can reorder them.
        assert [first, *(sorted(later) if from_client else later)] == [("first",), *expected]


async def test_a_write_that_waits_for_its_own_client_keeps_its_place_before_other_clients(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S)
    async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr) as client:
        db, other = SqliteStore.on(client), SqliteStore.on(raft)
        await other.execute("CREATE TABLE t (v)", timeout=TIMEOUT)
        async with db.begin(timeout=TIMEOUT) as tx:
            waiting = []
            for number, handle in enumerate((db, other, db)):
                waiting.append(
                    asyncio.create_task(handle.execute("INSERT INTO t VALUES (?)", [number], timeout=TIMEOUT))
                )
                for _ in range(2):  # the write has reached the leader before the second statement
                    await tx.query("SELECT 1", timeout=TIMEOUT)
        assert [rows.lastrowid for rows in await asyncio.gather(*waiting)] == [1, 2, 3]


@pytest.mark.parametrize("seed", range(2))
async def test_mixed_writers_with_cancellations_never_block_each_other(tmp_path: Path, seed: int) -> None:
    choices = random.Random(seed)
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S)) as raft:
        db = SqliteStore.on(raft)
        await db.execute("CREATE TABLE t (v UNIQUE, rows_before)", timeout=TIMEOUT)

        async def write(number: int, kind: int) -> int:
            if kind:
                sql = "INSERT INTO t SELECT ?, count(*) FROM t" + " RETURNING v" * (kind - 1)
                await db.execute(sql, [number], timeout=TIMEOUT)
                return number
            async with db.begin(timeout=TIMEOUT) as tx:
                ((count,),) = await tx.query("SELECT count(*) FROM t", timeout=TIMEOUT)
                await tx.execute("INSERT INTO t VALUES (?, ?)", [number, count], timeout=TIMEOUT)
            return number

        tasks: list[asyncio.Task[Any]] = []
        for number in range(80):
            tasks.append(asyncio.create_task(write(number, choices.randrange(3))))
            if choices.random() < 0.3:
                await asyncio.wait([choices.choice(tasks)])
            if choices.random() < 0.3:
                choices.choice(tasks[-6:]).cancel()
        await asyncio.wait(tasks)
        await write(80, 1)
        rows = await db.query("SELECT * FROM t ORDER BY rowid", timeout=TIMEOUT)
        assert {task.result() for task in tasks if not task.cancelled()} <= {number for number, _ in rows}
        assert [count for _, count in rows] == list(range(len(rows)))
        assert not db._calls.gate.transactions and not db._calls.gate._admitted


async def test_an_idle_transaction_keeps_the_lock_while_nobody_waits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(WriteLimits, "heartbeat_timeout", 0.001)
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", idle_timeout=0.001)) as raft:
        db = SqliteStore.on(raft)
        await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT)
        async with db.begin(timeout=TIMEOUT) as tx:
            unrepeatable = await tx.execute("INSERT INTO t VALUES (random()) RETURNING v", timeout=TIMEOUT)
            held = raft.store._node.opened.leader._open
            await until(lambda: held.idle_deadline + 0.2 < held.heartbeat_deadline < math.inf)  # several heartbeats
            async with connect(raft.addr) as client:  # nor do reads, snapshots or other clients' rollbacks end it
                assert await SqliteStore.on(client).query("SELECT * FROM t") == []
                await client.snapshot()
                await client.propose(write_request(b"other", 0, Action.ROLLBACK))
        assert await db.query("SELECT v FROM t", timeout=TIMEOUT) == unrepeatable


@pytest.mark.parametrize("writer", ["other client", "autocommit", "same client", "same session", "no heartbeats"])
async def test_a_waiting_writer_takes_the_lock_of_an_idle_transaction_whose_next_call_replays_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, writer: str
) -> None:
    if writer == "no heartbeats":
        monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", NEVER_S)
    monkeypatch.setattr(WriteLimits, "heartbeat_timeout", 0.05 if writer == "no heartbeats" else NEVER_S)
    store = SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S if writer == "no heartbeats" else 0.05)
    async with one_node(tmp_path, store) as raft, connect(raft.addr, session=writer == "same session") as client:
        db, other = SqliteStore.on(client), SqliteStore.on(raft)
        write = partial((db if writer.startswith("same") else other).execute, timeout=TIMEOUT)
        if writer == "autocommit":
            write = session_of(raft).execute
        await db.executescript("CREATE TABLE t (v); CREATE TABLE unrelated (v)")
        async with db.begin() as tx:
            await tx.execute("INSERT INTO t VALUES ('replayed')")
            await write("INSERT INTO unrelated VALUES (1)")
            assert await tx.query("SELECT count(*) FROM unrelated") == [(1,)]

        tx = await db.begin()
        await tx.execute("INSERT INTO t VALUES ('lost')")
        await write("INSERT INTO t VALUES ('waited')")
        with pytest.raises(Refused, match=r"(idle_timeout|no heartbeat).*call 1 of 1 had a different result") as lost:
            await tx.commit()
        assert lost.value.retryable and lost.value.committed is False
        assert await db.query("SELECT v FROM t") == [("replayed",), ("waited",)]
        assert not db._calls.gate.transactions and not db._calls.gate._admitted


async def test_a_transaction_that_holds_the_lock_for_long_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(lock_monitor, "_NOTICE_INTERVAL_S", 0.01)
    caplog.set_level(logging.INFO, "raftify")
    store = SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S)
    async with one_node(tmp_path, store) as raft:
        db = SqliteStore.on(raft)
        async with db.begin(timeout=TIMEOUT):
            waiting = asyncio.create_task(db.execute("CREATE TABLE t (v)", timeout=TIMEOUT))
            store._node.opened.leader._open.began -= NEVER_S
            await until(lambda: "has held the write lock" in caplog.text)
            await until(lambda: raft.status.store_notice)
            holder = f"a transaction of process {os.getpid()} on {socket.gethostname()} has held the write lock for 36"
            (advice,) = (await _status.look([raft.addr], TIMEOUT)).advice()
            assert str(advice).startswith(holder)
            assert frame(raft.status, None, None, True, 0, is_sql=True)["warnings"][0].startswith(holder)
        await waiting
        await until(lambda: raft.status.store_notice is None)
    assert caplog.text.count("has held the write lock") == 1


@pytest.mark.parametrize("holder_dies", [False, True])
async def test_the_waiters_of_a_lost_host_do_not_each_get_the_lock(tmp_path, monkeypatch, holder_dies):
    monkeypatch.setattr(write_lock, "_SIGN_OF_LIFE_S", 0.2)
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S)) as raft:
        leader, session = raft.store._node.opened.leader, session_of(raft)

        def begin(name, client="lost"):
            request = write_request(name, 1, Action.BEGIN, b"", Begin(client=client), b"", attempts.request_header())
            return asyncio.ensure_future(raft.propose(request, timeout=TIMEOUT))

        await begin(b"holder")
        dead = [begin(b"%d" % number, f"process {number % 2} on lost") for number in range(4)]
        await until(lambda: len(leader._lock._waiters) == 4)
        healthy = asyncio.create_task(session.execute("CREATE TABLE t (v)"))
        await until(lambda: len(leader._lock._waiters) == 5)
        if holder_dies:
            leader._open.heartbeat_deadline = 0
            dead.append(begin(b"late"))
        else:
            await raft.propose(write_request(b"holder", 0, Action.ROLLBACK))
        await healthy
        outcomes = await asyncio.gather(*dead, return_exceptions=True)
        assert [isinstance(one, Refused) for one in outcomes[:4]] == [holder_dies, True, True, True]
