"""Nodes that release 0.2.0 stopped, because it reset `changes()` in upserts, start again and agree with each other.

`support/compat/zeroed_changes.py` recorded their directories. Every cluster has acknowledged a duplicate row, which is kept.
"""

import asyncio
import json
import sqlite3
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

import pytest

from raftify_ffi import Raft, StateDiverged, StorageError
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.compat import directories
from support.compat.zeroed_changes import ARCHIVE, PEERS, PORTS, member, upsert
from support.harness import wait_for_repair
from support.polling import TIMEOUT
from support.sql.store_driver import opened

pytestmark = [pytest.mark.usefixtures("sql_statements"), pytest.mark.xdist_group("recorded members")]


class Recorded:
    """A recorded cluster."""

    def __init__(self, tmp_path: Path, name: str, stack: AsyncExitStack) -> None:
        self._directory, self._stack = directories.unpack(ARCHIVE, name, tmp_path), stack
        written = (directories.unpack(ARCHIVE, "log", tmp_path) / "sqlite").read_text()
        self._versions = list(dict.fromkeys([written, sqlite3.sqlite_version]))
        self.nodes: dict[int, Raft[SqliteStore]] = {}

    def path(self, name: str) -> Path:
        return self._directory / name

    def remove_files(self, node_ids: Iterable[int]) -> None:
        for node_id in node_ids:
            (self._directory / f"{node_id}.db").unlink()

    async def start(self, node_ids: Iterable[int]) -> None:
        started = {node_id: member(self._directory, node_id, self._versions) for node_id in node_ids}
        for node in started.values():
            self._stack.push_async_callback(node.close)
        await asyncio.gather(*(node.run() for node in started.values()))
        self.nodes.update(started)

    async def check(self, table: str, expected: list[int]) -> None:
        """Checks the numbers on every node, and that each node can add to them."""
        for added, node in enumerate(self.nodes.values()):
            for reader in self.nodes.values():
                rows = await SqliteStore.on(reader).query(f"SELECT number - ? FROM {table}", [added], timeout=TIMEOUT)
                assert [number for (number,) in rows] == expected
            await SqliteStore.on(node).transaction(upsert(table), timeout=TIMEOUT)
        verification = await node.verify(timeout=TIMEOUT)
        assert not verification.differences and sorted(verification.last.compared) == list(PEERS)
        assert not any(node.is_finished() for node in self.nodes.values())


def visits(path: Path) -> list[int]:
    with closing(sqlite3.connect(path)) as db:
        return [number for (number,) in db.execute("SELECT number FROM visits")]


@asynccontextmanager
async def recorded(tmp_path: Path, name: str) -> AsyncIterator[Recorded]:
    async with AsyncExitStack() as stack:
        stack.enter_context(directories.addresses(ports=PORTS))
        yield Recorded(tmp_path, name, stack)


@pytest.mark.parametrize("removed", [(), (2, 3)])
async def test_followers_that_failed_to_apply_an_upsert_start(tmp_path: Path, removed: tuple[int, ...]) -> None:
    async with recorded(tmp_path, "failed_followers") as cluster:
        cluster.remove_files(removed)
        await cluster.start(PEERS)
        await cluster.check("stock", [2])
        await cluster.check("visits", [3, 2])


async def test_a_diverged_follower_saves_its_file_and_rebuilds_it(tmp_path: Path) -> None:
    async with recorded(tmp_path, "diverged_follower") as cluster:
        before = visits(cluster.path("3.db"))
        cluster.path("3/node-3/backups").touch()
        with pytest.raises(StorageError, match=r"could not be saved as .*diverged-at-13\.db"):
            await cluster.start([3])
        assert visits(cluster.path("3.db")) == before != [5, 4]
        cluster.path("3/node-3/backups").unlink()
        await cluster.start(PEERS)
        await cluster.check("visits", [5, 4])
        assert visits(cluster.path("3/node-3/backups/diverged-at-13.db")) == before


async def test_nodes_that_outvoted_their_leader_rebuild_its_rows(tmp_path: Path) -> None:
    async with recorded(tmp_path, "diverged_leader") as cluster:
        cluster.remove_files(PEERS)
        await cluster.start(PEERS)
        await cluster.check("visits", [5, 4])


async def test_an_outvoted_leader_starts_after_a_repair(tmp_path: Path) -> None:
    async with recorded(tmp_path, "diverged_leader") as cluster:
        await cluster.start([2, 3])
        with pytest.raises(StateDiverged, match=r"trailing_entries = 0.*member replace") as stopped:
            await cluster.start([1])
            await cluster.nodes[1].wait(timeout=TIMEOUT)
        await cluster.nodes[2].repair(2, timeout=TIMEOUT)
        await cluster.start([1])
        await wait_for_repair(cluster.nodes.values())
        await cluster.check("visits", [5, 4, 1])
        assert visits(Path(stopped.value.path)) == [5, 4]


async def test_a_node_that_diverged_at_a_write_of_this_release_does_not_start(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    cluster = await raft_cluster(lambda node_id: SqliteStore(tmp_path / f"{node_id}.db"))
    odd = cluster.nodes[-1]
    await SqliteStore.on(odd.raft).executescript("CREATE TABLE visits (name, number); INSERT INTO visits VALUES (1, 1)")
    await odd.stop()
    with closing(sqlite3.connect(tmp_path / f"{odd.id}.db")) as db, db:
        db.execute("INSERT INTO visits VALUES (2, 7)")
    await SqliteStore.on(cluster.nodes[0].raft).execute("UPDATE visits SET number = number + 1", timeout=TIMEOUT)
    with pytest.raises(StateDiverged):
        await odd.start(settle=False)
        await odd.raft.wait(timeout=TIMEOUT)
    with pytest.raises(StateDiverged, match="empty store"):
        await odd.start()
    assert visits(tmp_path / f"{odd.id}.db") == [2, 8]


@pytest.mark.parametrize("batch", [1, 7])
async def test_entries_replay_to_the_rows_that_their_leader_had(tmp_path: Path, batch: int) -> None:
    log = json.loads((directories.unpack(ARCHIVE, "log", tmp_path) / "log.json").read_text())
    entries = list(map(bytes.fromhex, log["entries"]))
    async with opened(tmp_path / "follower.db") as db:
        for count, tables in log["states"][::-batch][::-1]:
            assert all(isinstance(outcome, bytes) for outcome in await db.replay(*entries[db.index : count]))
            for table, rows in tables.items():
                assert await db.ask(f"SELECT * FROM {table}") == list(map(tuple, rows)), (count, table)
