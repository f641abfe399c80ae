"""No kind of call waits for a leader that has failed, whether it was killed or has gone silent."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Closed, ConnectionFailed, RaftServiceClient, RaftTimeout, dbapi
from raftify_ffi._sql.client import attempts
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import LoopCluster
from support.plugins.leader_failures import Failure, silent_in_gate
from support.polling import until
from support.sql.clusters import connect, session_of, stores
from support.state_machines.blocking_accounts import Accounts
from support.state_machines.stores import KeyValue

NEVER_S = 3600.0
INSERT = "INSERT INTO t VALUES (?)"


def addrs_of(cluster: LoopCluster[Any], first: str = "leader") -> list[str]:
    """Returns the addresses for a client that contacts the leader first, or a follower."""
    addrs = [node.raft.addr for node in (cluster.leader, *cluster.followers)]
    return addrs if first == "leader" else addrs[::-1]


async def fail_and_elect(cluster: LoopCluster[Any], failure: Failure) -> int:
    """Returns the id of the failed leader, once the other nodes have a new one."""
    old = cluster.leader
    await failure.fail(old)
    await cluster.wait_settled()
    return old.id


# ---- clients ---------------------------------------------------------------------------------------------------------


@pytest.mark.deep
@pytest.mark.parametrize("failure", ["silent"], indirect=True)
async def test_the_keepalive_does_not_end_a_wait_in_these_tests(raft_cluster: RaftClusters, failure: Failure) -> None:
    """Otherwise they would pass without any failover. An unanswered ping raises `ConnectionFailed` after ten seconds."""
    cluster = await raft_cluster(KeyValue, nodes=1)
    async with connect(*addrs_of(cluster)) as client:
        await client.propose(b"a=1")
        await failure.fail(cluster.leader)
        with pytest.raises(RaftTimeout):
            await client.propose(b"a=2", timeout=20)


@silent_in_gate
async def test_a_command_outside_a_session_ends_before_its_deadline(
    raft_cluster: RaftClusters, failure: Failure
) -> None:
    cluster = await raft_cluster(KeyValue)
    async with connect(*addrs_of(cluster)) as client:
        await client.status()
        await fail_and_elect(cluster, failure)
        (outcome,) = await client.propose_many([b"a=1"], return_exceptions=True)
        assert outcome == b"" or (isinstance(outcome, ConnectionFailed) and outcome.committed is None)
        assert await client.propose(b"a=2") in (b"", b"1")


@pytest.mark.deep
@pytest.mark.parametrize("first", ["leader", "follower"])
async def test_queries_and_watches_move_to_another_member(
    raft_cluster: RaftClusters, failure: Failure, first: str
) -> None:
    cluster = await raft_cluster(Accounts)
    async with connect(*addrs_of(cluster, first)) as client, connect(*addrs_of(cluster, first)) as watcher:
        await client.call(Accounts.deposit, "ann")
        watch = watcher.watch(Accounts.total)
        assert await anext(watch) == 1
        change = asyncio.ensure_future(anext(watch))
        await failure.fail(cluster.leader)
        assert await client.call(Accounts.total) == 1
        await client.call(Accounts.deposit, "ann")
        assert await change == 2


ADMIN_CALLS: dict[str, Callable[[RaftServiceClient, int, Path], Awaitable[object]]] = {
    "status": lambda client, *_: client.status(),
    "snapshot": lambda client, *_: client.snapshot(),
    "backup": lambda client, _, directory: client.backup(directory / "backup"),
    "reserve_id": lambda client, *_: client.reserve_id(),
    "set_state_quota": lambda client, *_: client.set_state_quota(1 << 30),
    "verify": lambda client, *_: client.verify(),
    "transfer_leader": lambda client, *_: client.transfer_leader(),
    "remove": lambda client, failed, _: client.members.remove(failed),
}


@pytest.mark.deep
@pytest.mark.parametrize("call", ADMIN_CALLS)
async def test_an_administrative_call_succeeds_on_another_member(
    raft_cluster: RaftClusters, tmp_path: Path, failure: Failure, call: str
) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    async with connect(*addrs_of(cluster)) as client:
        await SqliteStore.on(client).execute("CREATE TABLE t (v)")
        await ADMIN_CALLS[call](client, await fail_and_elect(cluster, failure), tmp_path)


@pytest.mark.deep
async def test_a_client_with_a_session_closes_without_the_leader(raft_cluster: RaftClusters, failure: Failure) -> None:
    cluster = await raft_cluster(Accounts)
    async with connect(*addrs_of(cluster)) as client:
        await client.call(Accounts.deposit, "ann")
        await failure.fail(cluster.leader)
    with pytest.raises(Closed):
        await client.status()


# ---- SQL -------------------------------------------------------------------------------------------------------------


@asynccontextmanager
async def sql_cluster(
    raft_cluster: RaftClusters, directory: Path, first: str
) -> AsyncIterator[tuple[LoopCluster[Any], RaftServiceClient]]:
    cluster = await raft_cluster(lambda n: SqliteStore(directory / f"{n}.db", idle_timeout=NEVER_S))
    async with connect(*addrs_of(cluster, first)) as client:
        await SqliteStore.on(client).execute("CREATE TABLE t (v)")
        yield cluster, client
        await attempts.finish_cleanups()


@silent_in_gate
async def test_a_transaction_begins_on_the_next_leader(
    raft_cluster: RaftClusters, tmp_path: Path, failure: Failure
) -> None:
    async with sql_cluster(raft_cluster, tmp_path, "leader") as (cluster, client):
        db = SqliteStore.on(client)
        await failure.fail(cluster.leader)
        async with db.begin() as tx:
            await tx.execute(INSERT, [1])
        assert await db.query("SELECT v FROM t") == [(1,)]


#: A connection's statements before and after the failure. Each case inserts the value 1 once.
STATEMENTS = {
    "autocommit": ([], ["INSERT INTO t VALUES (1)"]),
    "begin": ([], ["BEGIN IMMEDIATE", "INSERT INTO t VALUES (1)", "COMMIT"]),
    "statement": (["BEGIN IMMEDIATE"], ["INSERT INTO t VALUES (1)", "COMMIT"]),
    "commit": (["BEGIN", "INSERT INTO t VALUES (1)"], ["COMMIT"]),
    "rollback": (["BEGIN", "INSERT INTO t VALUES (2)"], ["ROLLBACK", "INSERT INTO t VALUES (1)"]),
    "read": (["INSERT INTO t VALUES (1)", "BEGIN"], ["SELECT * FROM t", "COMMIT"]),
    "second read": (["INSERT INTO t VALUES (1)", "BEGIN", "SELECT * FROM t"], ["SELECT * FROM t", "COMMIT"]),
    "end of reads": (["INSERT INTO t VALUES (1)", "BEGIN", "SELECT * FROM t"], ["COMMIT"]),
    "write after reads": (["BEGIN", "SELECT * FROM t"], ["INSERT INTO t VALUES (1)", "COMMIT"]),
}


@pytest.mark.deep
@pytest.mark.parametrize("first", ["leader", "follower"])
@pytest.mark.parametrize("case", STATEMENTS)
async def test_a_connection_continues_on_the_next_leader(
    raft_cluster: RaftClusters,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    failure: Failure,
    case: str,
    first: str,
) -> None:
    monkeypatch.setattr(attempts, "_ROLLBACK_TIMEOUT_S", NEVER_S)  # heartbeats and rollbacks must not wait either
    async with sql_cluster(raft_cluster, tmp_path, first) as (cluster, client):
        session, (before, after) = session_of(client), STATEMENTS[case]
        for sql in before:
            await session.execute(sql)
        await failure.fail(cluster.leader)
        for sql in after:
            await session.execute(sql)
        assert await session.execute("SELECT v FROM t") == [(1,)]


@pytest.mark.deep
@pytest.mark.parametrize("first", ["leader", "follower"])
async def test_waiting_writers_and_watchers_move_to_the_next_leader(
    raft_cluster: RaftClusters, tmp_path: Path, failure: Failure, first: str
) -> None:
    async with sql_cluster(raft_cluster, tmp_path, first) as (cluster, client):
        db, leader = SqliteStore.on(client), cluster.leader
        watch = db.watch("SELECT v FROM t")
        assert await anext(watch) == []

        async def write() -> None:
            async with db.begin() as tx:
                await tx.execute(INSERT, [1])

        holder = await SqliteStore.on(leader.raft).begin()
        waiting = asyncio.gather(anext(watch), write())
        await until(lambda: leader.store._node.opened.leader._timer)
        await failure.fail(leader)
        assert await waiting == [[(1,)], None]
        await holder.rollback()


@pytest.mark.deep
async def test_closing_a_connection_ends_its_transaction_without_the_leader(
    raft_cluster: RaftClusters, tmp_path: Path, failure: Failure
) -> None:
    async with sql_cluster(raft_cluster, tmp_path, "leader") as (cluster, client):
        url = "raftify://{}?node={}&node={}&timeout={}".format(*addrs_of(cluster), NEVER_S)
        loop = asyncio.get_running_loop()

        def work() -> None:
            with closing(dbapi.connect(url)) as connection:
                connection.execute(INSERT, [2])
                asyncio.run_coroutine_threadsafe(failure.fail(cluster.leader), loop).result()

        await asyncio.to_thread(work)
        await SqliteStore.on(client).execute(INSERT, [1])
        assert await SqliteStore.on(client).query("SELECT v FROM t") == [(1,)]
