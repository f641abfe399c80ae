"""The archiver follows real nodes into an archive."""

import asyncio
import os
import shutil
import signal
import sys
import urllib.error
import urllib.request
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from cli_runner import failure, raftify_cli
from cluster import SLOW_ELECTIONS, free_addrs, quick_config
from polling import until
from processes import Process
from s3_server import S3Server
from stores import KeyValue

from raftify_ffi import HistoryLost, Raft, RaftServiceClient, Replicated, StorageError, WrongDirectory, command
from raftify_ffi._archive import archiver as archiver_module
from raftify_ffi._archive import bases, port, uploads
from raftify_ffi._archive.archiver import Archiver
from raftify_ffi._archive.catalog import Catalog, open_destination
from raftify_ffi._archive.directory import Directory
from raftify_ffi._client.log_stream import read_log
from raftify_ffi._ffi.chunks import read_chunks
from raftify_ffi._ffi.offline import check, rebuild
from raftify_ffi._util.cancel_scope import cancel_all
from raftify_ffi.cli._exit import ExitCode


class Unreliable(Directory):
    """A directory that fails to store the keys that contain `rejected`."""

    rejected: str | None = None

    def put(self, key, pieces, size):
        if self.rejected is not None and self.rejected in key:
            raise StorageError("the destination is down")
        super().put(key, pieces, size)


@pytest.fixture
def destination(tmp_path):
    return Unreliable(tmp_path / "archive")


@pytest.fixture
def catalog(destination):
    return Catalog(destination)


@asynccontextmanager
async def archiving(addrs, destination, **options):
    """Runs an archiver, and ends it like a kill."""
    archiver = Archiver(list(addrs), destination, **{"interval": 0.02, "idle_interval": 3600, **options})
    archiver.task = asyncio.create_task(archiver.run())
    try:
        yield archiver
    finally:
        if archiver.task.done():
            archiver.task.result()
        await cancel_all([archiver.task])


async def archived(archiver, raft):
    """Waits until everything that the node has applied can be restored."""
    index = raft.status.applied_index
    await until(lambda: archiver.task.done() or (archiver.has_base and archiver.archived_index >= index))
    assert not archiver.task.done()


async def write(target, name, count=3):
    commands = [f"{name}{number}=x".encode() for number in range(count)]
    for one in commands:
        await target.propose(one)
    return commands


def commands_in(catalog, period=None):
    """Returns the commands after a period's first base. It fails if an object is missing or damaged."""
    extent = catalog.extent(period or catalog.periods()[-1])
    after = extent.bases[0].index
    objects = map(catalog.read_chunk, catalog.chain(extent.period, after, extent.last_index))
    entries = {entry.index: entry for data in objects for chunk in read_chunks(data) for entry in chunk.entries()}
    return [entry.data for entry in entries.values() if entry.kind == "command" and entry.index > after]


def reasons(catalog):
    return [period.reason for period in catalog.periods()]


async def test_killed_and_concurrent_archivers_write_one_unbroken_period(raft_cluster, destination, catalog, tmp_path):
    cluster = await raft_cluster(KeyValue, nodes=1)
    addrs, raft = cluster.addrs.values(), cluster[1].raft
    await write(cluster, "before")
    async with archiving(addrs, destination) as first:
        await archived(first, raft)
        written = await write(cluster, "a")
    written += await write(cluster, "b")
    async with archiving(addrs, destination) as second, archiving(addrs, destination, interval=0.05) as third:
        written += await write(cluster, "c", 10)
        await archived(second, raft)
        await archived(third, raft)

    assert (reasons(catalog), commands_in(catalog)) == (["start"], written)
    (base,) = catalog.bases(catalog.periods()[0])
    assert check(tmp_path / "archive" / base.key)["index"] == base.index


async def test_an_idle_cluster_causes_no_uploads_until_a_stop_records_the_time(
    raft_cluster, destination, catalog, monkeypatch
):
    monkeypatch.setattr(archiver_module, "_LAST_READS_S", 60)
    monkeypatch.setattr(archiver_module, "_LAST_UPLOADS_S", 60)
    cluster = await raft_cluster(KeyValue, nodes=1)
    async with archiving(cluster.addrs.values(), destination) as archiver:
        await archived(archiver, cluster[1].raft)
        written = await write(cluster, "a")
        await archived(archiver, cluster[1].raft)
        objects, since_us = archiver.uploads.objects, archiver_module._now_us()
        await until(lambda: archiver_module._now_us() - archiver.lag * 1e6 > since_us + 100_000)
        assert archiver.uploads.objects == objects and archiver.archived_until_us < since_us

        archiver.stop()
        await archiver.task
    assert catalog.extent(catalog.periods()[0]).until_us > since_us

    written += await write(cluster, "b")
    async with archiving(cluster.addrs.values(), destination) as archiver:
        archiver.stop()
        await archiver.task
    assert commands_in(catalog) == written


async def test_the_log_is_followed_while_a_base_cannot_be_uploaded(raft_cluster, destination, catalog, monkeypatch):
    monkeypatch.setattr(bases, "_MIN_LOG_BYTES", 10_000)
    cluster = await raft_cluster(KeyValue, nodes=1)
    async with archiving(cluster.addrs.values(), destination) as archiver:
        await archived(archiver, cluster[1].raft)
        destination.rejected = "/base/"
        await cluster.propose(large := b"large=" + os.urandom(20_000).hex().encode())
        await until(lambda: archiver.retries.failures)
        written = [large, *await write(cluster, "a")]
        await archived(archiver, cluster[1].raft)
        assert (archiver.bases, commands_in(catalog)) == (1, written)

        destination.rejected = None
        await until(lambda: archiver.bases == 2)
    assert (reasons(catalog), len(catalog.bases(catalog.periods()[0]))) == (["start"], 2)


async def test_an_outage_queues_a_bounded_amount_and_fails_the_probe(raft_cluster, destination, catalog, monkeypatch):
    monkeypatch.setattr(uploads, "_MAX_QUEUED_BYTES", 1)
    cluster = await raft_cluster(KeyValue, nodes=1)
    (addr,) = free_addrs(1)

    def get(path):
        try:
            reply = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{addr}{path}")
        except urllib.error.HTTPError as error:
            reply = error
        with reply:
            return reply.status, reply.read().decode()

    async with archiving(cluster.addrs.values(), destination) as archiver:
        with closing(port.ArchiverPort(archiver, addr)):
            assert get("/readyz") == (503, "no base backup yet\n")
            await archived(archiver, cluster[1].raft)
            assert get("/readyz") == (200, "ok\n")

            destination.rejected = "/"
            written = await write(cluster, "a")
            await until(lambda: archiver.retries.failures)
            written += await write(cluster, "b")
            failures = archiver.retries.failures
            await until(lambda: archiver.retries.failures > failures + 1)
            assert len(archiver.uploads._queue) == 1
            monkeypatch.setattr(port, "_MAX_READY_LAG_S", 0.05)
            assert (get("/readyz")[0], get("/healthz")[0]) == (503, 200)

            destination.rejected = None
            await archived(archiver, cluster[1].raft)
            assert f"\nraftify_archive_last_index {archiver.archived_index}\n" in get("/metrics")[1]
    assert commands_in(catalog) == written


async def test_a_gap_and_a_repair_each_begin_a_period(raft_cluster, destination, catalog):
    cluster = await raft_cluster(KeyValue, nodes=1, trailing_entries=0)
    addrs, raft = cluster.addrs.values(), cluster[1].raft
    async with archiving(addrs, destination) as archiver:
        await archived(archiver, raft)
        first = await write(cluster, "a")
        await archived(archiver, raft)
    end = archiver.archived_index

    async def compact():
        await write(cluster, "lost")
        await raft.snapshot()
        return await is_compacted(addrs, end + 1)

    await until(compact)
    async with archiving(addrs, destination) as archiver:
        await archived(archiver, raft)
        second = await write(cluster, "b")
        repair = await raft.repair(1)
        await archived(archiver, raft)
        third = await write(cluster, "c")
        await archived(archiver, raft)

    assert (reasons(catalog), archiver.gaps) == (["start", "gap", "repair"], 1)
    assert [commands_in(catalog, period) for period in catalog.periods()] == [first, second, third]
    start, gap, repaired = map(catalog.extent, catalog.periods())
    assert (start.last_index, gap.last_index) == (end, repair.index - 1)
    assert start.until_us < gap.bases[0].time_us and gap.until_us < repaired.bases[0].time_us


async def is_compacted(addrs, index):
    async with RaftServiceClient.connect(*addrs) as client:
        try:
            await read_log(client, index)
        except HistoryLost:
            return True
    return False


async def test_changed_code_gets_a_base(raft_cluster, destination, catalog):
    def counter(is_changed):
        @dataclass
        class Counter(Replicated):
            value: int = 0

            if is_changed:

                @command
                def add(self) -> None:
                    self.value += 2
            else:

                @command
                def add(self) -> None:
                    self.value += 1

        return Counter

    classes = [counter(False)]
    cluster = await raft_cluster(lambda: classes[-1](), nodes=1)
    async with archiving(cluster.addrs.values(), destination) as archiver:
        await archived(archiver, cluster[1].raft)
        classes.append(counter(True))
        await cluster[1].restart()
        await until(lambda: archiver.bases == 2)
    (period,) = catalog.periods()
    assert len({base.code for base in catalog.bases(period)}) == 2


async def test_a_restored_cluster_gets_a_history_and_another_one_is_rejected(
    raft_cluster, destination, catalog, tmp_path
):
    cluster, other = await raft_cluster(KeyValue, nodes=1), await raft_cluster(KeyValue, nodes=1)
    (addr,) = cluster.addrs.values()
    async with archiving([addr], destination) as archiver:
        await archived(archiver, cluster[1].raft)
        old = await write(cluster, "old")
        await archived(archiver, cluster[1].raft)
        await cluster.close()

        restored_us = archiver_module._now_us()
        (base,) = catalog.bases(catalog.periods()[0])
        rebuild(tmp_path / "archive" / base.key, tmp_path / "restored", {1: addr})
        async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path / "restored")) as raft:
            await raft.wait_for(leader=True, timeout=60)
            await archived(archiver, raft)
            new = await write(raft, "new")
            await archived(archiver, raft)

    periods = catalog.periods()
    assert [commands_in(catalog, period) for period in periods] == [old, new]
    assert periods[0].origin == periods[1].origin and periods[0].incarnation != periods[1].incarnation
    assert catalog.bases(periods[1])[0].time_us > restored_us

    with pytest.raises(WrongDirectory, match="archive of another cluster"):
        await Archiver(list(other.addrs.values()), destination).run()
    assert catalog.periods() == periods


async def test_a_cancelled_archiver_waits_for_a_client_that_is_closing(raft_cluster, destination, monkeypatch):
    cluster, close = await raft_cluster(KeyValue, nodes=1), RaftServiceClient.close
    closing, closed, may_close = set(), set(), asyncio.Event()

    async def close_slowly(client):
        closing.add(client)
        await may_close.wait()
        await close(client)
        closed.add(client)

    with monkeypatch.context() as patches:
        patches.setattr(RaftServiceClient, "close", close_slowly)
        running = asyncio.create_task(Archiver(list(cluster.addrs.values()), destination).run())
        await until(lambda: closing)
        running.cancel()
        for _ in range(10):
            await asyncio.sleep(0)
        may_close.set()
        await asyncio.wait([running])
    assert closed == closing


async def test_old_bases_expire_and_a_lost_archive_is_started_again(raft_cluster, destination, catalog):
    cluster = await raft_cluster(KeyValue, nodes=1)
    async with archiving(cluster.addrs.values(), destination, keep=0.2) as archiver:
        await archived(archiver, cluster[1].raft)
        (period,) = catalog.periods()
        first = catalog.bases(period)[0]

        async def has_expired():
            await write(cluster, "a", 1)
            return first not in catalog.bases(period)

        await until(has_expired)
        shutil.rmtree(Path(destination.name, period.folder, "base"), ignore_errors=True)
        await until(lambda: catalog.bases(period))


@pytest.mark.parametrize(
    ("words", "code", "expected"),
    [
        (["a", "--keep", "30"], ExitCode.USAGE, "has no unit"),
        (["a", "--keep", "0s"], ExitCode.USAGE, "--keep"),
        (["a", "--http", "8004"], ExitCode.USAGE, "--http"),
        (["s3://me:hunter2@bucket"], ExitCode.USAGE, "s3"),
        (["s3:/bucket"], ExitCode.USAGE, "s3"),
        (["ADDR", ""], ExitCode.USAGE, "is empty"),
        (["file/a"], ExitCode.FAILURE, "Not a directory"),
    ],
)
async def test_the_command_rejects_wrong_settings(raft_cluster, tmp_path, words, code, expected):
    addr = (await raft_cluster(KeyValue, nodes=1)).addrs[1] if code is ExitCode.FAILURE else free_addrs(1)[0]
    (tmp_path / "file").touch()
    words = [word.replace("ADDR", addr) for word in words]
    done = await asyncio.to_thread(raftify_cli, tmp_path, "--endpoints", addr, "archive", "run", *words)
    assert expected in failure(done, code) and "hunter2" not in done.stderr


@pytest.mark.deep
async def test_the_archiver_learns_the_members_and_a_cut_off_one_vouches_for_no_time(
    raft_cluster, destination, catalog
):
    cluster = await raft_cluster(KeyValue, nodes=3, raft_config=SLOW_ELECTIONS)
    follower = cluster.followers[0]
    async with archiving([follower.status.addr], destination, idle_interval=0.05) as archiver:
        await archived(archiver, cluster.leader.raft)
        await until(lambda: len(archiver._addrs) >= 3)
        with cluster.partition([follower]):
            written = await write(cluster, "a")
            written_us = archiver_module._now_us()
            await until(lambda: archiver.archived_until_us > written_us)
            assert commands_in(catalog) == written
        await follower.kill()
        written += await write(cluster, "b")
        await archived(archiver, cluster.leader.raft)
    assert (reasons(catalog), commands_in(catalog)) == (["start"], written)


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
async def test_the_command_outlasts_an_outage_of_s3_and_stops_cleanly(raft_cluster, tmp_path, monkeypatch, number):
    cluster = await raft_cluster(KeyValue, nodes=1)
    await cluster.propose(b"large=" + b"x" * 3_000_000)
    (temporary := tmp_path / "tmp").mkdir()
    with S3Server(tmp_path) as server:
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        catalog = Catalog(open_destination(server.url))
        words = [sys.executable, "-m", "raftify_ffi.cli", "archive", "run", cluster.addrs[1], server.url]
        with Process(words, tmp_path, {**os.environ, "TMPDIR": str(temporary)}) as process:

            async def logged(text):
                return await asyncio.to_thread(process.wait_for_line, text, 120)

            await logged("uploaded a base backup")
            written = await write(cluster, "before")
            server.kill()
            written += await write(cluster, "during")
            assert "refused" in (await logged("uploading the log failed")).lower()
            await asyncio.to_thread(server.start)
            await logged("uploading the log works again")
            written += await write(cluster, "after")
            await until(lambda: catalog.extent(catalog.periods()[0]).last_index >= cluster[1].status.applied_index)

            process.interrupt(number)
            await logged("stopped; the archive has everything")
            assert await asyncio.to_thread(process.wait, 60) == 0
        assert (reasons(catalog), commands_in(catalog)) == (["start"], written)
    assert "the-secret-key" not in process.text() and "the-access-key" not in process.text()
    assert list(temporary.iterdir()) == []
