"""The memory pool that a node's SQL connections and results share."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import RaftServiceClient, Refused
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT
from support.sql.store_driver import opened

MIB = 1 << 20
POOL = 32 * MIB
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})"


def full_pool() -> Any:
    return pytest.raises(Refused, match=f"max_pool_memory={POOL}")


async def test_a_client_does_not_repeat_the_query_on_another_node(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    runs: list[object] = []

    def define(connection: Any) -> None:
        connection.create_function("size", 0, lambda: runs.append(None) or 2 * POOL)

    cluster = await raft_cluster(lambda id: SqliteStore(tmp_path / f"{id}.db", max_pool_memory=POOL, on_connect=define))
    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
        with full_pool() as raised:
            await SqliteStore.on(client).query("SELECT length(randomblob(size() - 1e7))", timeout=TIMEOUT)
    assert len(runs) == 1 and raised.value.code == "sqlite3.OperationalError" and not raised.value.retryable


@pytest.mark.parametrize(
    ("clients", "queries", "level"),
    [(1, 80, "linearizable"), (1, 80, "stale"), pytest.param(40, 30, "linearizable", marks=pytest.mark.deep)],
)
async def test_waiting_queries_do_not_block_cursors(
    raft_cluster: RaftClusters, tmp_path: Path, clients: int, queries: int, level: Any
) -> None:
    """A node runs 64 queries of one connection at a time, and 1,024 in all."""
    cluster = await raft_cluster(
        lambda _: SqliteStore(tmp_path / "data.db", max_pool_memory=POOL, idle_timeout=3600), nodes=1
    )

    async def count(client: RaftServiceClient) -> int:
        sql = f"{NUMBERS.format(2)} SELECT zeroblob(6e5) FROM n"
        return len(await SqliteStore.on(client).query(sql, level=level, timeout=5 * TIMEOUT))

    async def burst() -> list[int]:
        async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
            return await asyncio.gather(*(count(client) for _ in range(queries)))

    await SqliteStore.on(cluster.leader.raft).execute("CREATE TABLE t (a)", timeout=TIMEOUT)
    assert await asyncio.gather(*(burst() for _ in range(clients))) == [[2] * queries] * clients


@pytest.mark.usefixtures("sql_statements")
async def test_queries_on_statements_share_the_limit(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db", max_pool_memory=POOL) as db:
        endless = (db.ask(f"{NUMBERS.format(-1)} SELECT zeroblob(1000) FROM n") for _ in range(4))
        for error in await asyncio.gather(*endless, return_exceptions=True):
            assert f"max_pool_memory={POOL}" in str(error)
        assert await db.ask("SELECT 1") == [(1,)]
