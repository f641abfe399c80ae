"""A transaction that has lost the write lock is replayed, if and only if its caller cannot notice."""

import asyncio
import contextlib
import itertools
import math
import random
import sqlite3
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import LeadershipLost, RaftError, RaftServiceClient, Refused
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.format import Action, Request
from raftify_ffi._sql.node import write_lock
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT, until
from support.sql.clusters import Send, connect, intercept, rows_of, session_of
from support.sql.replay import NEVER_S, SCHEMA

STATEMENTS = [
    *["SELECT v FROM t WHERE id = {n}", "SELECT count(*), total(v) FROM t", "UPDATE t SET v = v + 1 WHERE id = {n}"],
    *["UPDATE t SET v = {n} WHERE id % 3 = {n} % 3", "DELETE FROM t WHERE id = {n}", "INSERT INTO t VALUES ({n}, 0)"],
    *["INSERT INTO t (v) VALUES ({n})", "INSERT OR FAIL INTO t VALUES ({n} + 6, 1), ({n}, 2)", "SELECT * FROM missing"],
    *["SAVEPOINT s", "ROLLBACK TO s", "RELEASE s"],
]


@dataclass
class Run:
    """A transaction as its caller saw it."""

    began: float
    ended: float = math.inf
    seen: list[tuple[str, object]] = field(default_factory=list)
    committed: bool | None = False


def check_serial_order(runs: list[Run], path: Path) -> None:
    """Runs the committed transactions one by one on `sqlite3`, in the order that the database has recorded."""
    with contextlib.closing(sqlite3.connect(path)) as file:
        order = list(map(int, file.execute("SELECT names FROM commits").fetchone()[0].split()))
    assert len(order) == len(set(order))
    assert all(run.committed in (None, number in order) for number, run in enumerate(runs))
    assert all(runs[first].began < runs[later].ended for first, later in itertools.combinations(order, 2))
    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as model:
        model.executescript(SCHEMA)
        for number in order:
            model.execute("BEGIN")
            for sql, seen in runs[number].seen:
                try:
                    cursor = model.execute(sql)
                    row_id = cursor.lastrowid if sql.startswith("INSERT") else None
                    expected: object = cursor.fetchall(), max(cursor.rowcount, 0), row_id
                except sqlite3.Error as error:
                    expected = str(error)
                assert seen == expected, (number, runs[number].seen)
            model.execute("COMMIT")
        assert rows_of(path) == list(model.iterdump())


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.deep)])
async def test_transactions_stay_strictly_serializable_while_leaders_change(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, failure: Failure
) -> None:
    """Even seeds have one writer, which must see no error. Odd ones have three, cancel some of their calls, and take the
    lock from idle transactions. The leader changes during calls and between them."""
    choices, writers, clock = random.Random(seed), 1 + 2 * (seed % 2), itertools.count()
    # Some transactions finish within this drain timeout, and the others are replayed.
    cluster = await raft_cluster(
        lambda n: SqliteStore(tmp_path / f"{n}.db", idle_timeout=NEVER_S / 120), drain_timeout=0.02
    )
    runs: list[Run] = []
    delayed: list[Send] = []
    faults: set[asyncio.Task[Any]] = set()
    planned = ["transfer"] * 4 + ["kill"] * 2
    choices.shuffle(planned)

    async def change_leader(how: str) -> None:
        monkeypatch.setattr(write_lock, "_RESERVATION_S", choices.choice([0.0, 0.2]))  # some replays come too late
        leader = await cluster.wait_for_leader()
        if how == "kill":
            await failure.fail(leader)
            if failure.is_silent:  # a restart would close its connections, which ends any wait
                count = len(runs)
                await until(lambda: any(run.committed for run in runs[count:]))
            await failure.restart(leader)
        else:
            with contextlib.suppress(RaftError):
                await leader.raft.transfer_leader(timeout=TIMEOUT)
        await cluster.wait_for_leader()
        while delayed:
            with contextlib.suppress(RaftError):
                await delayed.pop(0)()

    async def may_change_leader(chance: float, short_waits: list[float]) -> bool:
        if not planned or not all(fault.done() for fault in faults) or choices.random() > chance:
            return False
        faults.add(fault := asyncio.create_task(change_leader(planned.pop())))
        longest = 2 if failure.is_silent else TIMEOUT  # a silent leader returns only after the next commit
        await asyncio.wait([fault], timeout=choices.choice([*short_waits, longest]))
        return True

    async def between_calls() -> None:
        """Some pauses end before a replay begins, some during it, and some after it."""
        if not await may_change_leader(0.12, []):
            if writers == 1 or choices.random() > 0.08:
                return
            for node in cluster.nodes:
                if node.is_running and (opened := node.store._node.opened) and (held := opened.leader._open):
                    held.idle_deadline = 0
        await asyncio.sleep(choices.random() * 3 * attempts.HEARTBEAT_INTERVAL_S)

    async def network(request: Request, send: Send) -> bytes:
        if request.number > 2:
            await may_change_leader(0.08, [0, 0.001, 0.003])
        if request.action is Action.RUN and choices.random() < 0.1:  # the request is delayed, or its reply is lost
            delayed.append(send)
            if choices.random() < 0.5:
                with contextlib.suppress(RaftError):
                    await send()
            raise LeadershipLost("no reply")
        return await send()

    async def transact(client: RaftServiceClient) -> None:
        number, run, begin = len(runs), Run(next(clock)), choices.choice(["", "BEGIN", "BEGIN IMMEDIATE"])
        runs.append(run)
        tx: Any = session_of(client) if begin else SqliteStore.on(client).begin(foreign_keys=False)
        statements = [choices.choice(STATEMENTS).format(n=choices.randint(1, 6)) for _ in range(choices.randint(1, 5))]
        try:
            await (tx.execute(begin) if begin else tx)
            for sql in [*statements, f"UPDATE commits SET names = names || ' {number}'"]:
                try:
                    rows = await tx.execute(sql)
                    run.seen.append((sql, (list(rows), rows.rowcount, rows.lastrowid)))
                except Refused as error:
                    if error.retryable:
                        raise
                    run.seen.append((sql, str(error)))
                await between_calls()
            run.committed = None
            await tx.commit()
            run.committed, run.ended = True, next(clock)
        except RaftError as error:
            run.committed = error.committed
            if writers == 1 or not error.retryable:
                raise
        finally:
            await tx.rollback()

    async def write(client: RaftServiceClient) -> None:
        while planned or not all(fault.done() for fault in faults):
            task = asyncio.create_task(transact(client))
            if writers > 1 and choices.random() < 0.15:
                await asyncio.wait([task], timeout=choices.random() * 0.1)
                task.cancel()
            await asyncio.wait([task])
            assert task.cancelled() or task.result() is None

    async with connect(*cluster.addrs.values()) as first, connect(*cluster.addrs.values()) as second:
        await SqliteStore.on(first).executescript(SCHEMA)
        for client in (first, second):
            intercept(client, network)
        await asyncio.gather(*map(write, [first, second, first][:writers]))
        await asyncio.gather(*faults)
        await attempts.finish_cleanups()
    await cluster.settle()
    assert any(run.committed for run in runs)
    for node in cluster.nodes:
        check_serial_order(runs, tmp_path / f"{node.id}.db")
