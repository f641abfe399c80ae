"""Commands that the tasks of one program send to an `SqliteStore` at the same time, and that go as one (`raftify_ffi/_sql/client/calls.py`)."""

from pathlib import Path

from raftify_ffi import RaftServiceClient, Refused
from raftify_ffi._sql.client.database import Database
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT
from support.sql.batching import Answering, done, together
from support.sql.clusters import rows_of, stores


async def test_tasks_that_write_at_once_share_entries_and_get_their_own_answers(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
        for db in (SqliteStore.on(client), SqliteStore.on(cluster.nodes[0].raft)):
            await db.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, v UNIQUE)")
            await db.execute("DELETE FROM t")
            before = cluster.leader.raft.status.applied_index
            found = await together(
                *(db.execute("INSERT INTO t (v) VALUES (?)", [number]) for number in range(100)),
                db.transaction([("UPDATE t SET v = v + 1000 WHERE v >= ?", [90]), "DELETE FROM t WHERE v = 3"]),
                db.executemany("INSERT INTO t (v) VALUES (?)", [["a"], ["b"]]),
                db.execute("DELETE FROM t WHERE v = 'nothing'"),
            )
            assert cluster.leader.raft.status.applied_index - before < 20
            assert [one.rowcount for one in found[:100]] == [1] * 100
            assert [one.rowcount for one in found[100]] == [10, 1]
            assert [one.rowcount for one in found[101:]] == [2, 0]
            assert await db.query("SELECT count(*), max(id) FROM t") == [(101, 102)]
    await cluster.settle()
    one, *others = [rows_of(tmp_path / f"{node.id}.db") for node in cluster.nodes]
    assert all(other == one for other in others)


async def test_many_that_fail_are_not_sent_together_for_a_while() -> None:
    def answer(count: int) -> bytes:
        if count > 2:
            raise Refused("one of them fails")
        return done(count)

    cluster = Answering(answer)
    db = Database(cluster)
    for _ in range(2000):
        await together(*(db.execute("DELETE FROM t", timeout=TIMEOUT) for _ in range(8)))
    assert len([count for count in cluster.sent if count > 1]) < 20
    assert sum(count for count in cluster.sent if count == 1) == 16_000
    cluster._answer = done
    while cluster.sent[-1] == 1:
        await together(*(db.execute("DELETE FROM t", timeout=TIMEOUT) for _ in range(8)))
    # What is sent once more has the rest of its time.
    assert max(cluster.timeouts) == TIMEOUT and min(cluster.timeouts) < TIMEOUT
