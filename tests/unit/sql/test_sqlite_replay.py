"""A transaction that has lost the write lock is replayed, if and only if its caller cannot notice."""

import asyncio
import contextlib
import gc
import weakref
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from raftify_ffi import Closed, LeadershipLost, RaftError, RaftServiceClient, RaftTimeout, Refused
from raftify_ffi._calls.caller import caller_of
from raftify_ffi._sql.client import attempts, replay
from raftify_ffi._sql.client.transactions import abort
from raftify_ffi._sql.errors import Rollback
from raftify_ffi._sql.format import LARGE_MESSAGE_BYTES, Action, Request, write_request
from raftify_ffi._sql.node import leader
from raftify_ffi._util.cancel_scope import cancel_all
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.sql.clusters import Send, connect, intercept, session_of
from support.sql.replay import NEVER_S, SCHEMA


class Site:
    """A node with a client. `lose` does to its open transaction what a change of leader does."""

    def __init__(self, raft: Any, client: RaftServiceClient) -> None:
        self.client, self.db, self.other = client, SqliteStore.on(client), SqliteStore.on(raft)
        self.leader = raft.store._node.opened.leader

    async def lose(self, *writes: str) -> None:
        await self.leader.discard()
        for sql in writes:
            await self.other.execute(sql, timeout=TIMEOUT)

    async def interrupt(self, reason: Rollback = Rollback.LEADER_CHANGED) -> None:
        """Ends the open transaction on the thread that serves its heartbeats."""
        await self.leader._file.workers.write(partial(self.leader._abort, reason))


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", NEVER_S)  # a heartbeat could race with `lose`
    monkeypatch.setattr(attempts, "_ROLLBACK_TIMEOUT_S", TIMEOUT)
    store = SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S)
    async with one_node(tmp_path, store) as raft, connect(raft.addr) as client:
        await SqliteStore.on(client).executescript(SCHEMA)
        yield Site(raft, client)


async def test_a_replay_repeats_savepoints_and_failed_statements(site: Site) -> None:
    async with site.db.begin() as tx:
        await tx.executescript("INSERT INTO t VALUES (2, random()); SAVEPOINT s; DELETE FROM t")
        await site.lose()
        await tx.execute("ROLLBACK TO s")
        with pytest.raises(Refused, match="UNIQUE"):
            await tx.execute("INSERT OR FAIL INTO t VALUES (3, 0), (1, 0)")
        await site.lose("UPDATE t SET v = 'not seen'")
        assert await tx.query("SELECT id FROM t") == [(1,), (2,), (3,)]
        await site.lose()
    assert await site.db.query("SELECT id, v = 'not seen' FROM t") == [(1, 1), (2, 0), (3, 0)]


async def test_a_replay_of_a_failed_statement_is_freed_without_a_collection(site: Site) -> None:
    gc.disable()
    try:
        async with site.db.begin() as tx:
            with contextlib.suppress(Refused):
                await tx.execute("INSERT INTO t VALUES (1, 0)")
            await site.lose()
            await tx.execute("INSERT INTO t VALUES (2, 0)")

        journal = weakref.ref(tx._journal)
        del tx
        await until(lambda: journal() is None)
    finally:
        gc.enable()


async def test_a_replay_ends_at_the_first_different_result(site: Site) -> None:
    for sql, write in [
        ("SELECT v FROM t WHERE id = 1", "UPDATE t SET v = 0.0"),
        ("UPDATE t SET v = 1", "INSERT INTO t VALUES (2, 0)"),
        ("INSERT INTO t (v) VALUES (1)", "INSERT INTO t VALUES (3, 0)"),
        ("INSERT INTO t VALUES (3, 1)", "DELETE FROM t WHERE id = 3"),
        ("INSERT OR ROLLBACK INTO t VALUES (3, 1)", "INSERT INTO t VALUES (3, 0)"),
        ("SELECT random()", "SELECT 1"),
    ]:
        tx = await site.db.begin()
        await tx.execute("UPDATE commits SET names = 'lost'")
        with contextlib.suppress(Refused):
            await tx.execute(sql)
        await site.lose(write)
        for call in (partial(tx.execute, "SELECT 1"), tx.commit):
            with pytest.raises(Refused, match=r"leader changed.*call 2 of 2 had a different result") as lost:
                await call()
            assert (lost.value.code, lost.value.committed) == ("sqlite3.OperationalError", False)
            assert lost.value.retryable and not tx.active
    assert await site.other.execute("SELECT names FROM commits") == [("",)]


@pytest.mark.parametrize(("is_read", "children"), [(True, 0), (False, 1), (True, 1)])
async def test_a_replay_must_reproduce_total_changes_once_it_was_read(site: Site, is_read: bool, children: int) -> None:
    session = session_of(site.client)
    await session.execute("CREATE TRIGGER touch AFTER UPDATE ON t BEGIN UPDATE child SET parent = 1; END")
    await session.execute("INSERT INTO t VALUES (2, 0)")
    await session.execute("UPDATE t SET v = 1 WHERE id = 1", begins=True)
    assert not is_read or session.total_changes == 2
    await site.lose(*["INSERT INTO child VALUES (1)"] * children)
    if is_read and children:
        with pytest.raises(Refused, match="total_changes was different"):
            await session.commit()
        assert session.total_changes == 2
    else:
        await session.commit()
        assert await session.execute("SELECT changes(), total_changes()") == [(1, 2 + children)]


async def test_a_transaction_is_not_replayed_above_the_limit_or_after_a_failed_commit(site: Site) -> None:
    tx = await site.db.begin()
    for _ in range(2):
        await tx.query("SELECT length(?)", [bytes(replay.MAX_JOURNAL_BYTES // 2)])
    assert not tx._journal._steps
    await site.lose()
    with pytest.raises(Refused, match="exceed 16 MiB") as large:
        await tx.commit()

    tx = await site.db.begin()
    await tx.execute("INSERT INTO child VALUES (2)")
    with pytest.raises(Refused, match="FOREIGN KEY"):
        await tx.commit()
    await site.lose("INSERT INTO t VALUES (2, 0)")
    with pytest.raises(Refused, match="earlier commit has failed") as failed:
        await tx.execute("SELECT 1")
    assert large.value.retryable and failed.value.retryable
    assert await site.db.query("SELECT * FROM child") == []


async def test_a_session_counts_rows_itself_if_the_leader_reports_no_counters(site: Site) -> None:
    session = session_of(site.client)
    begin = site.leader._begin
    await session.execute("INSERT INTO t VALUES (2, 0)", begins=True)
    site.leader._begin = lambda id, options: begin(id, replace(options, total_changes=None))  # as with statements
    await site.lose()
    await session.execute("INSERT INTO t VALUES (3, 0), (4, 0)")
    await session.commit()
    assert await session.execute("SELECT changes(), total_changes(), last_insert_rowid()") == [(2, 3, 4)]


async def test_a_transaction_that_began_with_reads_is_replayed_only_on_unchanged_data(site: Site) -> None:
    session = session_of(site.client)
    for writes in ([], ["UPDATE t SET v = v + 10"]):
        await session.execute("SAVEPOINT a")
        ((value,),) = await session.execute("SELECT v FROM t")
        await session.execute("UPDATE t SET v = ?", [[value + 1]])
        await site.lose(*writes)
        with pytest.raises(Refused, match="has written since") if writes else contextlib.nullcontext():
            await session.execute("RELEASE a")
    assert await site.db.query("SELECT v FROM t") == [(11,)]


async def test_a_statement_that_commits_by_itself_runs_again_whatever_its_result(site: Site) -> None:
    writes = ["INSERT INTO t VALUES (2, 'other')"]

    async def network(request: Request, send: Send) -> bytes:
        if request.action is Action.COMMIT and request.id and writes:
            await site.lose(writes.pop())
        return await send()

    intercept(site.client, network)
    insert = "INSERT INTO t (v) VALUES (last_insert_rowid()) RETURNING zeroblob(100000)"  # too large for one request
    assert (await session_of(site.client).execute(insert)).lastrowid == 3
    assert await site.db.query("SELECT * FROM t") == [(1, 0), (2, "other"), (3, 0)]


async def test_a_commit_with_an_unknown_outcome_is_not_replayed(site: Site) -> None:
    async def network(request: Request, send: Send) -> bytes:
        reply = await send()
        if request.action is Action.COMMIT:
            raise LeadershipLost("no reply")
        return reply

    intercept(site.client, network)
    tx = await site.db.begin()
    await tx.execute("UPDATE t SET v = v + 1")
    for _ in range(2):
        with pytest.raises(RaftError) as unknown:
            await tx.commit()
        assert unknown.value.committed is None and not unknown.value.retryable
    assert await site.db.query("SELECT v FROM t") == [(1,)]


async def test_delayed_copies_cannot_continue_a_transaction_on_other_data(site: Site) -> None:
    delayed: dict[Action, tuple[Request, Send]] = {}

    async def network(request: Request, send: Send) -> bytes:
        if request.action in (Action.BEGIN, Action.RUN) and request.action not in delayed:
            delayed[request.action] = request, send
            raise LeadershipLost("no reply")
        return await send()

    intercept(site.client, network)
    tx = await site.db.begin()
    assert await tx.query("SELECT v FROM t") == [(0,)]
    await site.lose("UPDATE t SET v = 10")
    site.leader._lock._ended.clear()
    for _, send in delayed.values():
        with contextlib.suppress(Refused):
            await send()
    write = asyncio.create_task(tx.execute("UPDATE t SET v = 0 + 1"))
    await until(lambda: write.done() or site.leader._timer)
    await site.client.propose(write_request(delayed[Action.BEGIN][0].id, 0, Action.ROLLBACK))
    with pytest.raises(Refused, match="different result"):
        await write


@pytest.mark.parametrize("how", ["cancel", "cancel twice", "rollback"])
async def test_ending_a_transaction_during_its_replay_releases_the_lock(site: Site, how: str) -> None:
    tx, is_replaying = await site.db.begin(), asyncio.Event()
    await tx.execute("UPDATE t SET v = 1")
    await site.lose()

    async def network(request: Request, send: Send) -> bytes:
        reply = await send()
        if request.action is Action.RUN:
            is_replaying.set()
            await asyncio.Event().wait()
        return reply

    intercept(site.client, network)
    commit = asyncio.create_task(tx.commit())
    await is_replaying.wait()
    if how == "rollback":
        await tx.rollback()
    else:
        commit.cancel()
    if how == "cancel twice":
        await until(lambda: attempts._cleanups or commit.done())
        commit.cancel()
    await asyncio.gather(commit, return_exceptions=True)
    await attempts.finish_cleanups()
    assert not tx.active and site.leader._open is None
    assert await site.db.execute("SELECT v FROM t") == [(0,)]


async def test_a_statement_leaves_an_unresponsive_leader(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", 0.01)
    tx, is_lost = await site.db.begin(), asyncio.Event()

    async def network(request: Request, send: Send) -> bytes:
        if request.action is Action.RUN and not is_lost.is_set():
            is_lost.set()
            site.leader.forget_transaction()
            await asyncio.Event().wait()
        return await send()

    intercept(site.client, network)
    await tx.execute("UPDATE t SET v = v + 1", timeout=None)
    await tx.commit()
    assert await site.db.query("SELECT v FROM t") == [(1,)]


async def test_a_transaction_is_retryable_unless_its_own_sql_ended_it(site: Site) -> None:
    async def network(request: Request, send: Send) -> bytes:
        if b"lost" in request.command:
            raise RaftTimeout("no reply; it may still be applied", committed=None)
        return await send()

    intercept(site.client, network)
    async with site.other.begin(timeout=TIMEOUT):
        for waiting in (site.db.begin(timeout=0.3), site.db.execute("DELETE FROM t", timeout=0.3)):
            with pytest.raises(RaftError) as locked:
                await waiting
            assert locked.value.retryable or locked.value.committed is None
    for sql, reason, is_retryable in [
        ("SELECT 'lost'", "did not reply", True),
        ("INSERT OR ROLLBACK INTO t VALUES (1, 1)", "UNIQUE", False),
    ]:
        tx = await site.db.begin()
        for call in (partial(tx.execute, sql), tx.commit):
            with pytest.raises(RaftError, match=reason) as ended:
                await call()
            assert (ended.value.committed, ended.value.retryable) == (False, is_retryable)
            assert "may still" not in str(ended.value)


async def test_cancelling_a_waiting_transaction_does_not_hold_back_the_open_one(site: Site) -> None:
    async def increment(db: Any) -> None:
        async with db.begin(timeout=NEVER_S) as tx:
            await tx.execute("UPDATE t SET v = v + 1")

    async with connect(*caller_of(site.client).addrs, session=True) as in_session:
        for db in (site.db, SqliteStore.on(in_session)):
            async with db.begin() as tx:
                waiting, cancelled = (asyncio.create_task(increment(db)) for _ in range(2))
                for _ in range(2):
                    await tx.query("SELECT 1")
                cancelled.cancel()
                await asyncio.wait([cancelled])
                await tx.execute("UPDATE t SET v = v + 1")
            await waiting
    assert await site.db.query("SELECT v FROM t") == [(4,)]


@pytest.mark.parametrize("time_limit", [NEVER_S, -1.0])
async def test_an_implicit_begin_carries_a_quick_first_statement(
    site: Site, monkeypatch: pytest.MonkeyPatch, time_limit: float
) -> None:
    monkeypatch.setattr(leader, "BATCH_TIME_LIMIT_S", time_limit)
    session, sent = session_of(site.client), []

    async def network(request: Request, send: Send) -> bytes:
        sent.append(request.action.name)
        return await send()

    intercept(site.client, network)
    assert (await session.execute("INSERT INTO t (v) VALUES (changes())", begins=True)).lastrowid == 2
    assert sent == (["BEGIN"] if time_limit > 0 else ["BEGIN", "RUN"])
    await site.lose()
    await session.commit()
    with pytest.raises(Refused, match="UNIQUE"):
        await session.execute("INSERT OR FAIL INTO t VALUES (NULL, 7), (1, 7)", begins=True)
    await session.commit()
    assert await site.db.query("SELECT * FROM t") == [(1, 0), (2, 0), (3, 7)]


async def test_a_heartbeat_precedes_a_large_first_statement_and_its_replay(site: Site) -> None:
    sent = []

    async def network(request: Request, send: Send) -> bytes:
        sent.append(request.action.name)
        return await send()

    intercept(site.client, network)
    async with site.db.begin() as tx:
        for _ in range(2):
            await tx.execute("UPDATE t SET v = ?", [bytes(LARGE_MESSAGE_BYTES)])
        await site.lose()
    assert sent == ["BEGIN", "HEARTBEAT", "RUN", "RUN", "COMMIT"] * 2


# ---- replays between calls -------------------------------------------------------------------------------------------


async def replaying(site: Site, monkeypatch: pytest.MonkeyPatch) -> tuple[Any, asyncio.Event]:
    """Returns a transaction whose replay has begun without a call, and an event that lets it continue."""
    monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", 0.005)
    tx, is_replaying, proceed = await site.db.begin(), asyncio.Event(), asyncio.Event()
    await tx.execute("UPDATE t SET v = v + 1 RETURNING v")

    async def network(request: Request, send: Send) -> bytes:
        if request.action is Action.RUN:
            is_replaying.set()
            await proceed.wait()
        return await send()

    intercept(site.client, network)
    await site.interrupt()
    await is_replaying.wait()
    return tx, proceed


async def test_a_call_waits_for_the_replay_that_is_running(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    tx, proceed = await replaying(site, monkeypatch)
    calls = asyncio.gather(tx.execute("UPDATE t SET v = v * 10 RETURNING v"), tx.commit())
    await site.interrupt()  # the replay is lost too
    proceed.set()
    assert await calls == [[(10,)], None]
    assert await site.db.query("SELECT v FROM t") == [(10,)]


@pytest.mark.parametrize("how", ["rollback", "cancel", "deadline", "abort", "operator"])
async def test_a_replay_between_calls_ends_with_its_transaction(
    site: Site, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    tx, proceed = await replaying(site, monkeypatch)
    if how == "cancel":
        call = asyncio.create_task(tx.execute("SELECT 1"))
        await until(tx._one_at_a_time.locked)
        await cancel_all([call])
    elif how == "deadline":
        with pytest.raises(Refused, match=r"leader changed.*before the deadline") as late:
            await tx.commit(timeout=0.01)
        assert late.value.retryable and late.value.committed is False
    elif how == "operator":
        await site.interrupt(Rollback.TERMINATED)
        proceed.set()
        with pytest.raises(Refused, match="because an operator") as ended:
            await tx.commit()
        assert not ended.value.retryable
    else:
        await (tx.rollback() if how == "rollback" else abort(tx))
    with pytest.raises(Refused):
        await tx.commit()
    assert not tx.active and site.leader._open is None and not site.db._calls.gate._admitted
    assert await site.db.execute("SELECT v FROM t") == [(0,)]


async def test_a_replay_that_fails_between_calls_releases_the_lock_and_fails_the_next_call(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", 0.005)
    tx = await site.db.begin()
    await tx.query("SELECT random()")
    await site.interrupt()
    await until(lambda: tx._replay and tx._replay[0].done())
    await site.db.execute("UPDATE t SET v = 1")
    with pytest.raises(Refused, match=r"leader changed.*different result") as lost:
        await tx.execute("SELECT 1")
    assert lost.value.retryable and not tx.active


async def test_closing_the_client_ends_a_replay(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    tx, proceed = await replaying(site, monkeypatch)
    await site.client.close()
    proceed.set()
    with pytest.raises(Closed):
        await tx.commit()


async def test_a_transaction_that_an_operator_has_ended_is_not_replayed_on_the_next_leader(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", 0.005)
    tx = await site.db.begin()
    await site.interrupt(Rollback.TERMINATED)
    await until(lambda: tx._attempt._interrupter.error)
    site.leader._lock._ended.clear()
    with pytest.raises(Refused, match="because an operator"):
        await tx.commit()


async def test_a_heartbeat_that_follows_the_commit_starts_no_replay(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", 0.005)

    async def network(request: Request, send: Send) -> bytes:
        reply = await send()
        if request.action is Action.COMMIT:
            await until(lambda: tx._attempt.loss)
        return reply

    intercept(site.client, network)
    async with site.db.begin() as tx:
        await tx.execute("UPDATE t SET v = v + 1")
    assert tx._replay is None and not site.db._calls.gate._admitted
    assert await site.db.execute("SELECT v FROM t") == [(1,)]
