"""SQL nodes lose power while they write, checkpoint and take snapshots. Each has its own ext4 file system."""

import asyncio
import itertools
import os
import random
import shutil
import signal
import sqlite3
import subprocess
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from raftify_ffi import RaftError
from raftify_ffi.kit import Database, SqliteStore
from support.faults.loop_disks import LoopDisk, loop_disk
from support.harness import Launch, ProcessCluster, ProcessNode, Program, serve
from support.locations import ROOT
from support.plugins.skips import need
from support.polling import TIMEOUT, until
from support.sql.clusters import connect, pages_of

pytestmark = pytest.mark.deep

IDS = (1, 2, 3)
SCHEMA = "CREATE TABLE t (batch, v, pad); CREATE INDEX by_batch ON t (batch, v)"
INSERT = """
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)
    INSERT INTO t SELECT ?, random() % 1000000, randomblob(1000) FROM n
"""
#: Changes pages that an earlier checkpoint has written.
UPDATE = "UPDATE t SET pad = randomblob(1000) WHERE rowid = abs(random()) % (SELECT max(rowid) FROM t)"
LOST_WRITES, LOST_CHECKPOINT = "acknowledged writes are lost", "a checkpointed state is lost"


def checkpointed_index(path: Path) -> int:
    """Returns the applied index in a database's header, without its write-ahead log."""
    with path.open("rb") as file:
        return int.from_bytes(file.read(84)[76:], "big")


class PoweredCluster:
    """Three processes of `serve --sql`, and what their clients were told."""

    def __init__(self, processes: ProcessCluster, disks: Mapping[int, LoopDisk]) -> None:
        self.processes = processes
        self.directory = processes.directory
        self.addrs = list(processes.addrs.values())
        self.disks = disks
        self._batches = itertools.count()
        #: The number of rows of each batch that may have committed, and the sum of each acknowledged one.
        self.sizes: dict[int, int] = {}
        self.sums: dict[int, int] = {}
        self.violations: list[str] = []

    def path(self, node_id: int) -> Path:
        return self.disks[node_id].path / f"logs/sql-{node_id}/data.db"

    async def _write(self, db: Database, chance: random.Random) -> None:
        for batch in self._batches:
            self.sizes[batch] = size = chance.choice([1, 1, 1, 10, 200])
            statements = [(INSERT, [size, batch]), (UPDATE, []), ("SELECT sum(v) FROM t WHERE batch = ?", [batch])]
            try:
                if chance.random() < 0.7:
                    rows = (await db.transaction(statements))[-1]
                else:
                    async with db.begin() as tx:
                        for statement in statements:
                            rows = await tx.execute(*statement)
                self.sums[batch] = rows[0][0]
            except RaftError as error:
                if error.committed is False:
                    del self.sizes[batch]
            await asyncio.sleep(0.01)  # limits the size of the database on a fast machine

    @asynccontextmanager
    async def writing(self, chance: random.Random) -> AsyncIterator[None]:
        async with connect(*self.addrs) as client:
            db = SqliteStore.on(client)
            writers = [asyncio.create_task(self._write(db, random.Random(chance.random()))) for _ in range(3)]
            try:
                yield
            finally:
                for writer in writers:
                    writer.cancel()
                ends = await asyncio.gather(*writers, return_exceptions=True)
        assert all(isinstance(end, asyncio.CancelledError) for end in ends), ends

    async def wait_for_writes(self, count: int) -> None:
        goal = len(self.sums) + count
        await until(lambda: len(self.sums) >= goal, timeout=TIMEOUT)

    async def wait_for_checkpoint(self, node_id: int) -> None:
        before = checkpointed_index(self.path(node_id))
        await until(lambda: checkpointed_index(self.path(node_id)) > before, timeout=TIMEOUT)

    def cut_power(self, victims: Sequence[int]) -> None:
        """Afterwards, the disks are back and the processes are gone."""
        for victim in victims:
            self.processes[victim].process.interrupt(signal.SIGSTOP)
        checkpointed = {victim: checkpointed_index(self.path(victim)) for victim in victims}
        for victim in victims:
            self.disks[victim].cut_power()
        for victim in victims:
            self.processes[victim].kill(settle=False)
            self.disks[victim].restore_power()
            self._check_file(victim, checkpointed[victim])

    def _check_file(self, node_id: int, checkpointed: int) -> None:
        """A node would hide a lost or damaged file, by rebuilding it from its snapshot and log. So this reads a copy."""
        copy = self.directory / "copy.db"
        for suffix in ("", "-wal"):
            with suppress(FileNotFoundError):
                shutil.copyfile(f"{self.path(node_id)}{suffix}", f"{copy}{suffix}")
        try:
            with closing(sqlite3.connect(copy)) as db:
                ((integrity,),) = db.execute("PRAGMA integrity_check(1)")
        except sqlite3.DatabaseError as error:
            integrity = str(error)
        if integrity != "ok" or checkpointed_index(copy) < checkpointed:
            found = f"index {checkpointed_index(copy)} of {checkpointed}, integrity: {integrity}"
            self.violations.append(f"{LOST_CHECKPOINT} on node {node_id}: {found}")
        for file in self.directory.glob("copy.db*"):
            file.unlink()

    async def check_rows(self) -> None:
        async with connect(*self.addrs) as client:
            stored = await SqliteStore.on(client).query("SELECT batch, count(*), sum(v) FROM t GROUP BY batch")
        sums = {batch: total for batch, _, total in stored}
        if lost := [batch for batch, total in self.sums.items() if sums.get(batch) != total]:
            self.violations.append(f"{LOST_WRITES}: {lost}")
        if wrong := [batch for batch, size, _ in stored if self.sizes.get(batch) != size]:
            self.violations.append(f"partial or rejected writes are stored: {wrong}")

    async def check_replicas(self) -> None:
        for addr in self.addrs:
            async with connect(addr) as client:
                await SqliteStore.on(client).query("SELECT 1")
        await until(lambda: len({pages_of(self.path(node_id)) for node_id in IDS}) == 1, timeout=TIMEOUT)
        assert not [file for node_id in IDS for file in self.path(node_id).parent.glob("*.damaged*")]


@asynccontextmanager
async def powered_cluster(directory: Path, program: Program) -> AsyncIterator[PoweredCluster]:
    async with AsyncExitStack() as stack:
        disks = {node_id: stack.enter_context(loop_disk(directory / f"disk-{node_id}", 1 << 30)) for node_id in IDS}

        def on_its_disk(node: ProcessNode) -> Launch:
            return replace(program(node), directory=disks[node.id].path)

        cluster = PoweredCluster(stack.enter_context(ProcessCluster(directory, on_its_disk)), disks)
        async with connect(*cluster.addrs) as client:
            await SqliteStore.on(client).executescript(SCHEMA)
        await cluster.check_replicas()
        yield cluster


@pytest.mark.parametrize("seed", [0])
async def test_no_acknowledged_write_is_lost_when_one_node_or_all_lose_power(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    # Large writes span several entries, and a node that was down needs a snapshot.
    program = serve("--sql", max_proposal_size=131072, snapshot_entries=40, trailing_entries=0)
    async with powered_cluster(tmp_path, program) as cluster:
        for kind in chance.sample(["leader", "any", "all", "all", "catching up"] * 2, 10):
            victims: Sequence[int] = IDS if kind == "all" else [chance.choice(IDS)]
            async with cluster.writing(chance):
                if kind == "leader":
                    victims = [(await asyncio.to_thread(cluster.processes.leader)).id]
                await cluster.wait_for_checkpoint(chance.choice(victims))
                await cluster.wait_for_writes(chance.choice([0, 1, 5, 30]))
                cluster.cut_power(victims)
                if kind != "all":
                    await cluster.wait_for_writes(chance.choice([5, 60]))
                cluster.processes.start(settle=False)
                if kind == "catching up":
                    cluster.processes[victims[0]].process.wait_for_line("listen")
                    await cluster.wait_for_writes(chance.randrange(20))
                    cluster.cut_power(victims)
                    cluster.processes.start(settle=False)
                await cluster.wait_for_writes(3)
            await cluster.check_rows()
            assert not cluster.violations, kind
            await cluster.check_replicas()
        assert all(any(disk.path.glob("logs/node-*/snapshots/*.snapshot")) for disk in cluster.disks.values())


@pytest.mark.parametrize(("files", "violation"), [("data.db", LOST_CHECKPOINT), ("/", LOST_WRITES)])
async def test_a_missing_sync_is_noticed(tmp_path: Path, files: str, violation: str) -> None:
    need("cc")
    library, flag = tmp_path / "skip_syncs.so", tmp_path / "skip"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, ROOT / "tests/support/programs/skip_syncs.c"], check=True)
    environment = {**os.environ, "LD_PRELOAD": str(library), "SKIP_SYNCS_FLAG": str(flag), "SKIP_SYNCS_OF": files}
    async with powered_cluster(tmp_path, serve("--sql", environment=environment)) as cluster:
        async with cluster.writing(random.Random(0)):
            flag.touch()
            await cluster.wait_for_writes(10)
            for node_id in IDS * 2:
                await cluster.wait_for_checkpoint(node_id)
            cluster.cut_power(IDS)
        cluster.processes.start(settle=False)
        await cluster.check_rows()
    assert any(violation in found for found in cluster.violations), cluster.violations
    assert violation == LOST_WRITES or not any(LOST_WRITES in found for found in cluster.violations)
