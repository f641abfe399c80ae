"""SQL writes under delayed requests, interrupts, malformed commands and competing writers."""

import asyncio
import sqlite3
import time
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import RaftServiceClient, RaftTimeout, Refused
from raftify_ffi._calls.caller import Caller
from raftify_ffi._model.prepare import WAIT
from raftify_ffi._sql.commands import with_single_caller_flag, write_statement
from raftify_ffi._sql.errors import NOT_PREPARED
from raftify_ffi._sql.format import Action, read_answers, write_request
from raftify_ffi._sql.legacy.leader import StatementLeader
from raftify_ffi._sql.node import leader as sql_leader
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import one_node
from support.polling import TIMEOUT
from support.sql.clusters import stores
from support.sql.store_driver import Alone, copied, opened

BEGIN = write_request(b"id", 1, Action.BEGIN)


@pytest.fixture
async def db(tmp_path: Path) -> AsyncIterator[Alone]:
    async with opened(tmp_path / "leader.db") as alone:
        yield alone


@pytest.fixture
async def follower(tmp_path: Path) -> AsyncIterator[Alone]:
    async with opened(tmp_path / "follower.db") as alone:
        yield alone


def connection_of(db: Alone) -> sqlite3.Connection:
    assert db.store._node is not None
    return db.store._node.opened.file.db


async def test_a_delayed_begin_does_not_resume_a_transaction_on_a_new_leader(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)")
    await db.propose(BEGIN)  # request 2 ran on the previous leader
    (third,) = await db.propose(write_request(b"id", 3, Action.RUN, write_statement("INSERT INTO t VALUES (3)", ())))
    (commit,) = await db.propose(write_request(b"id", 4, Action.COMMIT))
    assert "leader changed" in str(third) and "leader changed" in str(commit)
    assert await db.run("SELECT * FROM t") == [[]]


async def test_a_snapshot_taken_during_the_first_transaction_can_be_restored(db: Alone, follower: Alone) -> None:
    db.index = follower.index = 5
    await db.propose(BEGIN)
    await follower.methods.restore_chunks(await copied(db))
    await follower.restart()
    assert await follower.run("SELECT 1") == [[(1,)]]


@pytest.mark.usefixtures("sql_statements")
async def test_an_interrupt_while_a_statement_is_inspected_commits_nothing(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)", "INSERT INTO t VALUES (1)")
    connection = connection_of(db)

    def decode(text: bytes) -> str:
        if text == b"Init":  # the first row of EXPLAIN
            connection.interrupt()
        return text.decode()

    connection.text_factory = decode
    (result,) = await db.run(["INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)"])
    assert isinstance(result, Refused)
    assert await db.ask("SELECT v FROM t") == [(1,)]


@pytest.mark.usefixtures("sql_statements")
async def test_an_interrupt_does_not_hide_the_row_ids_of_a_table(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)", "SELECT 1")
    connection = connection_of(db)
    connection.set_trace_callback(lambda sql: connection.interrupt() if "max(rowid)" in sql else None)
    await db.run("INSERT INTO t VALUES (1)")
    connection.set_trace_callback(None)
    (answer,) = await db.propose(with_single_caller_flag(write_statement("INSERT INTO t (rowid) VALUES (7)", ()), 1))
    assert read_answers(answer)[1].lastrowid == 7


async def test_malformed_commands_are_rejected(db: Alone) -> None:
    insert = "INSERT INTO t VALUES (?)"
    await db.run("CREATE TABLE t (v)", [(insert, [1])], [(insert, [2])])
    too_large = msgpack.encode([[insert, [2**63]]])
    too_deep = BEGIN[:2] + b"\x96" + BEGIN[3:] + b"\x91" * 200_000 + b"\x01"
    for command in (too_large, too_deep):
        assert isinstance((await db.propose(command))[0], Refused)


async def test_leading_whitespace_does_not_change_a_result(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)", " INSERT INTO t VALUES (1)")
    (answer,) = await db.propose(with_single_caller_flag(write_statement("INSERT INTO t VALUES (1)", ()), 1))
    assert read_answers(answer)[1].lastrowid == 2


@pytest.mark.parametrize("sql", ["EXPLAIN SELECT * FROM f", "EXPLAIN QUERY PLAN PRAGMA recursive_triggers = ON"])
@pytest.mark.usefixtures("sql_statements")
async def test_an_explain_that_depends_on_the_node_is_not_logged(db: Alone, sql: str) -> None:
    await db.run("CREATE VIRTUAL TABLE f USING fts5(v)")
    _, beside_a_write = await db.run(sql, ["INSERT INTO f VALUES ('a')", sql])
    assert isinstance(beside_a_write, Refused) and "query()" in str(beside_a_write)
    assert len(db.log) == 1
    assert await db.run("PRAGMA recursive_triggers") == [[(0,)]]


@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.usefixtures("sql_statements")
async def test_a_command_that_an_older_leader_logged_is_harmless_anywhere_in_the_log(
    db: Alone, tmp_path: Path, format: int
) -> None:
    """It is rejected in format 2, and runs by the old rules if the log gives it format 1."""
    insert = "INSERT INTO t VALUES ('prepared')"
    await db.run("CREATE TABLE t (v)")
    for _ in range(3):
        await db.run(insert)
    unprepared = [write_statement("INSERT INTO t VALUES ('old')", ()), BEGIN, b"\xc1E\x00", b""]
    for at in range(1, len(db.log) + 1):
        found = []
        for is_leader in (False, True):
            async with opened(tmp_path / f"{at}-{is_leader}.db") as node:
                if is_leader or format == 1:  # one by one, with uncommitted work in between
                    outcomes = await node.replay(*db.log[:at])
                    if is_leader:
                        await node.prepare(write_statement(insert, ()))
                    node.format = format
                    for command in unprepared:
                        outcomes += await node.replay(command)
                    node.format = 2
                    await node.restart()
                    outcomes += await node.replay(*db.log[at:], db.log[-1])
                else:
                    outcomes = await node.replay(*db.log[:at], *unprepared, *db.log[at:], db.log[-1])
                found.append((list(map(str, outcomes)), node.rows()))
                assert len(outcomes) == len(db.log) + len(unprepared) + 1
                assert await node.ask("SELECT count(*) FROM t WHERE v = 'old'") == [(format == 1,)]
                if format == 2:
                    assert [one.code for one in outcomes[at : at + 4]] == [NOT_PREPARED] * 4
        assert found[0] == found[1]


@pytest.mark.usefixtures("sql_statements")
async def test_a_write_that_an_older_leader_logged_is_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        db = SqliteStore.on(raft)
        await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT)

        def log_unchanged(_: StatementLeader, batch: Any) -> list[bytes]:
            monkeypatch.undo()
            return [proposal.command for proposal in batch.proposals]

        monkeypatch.setattr(StatementLeader, "prepare", log_unchanged)
        assert (await db.execute("INSERT INTO t VALUES (1)", timeout=TIMEOUT)).lastrowid == 1
        assert await db.query("SELECT * FROM t", timeout=TIMEOUT) == [(1,)]


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("INSERT INTO t VALUES (1), (2) RETURNING zeroblob(9000000)", ()),
        ("WITH c AS (SELECT $a(() ) INSERT INTO t VALUES (1)", {"a(()": 1}),  # it is mistaken for a read
    ],
)
@pytest.mark.usefixtures("sql_statements")
async def test_a_statement_that_is_rejected_after_its_changes_ends_the_transaction(
    db: Alone, sql: str, parameters: Any
) -> None:
    await db.run("CREATE TABLE t (v)")
    run = write_request(b"id", 2, Action.RUN, write_statement(sql, parameters))
    _, rejected, commit = await db.propose(BEGIN, run, write_request(b"id", 3, Action.COMMIT))
    assert not rejected.data["in_transaction"] and "rolled back" in str(commit)
    assert await db.run("SELECT * FROM t") == [[]]


async def test_heartbeats_keep_the_lock_of_a_transaction(db: Alone) -> None:
    await db.propose(BEGIN)
    tx, write = db.store._node.opened.leader._open, write_statement("CREATE TABLE t (v)", ())
    tx.heartbeat_deadline = 0
    assert (await db.prepare(write, write_request(b"id", 0, Action.HEARTBEAT)))[0] is WAIT
    assert await db.prepare(write) == [WAIT]
    tx.heartbeat_deadline = 0
    assert type((await db.propose(write))[0]) is bytes
    assert "no heartbeat" in str((await db.propose(write_request(b"id", 2, Action.COMMIT)))[0])


@pytest.mark.parametrize("stall_s", [4, 60], ids=["heartbeat timeout", "idle timeout"])
async def test_a_stalled_leader_waits_for_the_holders_queued_requests(
    db: Alone, monkeypatch: pytest.MonkeyPatch, stall_s: int
) -> None:
    await db.propose(BEGIN)
    monkeypatch.setattr(sql_leader, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + stall_s))
    write = write_statement("CREATE TABLE t (v)", ())
    assert await db.prepare(write) == [WAIT]

    await db.propose(write_request(b"id", 2, Action.RUN, write), write_request(b"id", 3, Action.COMMIT))
    assert await db.ask("SELECT * FROM t") == []


async def test_a_repeated_commit_reports_the_outcome_of_the_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        db, propose = SqliteStore.on(raft), Caller.propose

        async def lose_answer(*args: Any, **kwargs: Any) -> bytes:
            await propose(*args, **kwargs)
            raise RaftTimeout("the answer was lost", committed=None)

        with pytest.raises(Refused) as again:
            async with db.begin(timeout=TIMEOUT) as tx:
                await tx.execute("CREATE TABLE t (v)")
                monkeypatch.setattr(Caller, "propose", lose_answer)
                with pytest.raises(RaftTimeout):
                    await tx.commit()
        assert again.value.committed is None
        assert await db.query("SELECT * FROM t") == []


@pytest.mark.usefixtures("sql_statements")
async def test_a_rejection_survives_a_snapshot_on_the_follower_that_waits_for_it(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    offered: asyncio.Queue[bytes] = asyncio.Queue()
    prepare, is_holding = StatementLeader.prepare, False
    wakes: list[Any] = []

    def hold(self: StatementLeader, batch: Any) -> Any:
        if not is_holding:
            return prepare(self, batch)
        wakes.append(batch.wake)
        for proposal in batch.proposals:
            offered.put_nowait(proposal.command)
        return [WAIT] * len(batch.proposals)

    monkeypatch.setattr(StatementLeader, "prepare", hold)
    cluster = await raft_cluster(stores(tmp_path))
    leader, follower = cluster.leader, cluster.followers[0]
    async with RaftServiceClient.connect(follower.raft.addr) as client:
        callers = [SqliteStore.on(one) for one in (follower.raft, client, leader.raft)]
        await callers[0].executescript("CREATE TABLE t (v UNIQUE); INSERT INTO t VALUES (1)", timeout=TIMEOUT)
        is_holding = True
        inserts = [one.execute(f"INSERT INTO t VALUES (1) -- {n}", timeout=TIMEOUT) for n, one in enumerate(callers)]
        errors = asyncio.gather(*inserts, return_exceptions=True)
        waiting: set[bytes] = set()
        while len(waiting) < len(callers):
            waiting.add(await offered.get())
        await leader.raft.repair(leader.id, timeout=TIMEOUT)
        is_holding = False
        wakes[-1]()
        for error in await errors:
            assert isinstance(error, Refused), error
            assert (error.code, error.committed) == ("sqlite3.IntegrityError", False)
            assert str(error) == "UNIQUE constraint failed: t.v"
