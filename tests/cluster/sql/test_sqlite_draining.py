"""A planned change of leader lets the open transaction finish, even if it could not be replayed."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import RaftServiceClient, Refused, cli_main
from raftify_ffi._model.prepare import PrepareBatch
from raftify_ffi._sql.node.pages.leader import PageLeader
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import SLOW_ELECTIONS, one_node
from support.polling import TIMEOUT, until
from support.sql.clusters import connect

NEVER_S = 3600.0
#: Its result differs in a replay.
INSERT = "INSERT INTO t VALUES (?, random()) RETURNING *"


@pytest.fixture
def batches(monkeypatch: pytest.MonkeyPatch) -> list[PrepareBatch]:
    """Records what leaders are asked to prepare."""
    seen, prepare = [], PageLeader.prepare
    monkeypatch.setattr(PageLeader, "prepare", lambda self, batch: seen.append(batch) or prepare(self, batch))
    return seen


async def until_draining(tx: Any, batches: list[PrepareBatch]) -> None:
    await until(lambda: tx.query("SELECT 1", timeout=TIMEOUT), lambda _: batches[-1].draining)


async def run_cli(*arguments: str) -> None:
    assert await cli_main(["raftify_cli", *arguments]) == 0


CHANGES: dict[str, Callable[[Any, RaftServiceClient], Awaitable[object]]] = {
    "stop": lambda cluster, _: cluster.leader.stop(settle=False),
    "leader": lambda cluster, _: cluster.leader.raft.transfer_leader(timeout=TIMEOUT),
    "follower": lambda cluster, _: cluster.followers[0].raft.transfer_leader(timeout=TIMEOUT),
    "client": lambda _, client: client.transfer_leader(timeout=TIMEOUT),
    "cli": lambda cluster, _: run_cli("leader", "transfer", cluster.followers[0].raft.addr),
    "removal": lambda cluster, client: client.members.remove(cluster.leader.id, timeout=TIMEOUT),
}


@pytest.mark.parametrize("change", CHANGES)
async def test_the_open_transaction_commits_and_new_writers_go_to_the_next_leader(
    raft_cluster: RaftClusters, tmp_path: Path, batches: list[PrepareBatch], change: str
) -> None:
    cluster = await raft_cluster(
        lambda n: SqliteStore(tmp_path / f"{n}.db", idle_timeout=NEVER_S), raft_config=SLOW_ELECTIONS, drain_timeout=60
    )
    is_changed = asyncio.Event()

    async def later_transaction(db: Any) -> None:
        async with db.begin() as tx:
            await tx.execute(INSERT, ["later"])
            await is_changed.wait()  # on the old leader, this would block the change

    async with connect(*cluster.addrs.values()) as client, connect(*cluster.addrs.values()) as other:
        db, old = SqliteStore.on(client), cluster.leader
        await db.execute("CREATE TABLE t (name, v)")
        async with db.begin() as tx:
            first = await tx.execute(INSERT, ["open"])
            writers = [asyncio.create_task(later_transaction(SqliteStore.on(other)))]
            changing = asyncio.ensure_future(CHANGES[change](cluster, client))
            await until_draining(tx, batches)
            writers.append(asyncio.create_task(db.execute(INSERT, ["single"])))
            first += await tx.execute(INSERT, ["open"])
            assert not changing.done()
        await changing
        assert not old.is_running or old.status.leader_id != old.id
        is_changed.set()
        await asyncio.gather(*writers)
        rows = await db.query("SELECT * FROM t")
    assert rows[:2] == first and sorted(name for name, _ in rows[2:]) == ["later", "single"]


@pytest.mark.parametrize("change", ["stop", "client"])
async def test_a_transaction_that_outlasts_the_drain_timeout_is_rolled_back(
    raft_cluster: RaftClusters, tmp_path: Path, change: str
) -> None:
    cluster = await raft_cluster(
        lambda n: SqliteStore(tmp_path / f"{n}.db", idle_timeout=NEVER_S), raft_config=SLOW_ELECTIONS, drain_timeout=0.1
    )
    async with connect(*cluster.addrs.values()) as client:
        db = SqliteStore.on(client)
        await db.execute("CREATE TABLE t (name, v)")
        tx = await db.begin()
        await tx.execute(INSERT, ["open"])
        await CHANGES[change](cluster, client)
        with pytest.raises(Refused, match="the leader changed") as lost:
            await tx.commit()
        assert lost.value.retryable and await db.query("SELECT * FROM t") == []


@pytest.mark.parametrize("from_client", [True, False])
async def test_the_only_node_stops_after_its_open_transaction(
    tmp_path: Path, batches: list[PrepareBatch], from_client: bool
) -> None:
    store = SqliteStore(tmp_path / "data.db", idle_timeout=NEVER_S)
    async with one_node(tmp_path, store, drain_timeout=60) as raft, connect(raft.addr) as client:
        db = SqliteStore.on(client if from_client else raft)
        await db.execute("CREATE TABLE t (name, v)", timeout=TIMEOUT)
        async with db.begin(timeout=TIMEOUT) as tx:
            closing = asyncio.create_task(raft.close())
            await until_draining(tx, batches)
            rows = await tx.execute(INSERT, ["open"], timeout=TIMEOUT)
        await closing
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        assert await SqliteStore.on(raft).query("SELECT * FROM t", timeout=TIMEOUT) == rows
