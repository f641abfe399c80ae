"""What the archiver and a restore report is true, whatever happens to the disks, the clocks and the destination.

1. If the archiver is ready, a restore has every write that is older than its lag, or its next check reports otherwise.
2. If a restore exits with 0 and no warning, it equals the model.
"""

import asyncio
import os
import random
import shutil
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, suppress
from itertools import count

import pytest

from raftify_ffi import DiskFull, RaftServiceClient, StorageError, kit
from raftify_ffi._archive.archiver import Archiver
from raftify_ffi._archive.directory import Directory
from raftify_ffi._archive.layout import CLOCK_TOLERANCE_US
from raftify_ffi._util.cancel_scope import cancel_all
from support.archive.restored_nodes import archive_cli
from support.harness import free_addrs
from support.locations import PROGRAMS
from support.plugins.skips import need
from support.polling import TIMEOUT, until
from support.running.cli_runner import answer, raftify_cli
from support.running.processes import Process

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="a C program sets the node's clock")


class Faulty(Directory):
    fault = ""

    def put(self, key, pieces, size):
        if (fault := self.fault) == "full":
            raise DiskFull("the destination is full")
        super().put(key, [b"".join(pieces)[: size // 2]] if fault == "truncates" else pieces, size)
        if fault == "loses replies":
            raise StorageError("the reply was lost")


class Run:
    """An SQL node in a process, its archiver, and a model: the numbers in a table, with the time of each reply."""

    def __init__(self, directory, rng):
        self.directory, self.rng, self.numbers = directory, rng, count()
        self.archive, self.disk = directory / "archive", directory / "disk"
        self.addrs, self.node_id, self.processes = dict(enumerate(free_addrs(2), 1)), 1, []
        self.rows, self.states, self.points, self.tasks = {}, [set()], [], []
        need("cc")
        subprocess.run(
            ["cc", "-shared", "-fPIC", "-o", directory / "clock.so", PROGRAMS / "clock.c", "-ldl"], check=True
        )
        (directory / "ahead").write_bytes(bytes(8))
        self.disk.mkdir()

    @property
    def addr(self):
        return self.addrs[self.node_id]

    async def start(self):
        self.serve(1)
        await self.execute("CREATE TABLE t (n, padding)")
        await self.start_archiver()
        await self.write()
        await self.catch_up()

    async def close(self):
        await cancel_all(self.tasks)
        for process in self.processes:
            process.close()

    def serve(self, node_id):
        peers = ",".join(f"{one}={self.addrs[one]}" for one in {self.node_id, node_id})
        clock = {"LD_PRELOAD": str(self.directory / "clock.so"), "AHEAD": str(self.directory / "ahead")}
        command = [sys.executable, "-m", "raftify_ffi.cli", "serve", "--sql", "--id", str(node_id), "--peers", peers]
        self.processes.append(Process(command, self.disk, os.environ | clock))

    def set_clock(self, seconds):
        with (self.directory / "ahead").open("r+b") as file:
            file.write(seconds.to_bytes(8, sys.byteorder, signed=True))

    async def cli(self, *words):
        return answer(await asyncio.to_thread(raftify_cli, self.directory, *words, "--timeout", "60", "-o", "json"))

    async def execute(self, sql):
        async with RaftServiceClient.connect(self.addr) as client:
            await kit.SqliteStore.on(client).execute(sql, timeout=TIMEOUT)

    async def write(self):
        for _ in range(self.rng.randint(1, 6)):
            await self.execute(f"INSERT INTO t VALUES ({(number := next(self.numbers))}, randomblob(900))")
            self.rows[number] = time.monotonic()
            self.states.append(set(self.rows))
            self.points.append((time.time(), set(self.rows)))

    async def start_archiver(self):
        self.destination, self.reports = Faulty(self.archive), []
        self.archiver = archiver = Archiver(list(self.addrs.values()), self.destination, interval=0.05, idle_interval=1)
        check = archiver.checks.check

        async def recorded_check(current):
            await check(current)
            self.reports.append(archiver.problem)

        archiver.checks.check = recorded_check
        self.tasks = [asyncio.create_task(archiver.run())]
        await self.catch_up()

    async def catch_up(self):
        await asyncio.wait_for(self.archiver.catch_up(), TIMEOUT)

    async def export(self, *options):
        """Returns the numbers that the archive restores at this moment, or None after a warning or an error."""
        copy = self.directory / f"copy-{next(self.numbers)}"
        with suppress(FileNotFoundError):
            while True:  # until no upload has finished meanwhile
                before = set(self.archive.glob("v1/**/*"))
                shutil.copytree(self.archive / "v1", copy / "v1", dirs_exist_ok=True)
                if before == set(self.archive.glob("v1/**/*")):
                    break
        done = await archive_cli(copy, "export", f"{copy}.db", *options)
        print(options, done.returncode, done.stderr)
        if done.returncode or "warning" in done.stderr:
            return None
        with closing(sqlite3.connect(f"{copy}.db")) as db:
            assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            found = {number for (number,) in db.execute("SELECT n FROM t")}
        assert found in self.states
        return found

    async def check_readiness(self):
        cutoff, seen = time.monotonic() - self.archiver.lag, len(self.reports)
        if not self.archiver.problem:
            found = await self.export()
            if found is None or not {number for number, at in self.rows.items() if at < cutoff} <= found:
                await until(lambda: len(self.reports) > seen + 1 or any(self.reports[seen:]))  # one may be under way
                assert any(self.reports[seen : seen + 2])

    # ---- faults ------------------------------------------------------------------------------------------------------

    async def older_copy(self):
        self.processes.pop().close()
        copy, rows = shutil.copytree(self.disk, self.directory / "older"), dict(self.rows)
        self.serve(self.node_id)
        await self.write()
        await self.catch_up()
        if is_killed := self.rng.random() < 0.5:
            await cancel_all(self.tasks)
        self.processes.pop().close()
        shutil.rmtree(self.disk)
        copy.rename(self.disk)
        self.rows = rows
        self.serve(self.node_id)
        await self.write()
        if is_killed:
            await self.start_archiver()

    async def replace_member(self):
        self.serve(2)
        await self.cli("member", "add", self.addr, "2", self.addrs[2])
        await self.cli("member", "remove", self.addr, "1")
        self.node_id = 2
        await self.write()
        self.processes.pop(0).close()

    async def clock_ahead(self):
        self.set_clock(3600)
        await self.write()
        self.set_clock(0)
        assert "s ahead of the clock of node" in (await self.cli("health", self.addr))["reason"]

    async def clock_behind(self):
        self.set_clock(-3600)
        await asyncio.sleep(2.5 * CLOCK_TOLERANCE_US / 1e6)  # the log's time runs at half speed
        await self.catch_up()
        self.points.append((time.time(), set(self.rows)))
        await self.write()
        self.set_clock(0)

    async def stop_during_outage(self):
        self.destination.fault = self.rng.choice(["full", "truncates", "loses replies"])
        await self.write()
        self.archiver.stop(0.5)
        with pytest.raises(StorageError, match="may lack the last writes"):
            await self.tasks[0]
        await self.start_archiver()

    async def failing_uploads(self):
        self.destination.fault = self.rng.choice(["full", "truncates", "loses replies"])
        await self.write()
        await self.check_readiness()
        self.destination.fault = ""

    async def unmounted_share(self):
        self.archive.rename(self.directory / "share")
        if self.rng.random() < 0.5:  # the mount point stays
            self.archive.mkdir(exist_ok=True)
        await self.write()
        await self.check_readiness()
        with suppress(FileNotFoundError):
            self.archive.rename(self.directory / "covered")
        (self.directory / "share").rename(self.archive)

    async def damaged_object(self):
        paths = sorted([*self.archive.glob("v1/*/*/base/*"), *self.archive.glob("v1/*/*/log/*/*/*")])
        self.rng.choice([os.unlink, lambda path: os.truncate(path, 9)])(self.rng.choice(paths[-5:]))


FAULTS = [
    Run.older_copy,
    Run.replace_member,
    Run.clock_ahead,
    Run.clock_behind,
    Run.stop_during_outage,
    Run.failing_uploads,
    Run.unmounted_share,
    Run.damaged_object,
]


async def test_a_restore_does_not_warn_of_a_damaged_chunk_that_the_archiver_has_replaced(tmp_path):
    run = Run(tmp_path, random.Random(0))
    try:
        await run.start()
        await cancel_all(run.tasks)
        os.truncate(max(run.archive.glob("v1/*/*/log/*/*/*")), 9)
        await run.start_archiver()
        assert await run.export() == set(run.rows)
    finally:
        await run.close()


@pytest.mark.deep
@pytest.mark.parametrize("seed", [0, 1])
async def test_the_archive_reports_only_what_it_can_restore(tmp_path, seed):
    run = Run(tmp_path, rng := random.Random(seed))
    try:
        await run.start()
        assert await run.export("--to", f"@{run.points[0][0]:.6f}") == run.points[0][1]
        for fault in rng.sample(FAULTS, len(FAULTS)):
            print(fault.__name__)
            first = len(run.points)
            await fault(run)
            await run.check_readiness()
            await run.write()
            await run.catch_up()
            assert await run.export() == set(run.rows)
            for at, state in run.points[first], rng.choice(run.points):
                assert await run.export("--to", f"@{at:.6f}") in (state, None)
        await run.write()
        run.archiver.stop(TIMEOUT)
        await run.tasks[0]
        assert await run.export() == set(run.rows)
    finally:
        await run.close()
