"""After a change of leader, the interrupted transaction goes before the writers that were waiting for it."""

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import RaftServiceClient, connect_blocking, dbapi
from raftify_ffi._sql.node import write_lock
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import ProcessCluster, serve
from support.locations import PROGRAMS
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT, eventually, until
from support.running.processes import Process
from support.sql.clusters import connect, session_of

NEVER_S = 3600.0
#: Its replay fails if another writer has taken its row id.
INSERT = "INSERT INTO t (name) VALUES (?)"


class Site:
    """Three nodes, and a client of them."""

    def __init__(self, cluster: Any, client: RaftServiceClient) -> None:
        self.cluster, self.client, self.db = cluster, client, SqliteStore.on(client)

    async def until_followers_are_informed(self) -> None:
        """The reply to a follower's read follows the leader's earlier heartbeats."""
        for node in self.cluster.followers:
            await node.raft.read(timeout=TIMEOUT)

    async def until_replayed(self, old: Any) -> None:
        others = [node.store._node for node in self.cluster.nodes if node is not old]
        await until(lambda: any(store.in_transaction for store in others))

    async def names(self) -> list[str]:
        return [name for (name,) in await self.db.query("SELECT name FROM t ORDER BY id")]


@contextlib.asynccontextmanager
async def open_site(raft_cluster: RaftClusters, directory: Path, **options: Any) -> AsyncIterator[Site]:
    cluster = await raft_cluster(lambda n: SqliteStore(directory / f"{n}.db", idle_timeout=NEVER_S), drain_timeout=0.01)
    async with connect(*cluster.addrs.values(), **options) as client:
        await SqliteStore.on(client).execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name)")
        yield Site(cluster, client)


@pytest.fixture
def endless_reservation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the order independent of the machine's load. A needless reservation then blocks the test."""
    monkeypatch.setattr(write_lock, "_RESERVATION_S", NEVER_S)


async def check_order(site: Site, failure: Failure | None) -> None:
    """Without a `failure`, the leader transfers leadership."""

    async def transact(db: Any) -> None:
        async with db.begin(timeout=TIMEOUT) as tx:
            await tx.execute(INSERT, ["transaction"])

    old = site.cluster.leader
    async with connect(*site.cluster.addrs.values()) as other:
        async with site.db.begin() as tx:
            await tx.execute(INSERT, ["interrupted"])
            writers = asyncio.gather(
                SqliteStore.on(site.cluster.followers[0].raft).execute(INSERT, ["plain"], timeout=TIMEOUT),
                session_of(other).execute(INSERT, [["autocommit"]]),
                transact(SqliteStore.on(other)),
                site.db.execute(INSERT, ["same client"]),
            )
            await until(lambda: old.store._node.opened.leader._timer)
            await site.until_followers_are_informed()
            await (old.raft.transfer_leader(timeout=TIMEOUT) if failure is None else failure.fail(old))
            await site.until_replayed(old)
        await writers
    first, *others = await site.names()
    assert (first, sorted(others)) == ("interrupted", ["autocommit", "plain", "same client", "transaction"])


@pytest.mark.usefixtures("endless_reservation")
async def test_the_interrupted_transaction_goes_first_after_a_failure(
    raft_cluster: RaftClusters, tmp_path: Path, failure: Failure
) -> None:
    async with open_site(raft_cluster, tmp_path) as site:
        await check_order(site, failure)


@pytest.mark.usefixtures("endless_reservation")
async def test_a_transaction_that_outlasts_a_transfer_goes_before_the_writers_in_its_own_client(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    async with open_site(raft_cluster, tmp_path, session=True) as site:
        await check_order(site, None)


@pytest.mark.usefixtures("endless_reservation")
async def test_writers_do_not_wait_if_no_transaction_was_interrupted(
    raft_cluster: RaftClusters, tmp_path: Path, failure: Failure
) -> None:
    async with open_site(raft_cluster, tmp_path) as site:
        tx = await site.db.begin()
        await tx.rollback()
        await site.until_followers_are_informed()
        await site.client.transfer_leader(timeout=TIMEOUT)
        async with site.db.begin() as tx:
            await tx.execute(INSERT, ["committed"])
        await failure.fail(await site.cluster.wait_for_leader())
        await site.db.execute(INSERT, ["next"])
        assert await site.names() == ["committed", "next"]


async def test_writers_proceed_if_the_client_has_died_with_the_leader(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    async with open_site(raft_cluster, tmp_path) as site:
        old = site.cluster.leader
        tx = await SqliteStore.on(old.raft).begin(timeout=TIMEOUT)
        await site.until_followers_are_informed()
        await old.kill(settle=False)
        await site.db.execute(INSERT, ["next"])
        await tx.rollback()
        assert await site.names() == ["next"]


@pytest.mark.usefixtures("endless_reservation")
async def test_blocking_clients_replay_while_their_thread_does_other_work(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    async with open_site(raft_cluster, tmp_path) as site:
        loop, addrs = asyncio.get_running_loop(), list(site.cluster.addrs.values())

        async def change_leader() -> None:
            old = await site.cluster.wait_for_leader()
            await old.raft.transfer_leader(timeout=TIMEOUT)
            await site.until_replayed(old)

        def write() -> None:
            with connect_blocking(*addrs) as client, SqliteStore.on(client).begin(timeout=TIMEOUT) as tx:
                tx.execute(INSERT, ["blocking"], timeout=TIMEOUT)
                asyncio.run_coroutine_threadsafe(change_leader(), loop).result()
            with contextlib.closing(dbapi.connect(f"raftify://{addrs[0]}", timeout=TIMEOUT)) as db:
                for name in ("committed", "closed"):
                    db.execute(INSERT, [name])
                    asyncio.run_coroutine_threadsafe(change_leader(), loop).result()
                    if name == "committed":
                        db.commit()

        await asyncio.to_thread(write)
        await site.db.execute(INSERT, ["next"])
        assert await site.names() == ["blocking", "committed", "next"]


# ---- real processes --------------------------------------------------------------------------------------------------

#: A node that waits longer for a replay, so that the outcome does not depend on the machine's load.
PATIENT_NODE = """
import runpy
from raftify_ffi._sql.node import write_lock
write_lock._RESERVATION_S = 5.0
runpy.run_module("raftify_ffi.cli", run_name="__main__")
"""


@pytest.mark.deep
@pytest.mark.hangs_after(900)
def test_six_django_writers_fail_at_most_one_request_in_twenty_kills(tmp_path: Path) -> None:
    pytest.importorskip("django")
    options = ["--sql", "--on-connect", "raftify_ffi.contrib.django.db:add_functions"]
    cluster = ProcessCluster(tmp_path, serve(*options, cli=[sys.executable, "-c", PATIENT_NODE]))
    url = cluster.url()
    with cluster, contextlib.ExitStack() as stack:

        def orders() -> int:
            return int(db.execute("SELECT count(*) FROM orders").fetchone()[0])

        db = stack.enter_context(contextlib.closing(dbapi.connect(url)))
        db.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT, earlier INTEGER)")
        program = [sys.executable, str(PROGRAMS / "django_writer.py"), url]
        writers = [stack.enter_context(Process(program, tmp_path)) for _ in range(6)]
        for writer in writers:
            writer.wait_for_line("writing", TIMEOUT)
        for _ in range(20):
            wanted = orders() + 12
            eventually("the writers continue", lambda wanted=wanted: orders() >= wanted, TIMEOUT)
            cluster.leader().restart()
        for writer in writers:
            writer.close_input()
        counts = [writer.wait_for_line("requests", TIMEOUT).split()[1:] for writer in writers]
        committed, failed = (sum(map(int, column)) for column in zip(*counts))
        rows = db.execute("SELECT earlier FROM orders ORDER BY id").fetchall()
    assert rows == [(number,) for number in range(committed)]
    assert failed <= 1, "\n".join(writer.text() for writer in writers)
