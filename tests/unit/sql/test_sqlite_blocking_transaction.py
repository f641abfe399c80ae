"""`health` reports a transaction that blocks other writers for too long, and an operator can end it."""

import asyncio
import json
import logging
import math
import os
import re
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from raftify_ffi import Raft, RaftError, Refused
from raftify_ffi._calls.caller import caller_of
from raftify_ffi._monitor.frame import frame
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.client.termination import terminate
from raftify_ffi._sql.node import lock_monitor
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli
from support.sql.clusters import connect, session_of

NEVER_S = 3600.0
PROCESS = f"process {os.getpid()} on {socket.gethostname()}"


@pytest.fixture
async def raft(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Raft]:
    monkeypatch.setattr(lock_monitor, "_NOTICE_INTERVAL_S", 0.01)
    monkeypatch.setattr(lock_monitor, "_NOTICE_AFTER_S", 0.0)
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S)) as raft:
        await SqliteStore.on(raft).execute("CREATE TABLE t (v)", timeout=TIMEOUT)
        yield raft


async def test_health_fails_until_an_operator_ends_the_transaction(
    raft: Raft, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def cli(*args: str) -> tuple[int, str]:
        done = await asyncio.to_thread(raftify_cli, tmp_path, args[0], f"--timeout={TIMEOUT}", *args[1:])
        return done.returncode, done.stdout

    caplog.set_level(logging.INFO, "raftify")
    db, leader = SqliteStore.on(raft), raft.store._node.opened.leader
    async with connect(raft.addr) as client:
        session = session_of(client)
        await session.execute("INSERT INTO t VALUES ('forgotten')", begins=True)
        leader._open.began -= NEVER_S
        await until(lambda: "write lock for 36" in (raft.status.store_notice or ""))
        assert (await cli("health", raft.addr))[0] == 0  # nobody has waited

        while leader._open.blocks_since == math.inf:
            with pytest.raises(RaftError):
                await db.begin(timeout=0.1)
        leader._open.blocks_since -= NEVER_S  # that writer has given up, and the next one comes much later
        waiting = asyncio.create_task(db.execute("INSERT INTO t VALUES ('waited')", timeout=TIMEOUT))
        await until(lambda: raft.status.store_alarm)
        code, output = await cli("health", raft.addr)
        reason = json.loads(output)["reason"]
        assert code == 5 and f"a transaction of {PROCESS} has blocked other writers for 36" in reason
        assert "blocked other writers" in frame(raft.status, None, None, True, 0)["alarms"][0]
        assert raft.healthz()[0] == (await raft.readyz())[0] == 200

        command = reason.rpartition(": raftify_cli ")[2].split()
        for _ in range(2):
            code, output = await cli(*command)
            assert (code, json.loads(output)) == (0, {"ended": command[2], "client": PROCESS})
        await waiting
        for call in (session.execute("SELECT 1"), session.commit()):
            with pytest.raises(Refused, match="an operator ended it") as ended:
                await call
            assert (ended.value.committed, ended.value.retryable) == (False, False)
        await session.rollback()

        await session.execute("INSERT INTO t VALUES ('later')", begins=True)
        assert (await cli(*command))[0] == 0
        assert (await cli("sql", "--end-transaction=0123abcd", raft.addr))[0] == 4
        assert (await cli("sql", "--end-transaction=1", raft.addr))[0] == 2
        await session.commit()
    await until(lambda: raft.status.store_alarm is None)
    assert await db.query("SELECT v FROM t", timeout=TIMEOUT) == [("waited",), ("later",)]
    assert caplog.text.count(f"audit: {PROCESS} ended transaction {command[2]} of {PROCESS}") == 1


@pytest.mark.parametrize("has_heard", [True, False])
async def test_an_ended_transaction_is_not_replayed_once_the_leader_has_forgotten_it(
    raft: Raft, monkeypatch: pytest.MonkeyPatch, has_heard: bool
) -> None:
    if not has_heard:
        monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", NEVER_S)
    db, leader = SqliteStore.on(raft), raft.store._node.opened.leader
    tx = await db.begin(timeout=TIMEOUT)
    await tx.execute("INSERT INTO t VALUES (1)", timeout=TIMEOUT)
    await until(lambda: raft.status.store_notice)
    name = re.findall(r"--end-transaction (\w+)", raft.status.store_notice)[0]
    await terminate(caller_of(raft), name, TIMEOUT)
    if has_heard:
        await until(lambda: tx._attempt._interrupter.error)
        leader._monitor._terminated.clear()  # as on a new leader
    leader._lock._ended.clear()  # as after many other transactions
    with pytest.raises(Refused, match="an operator ended it"):
        await tx.commit()
    assert await db.query("SELECT v FROM t", timeout=TIMEOUT) == []
