"""The write lock is released promptly: by a commit with other writers waiting, a cancellation, or a client's death."""

import asyncio
import sys
from pathlib import Path

import pytest

from raftify_ffi import RaftServiceClient
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.node.limits import WriteLimits
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.running.processes import Process

#: Longer than any test, so that no timeout can release the lock.
NEVER_S = 3600.0
ENDLESS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x FROM n) SELECT count(*) FROM n"
HOLDER = """
import sys
from raftify_ffi import dbapi
db = dbapi.connect("raftify://" + sys.argv[1], timeout=120)
db.execute("INSERT INTO t VALUES ('killed')")
print("holding", flush=True)
input()
"""


async def test_cancelling_a_statement_stops_it_on_the_leader(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "_ROLLBACK_TIMEOUT_S", TIMEOUT)
    cluster = await raft_cluster(
        lambda node_id: SqliteStore(tmp_path / f"{node_id}.db", write_timeout=NEVER_S, idle_timeout=NEVER_S),
    )
    follower = next(node for node in cluster.nodes if node is not cluster.leader)
    async with RaftServiceClient.connect(cluster.addrs[follower.id]) as client:
        for db in (SqliteStore.on(client), SqliteStore.on(follower.raft)):
            tx = await db.begin(timeout=TIMEOUT)
            running = asyncio.create_task(tx.execute(f"CREATE TABLE t AS {ENDLESS}", timeout=NEVER_S))
            await until(lambda: cluster.leader.raft.store._node.opened.queries._watchdog._watches)
            running.cancel()
            assert await db.execute("SELECT name FROM sqlite_master WHERE name = 't'", timeout=TIMEOUT) == []
            await asyncio.wait([running])


async def test_the_transaction_of_a_killed_client_is_rolled_back_before_its_idle_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(WriteLimits, "heartbeat_timeout", 1.5)
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S)) as raft:
        db = SqliteStore.on(raft)
        await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT)
        with Process([sys.executable, "-c", HOLDER, raft.addr], tmp_path) as holder:
            await asyncio.to_thread(holder.wait_for_line, "holding")
            holder.kill()
        await db.execute("INSERT INTO t VALUES ('next')", timeout=TIMEOUT)
        assert await db.query("SELECT v FROM t", timeout=TIMEOUT) == [("next",)]
