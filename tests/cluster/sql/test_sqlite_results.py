"""A large result arrives in batches from one snapshot, whatever happens between them."""

import asyncio
import contextlib
import random
import sqlite3
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import RaftError, Refused
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.format import Fetch, Request
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT
from support.sql.clusters import Send, connect, intercept, session_of
from support.sql.results import SCHEMA, intercept_fetches
from support.sql.results import tiny_batches as tiny_batches

READS = [
    "SELECT * FROM t",
    "SELECT v, id FROM t WHERE id % {n} ORDER BY 1 DESC, 2",
    "SELECT a.id, b.v, zeroblob(a.id * {n}) FROM t a JOIN t b ON b.id = a.id + {n} ORDER BY 1",
    "SELECT id, json(iif(id < {n} * 9, id, 'bad')) FROM t",
    "PRAGMA table_info(t)",
]
WRITES = [
    "UPDATE t SET v = v || {n} WHERE id % {n} = 0 RETURNING *",
    "UPDATE t SET v = id * 1.5 WHERE id % {n} = 1",
    "INSERT INTO t (v) SELECT v FROM t ORDER BY id LIMIT {n} RETURNING v, id",
    "DELETE FROM t WHERE id % 20 = {n} RETURNING v",
]


def outcome_on(model: sqlite3.Connection, sql: str) -> object:
    try:
        cursor = model.execute(sql)
        return cursor.fetchall(), tuple(column[0] for column in cursor.description or ())
    except sqlite3.Error as error:
        return str(error)


@pytest.mark.parametrize("seed", [0])
async def test_results_are_those_of_sqlite3_while_nodes_fail_and_calls_are_cancelled(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, failure: Failure
) -> None:
    """There is one writer, so the only errors are those of its SQL. Every fault happens between two batches."""
    choices = random.Random(seed)
    monkeypatch.setattr(attempts, "_ROLLBACK_TIMEOUT_S", 2.0)  # a cancellation may go to a silent node
    cluster = await raft_cluster(lambda n: SqliteStore(tmp_path / f"{n}.db", idle_timeout=30), drain_timeout=0.02)
    planned = ["transfer", "fail", "fail", *["cancel", "duplicate"] * 3]
    choices.shuffle(planned)
    failed: list[Any] = []

    async def network(request: Request | Fetch, send: Send) -> bytes:
        if not (request.header and request.header.after and planned) or failed or choices.random() > 0.1:
            return await send()
        fault, leader = planned.pop(), await cluster.wait_for_leader()
        if fault == "cancel":
            task.cancel()
        elif fault == "fail":
            stores = {node: node.raft.store._node.opened.queries for node in cluster.nodes}
            readers = [
                node for node in stores if isinstance(request, Fetch) and request.id in stores[node]._transactions
            ]
            failed.append(readers[0] if readers else leader)
            await failure.fail(failed[0])
        else:
            with contextlib.suppress(RaftError):
                await (send() if fault == "duplicate" else leader.raft.transfer_leader(timeout=TIMEOUT))
        return await send()

    async def transact(begin: str, statements: list[str]) -> None:
        session = session_of(client)
        try:
            await session.execute(begin)
            for sql in statements:
                monkeypatch.setattr(attempts, "BATCH_BYTES", choices.choice([20, 60, 200]))
                try:
                    rows = await (session.execute(sql) if begin else SqliteStore.on(client).query(sql))
                    found: object = list(rows), rows.columns
                except Refused as error:
                    found = str(error)
                assert found == outcome_on(model, sql), (begin, statements, sql)
            # The replay of a commit could be cancelled too, which would leave its outcome unknown.
            cancels, planned[:] = planned.count("cancel"), [fault for fault in planned if fault != "cancel"]
            await session.commit()
            model.commit()
            for _ in range(cancels):
                planned.insert(choices.randint(0, len(planned)), "cancel")
        finally:
            await session.close()
            model.rollback()

    async with connect(*cluster.addrs.values()) as client:
        with contextlib.closing(sqlite3.connect(":memory:")) as model:
            model.executescript(SCHEMA)
            await SqliteStore.on(client).executescript(SCHEMA)
            intercept(client, network)
            intercept_fetches(client, network)
            while planned:
                begin = choices.choice(["", "BEGIN", "BEGIN IMMEDIATE"])
                texts = choices.choices(READS + WRITES if begin else READS, k=3)
                task = asyncio.create_task(transact(begin, [sql.format(n=choices.randint(2, 6)) for sql in texts]))
                await asyncio.wait([task])
                if not task.cancelled():
                    task.result()
                while failed:
                    await failure.restart(failed.pop())
            assert await SqliteStore.on(client).query("SELECT * FROM t") == model.execute("SELECT * FROM t").fetchall()
            await attempts.finish_cleanups()
