"""The archiver follows real nodes into an archive."""

import asyncio
import gc
import math
import os
import random
import shutil
import urllib.error
import urllib.request
from collections import defaultdict
from contextlib import closing
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import pytest

from raftify_ffi import HistoryLost, RaftServiceClient, StorageError
from raftify_ffi._archive import archiver as archiver_module
from raftify_ffi._archive import bases, checks, port, uploads
from raftify_ffi._archive.archiver import Archiver
from raftify_ffi._archive.cluster_log import read_log
from raftify_ffi._archive.directory import Directory
from raftify_ffi._archive.follower import now_us
from raftify_ffi._ffi.offline import check
from raftify_ffi.cli._exit import ExitCode
from support.archive.archiver import archived, archiving, commands_in, reasons, write
from support.archive.archiver import catalog as catalog
from support.archive.archiver import destination as destination
from support.harness import free_addrs
from support.node.monitoring_requests import request
from support.polling import TIMEOUT, until
from support.running.cli_runner import failure, raftify_cli
from support.state_machines.stores import KeyValue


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


async def test_an_idle_cluster_causes_no_uploads_until_a_stop_records_the_time(raft_cluster, destination, catalog):
    cluster = await raft_cluster(KeyValue, nodes=1)
    async with archiving(cluster.addrs.values(), destination) as archiver:
        await archived(archiver, cluster[1].raft)
        written = await write(cluster, "a")
        await archived(archiver, cluster[1].raft)
        objects, since_us = archiver.uploads.objects, now_us()
        await until(lambda: now_us() - archiver.lag * 1e6 > since_us + 100_000)
        assert archiver.uploads.objects == objects and catalog.extent(catalog.periods()[0]).until_us < since_us

        archiver.stop(TIMEOUT)
        await archiver.task
    assert catalog.extent(catalog.periods()[0]).until_us > since_us

    written += await write(cluster, "b")
    async with archiving(cluster.addrs.values(), destination) as archiver:
        archiver.stop(TIMEOUT)
        await archiver.task
    assert commands_in(catalog) == written


async def test_cancellation_right_after_a_backup_leaks_no_file(raft_cluster, destination, monkeypatch, recwarn):
    is_written, backup = asyncio.Event(), RaftServiceClient.backup

    async def announced_backup(client, path):
        await backup(client, path)
        is_written.set()

    monkeypatch.setattr(RaftServiceClient, "backup", announced_backup)
    cluster = await raft_cluster(KeyValue, nodes=1)
    async with archiving(cluster.addrs.values(), destination):
        await is_written.wait()

    await asyncio.sleep(0)  # the loop holds the cancelled task until its next iteration
    gc.collect()
    assert [str(one.message) for one in recwarn if one.category is ResourceWarning] == []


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
        assert list(archiver.retries.failing) == ["uploading a base backup"]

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
            assert request(addr, "/metrics", host="shop.example")[0] == 403

            destination.rejected = "/"
            written = await write(cluster, "a")
            await until(lambda: archiver.retries.failures)
            written += await write(cluster, "b")
            failures = archiver.retries.failures
            await until(lambda: archiver.retries.failures > failures + 1)
            assert len(archiver.uploads._queue) == 1
            monkeypatch.setattr(archiver_module, "_MAX_READY_LAG_S", 0.05)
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

    assert (reasons(catalog), archiver.follower.gaps) == (["start", "gap", "repair"], 1)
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
        archiver = Archiver(list(cluster.addrs.values()), destination, interval=0.02)
        running = asyncio.create_task(archiver.run())
        archiver.stop(TIMEOUT)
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
        await until(lambda: catalog.bases(catalog.periods()[-1]))


@pytest.mark.parametrize("folder", ["base", "log"])
@pytest.mark.parametrize("damage", [os.unlink, lambda path: os.truncate(path, 9)], ids=["lost", "truncated"])
async def test_a_check_notices_damage_and_the_archiver_continues_with_a_base(
    raft_cluster, destination, catalog, caplog, folder, damage
):
    cluster = await raft_cluster(KeyValue, nodes=1)
    async with archiving(cluster.addrs.values(), destination) as archiver:
        for name in "abc":
            await write(cluster, name)
            await archived(archiver, cluster[1].raft)
        (period,), destination.rejected = catalog.periods(), "/base/"
        (base,) = catalog.bases(period)
        damage(Path(destination.name, (base if folder == "base" else next(catalog.chunks(period, base.index))).key))
        assert "cannot be restored" in await until(lambda: archiver.problem)
        assert archiver.archived_index == 0 and "missing or truncated" in caplog.text

        destination.rejected = None
        await archived(archiver, cluster[1].raft)
        written = await write(cluster, "d")
        await archived(archiver, cluster[1].raft)
    assert (archiver.problem, archiver.bases, commands_in(catalog)) == ("", 2, written)


@pytest.mark.parametrize("outage", ["destination", "cluster"])
async def test_a_stop_that_cannot_archive_the_last_writes_fails(raft_cluster, destination, outage):
    cluster = await raft_cluster(KeyValue, nodes=1)
    with pytest.raises(StorageError, match="may lack the last writes"):
        async with archiving(cluster.addrs.values(), destination) as archiver:
            await archived(archiver, cluster[1].raft)
            destination.rejected = "/" if outage == "destination" else None
            await (write(cluster, "a") if outage == "destination" else cluster.close())
            archiver.stop(0.2)
            await archiver.task


async def test_single_runs_continue_one_period_and_delete_nothing(raft_cluster, destination, catalog):
    cluster, destination.delete = await raft_cluster(KeyValue, nodes=1), None

    def once(**options):
        return Archiver(list(cluster.addrs.values()), destination, interval=0.02, once=True, **options).run()

    await once()
    written = await write(cluster, "a")
    await once()
    assert commands_in(catalog) == written
    await once(base_interval=0.001)
    assert [len(catalog.bases(period)) for period in catalog.periods()] == [2]

    put = destination.put
    destination.put = lambda key, pieces, size: put(key, [b"".join(pieces)[:-1]], size)
    await write(cluster, "b")
    with pytest.raises(StorageError, match="keeps losing or truncating"):
        await once()


class Lagging(Directory):
    """Omits each new object from a random number of listings, so that objects appear in any order."""

    def __init__(self, path, omissions):
        super().__init__(path)
        self._listed = Directory(path)
        self._omissions = defaultdict(partial(random.Random(0).choice, omissions))

    def objects(self, folder, after=""):
        for key, size in self._listed.objects(folder, after):
            self._omissions[key] -= 1
            if self._omissions[key] < 0:
                yield key, size


async def test_lagging_listings_are_not_taken_for_lost_objects(raft_cluster, destination, catalog, monkeypatch, caplog):
    monkeypatch.setattr(checks, "_LISTING_POLL_INTERVAL_S", 0.01)
    cluster = await raft_cluster(KeyValue, nodes=1)
    written = []
    async with archiving(cluster.addrs.values(), Lagging(destination.name, [0, 3, 6])) as archiver:
        await archived(archiver, cluster[1].raft)
        last_check = archiver.checks.count + 4
        while archiver.checks.count < last_check:
            written += await write(cluster, f"{len(written)}-", 1)
        await archived(archiver, cluster[1].raft)
        assert (archiver.problem, archiver.bases) == ("", 1)
    assert commands_in(catalog) == written and "missing or truncated" not in caplog.text


async def test_objects_that_are_never_listed_count_as_lost(raft_cluster, destination, monkeypatch):
    monkeypatch.setattr(checks, "_MAX_LISTING_LAG_S", 0.01)
    cluster = await raft_cluster(KeyValue, nodes=1)
    archiver = Archiver(list(cluster.addrs.values()), Lagging(destination.name, [math.inf]), interval=0.02, once=True)
    with pytest.raises(StorageError, match="keeps losing"):
        await archiver.run()


@pytest.mark.parametrize("operation", ["folders", "put"])
async def test_single_run_outlasts_an_outage_at_its_start(raft_cluster, destination, catalog, monkeypatch, operation):
    cluster = await raft_cluster(KeyValue, nodes=1)
    working = getattr(destination, operation)
    outage = [StorageError("SlowDown", retryable=True) for _ in range(3)]
    expirations = []

    def recovering(*arguments):
        if outage:
            raise outage.pop()
        return working(*arguments)

    monkeypatch.setattr(destination, operation, recovering)
    monkeypatch.setattr(archiver_module, "expire", lambda *arguments: expirations.append(arguments))
    await Archiver(list(cluster.addrs.values()), destination, interval=0.02, keep=3600, once=True).run()
    assert catalog.bases(catalog.periods()[0]) and expirations


async def test_writes_within_the_upload_interval_share_an_object(raft_cluster, destination, catalog):
    cluster = await raft_cluster(KeyValue, nodes=1)
    async with archiving(cluster.addrs.values(), destination, interval=3600) as archiver:
        archiver._read_interval, written = 0.02, []
        await archived(archiver, cluster[1].raft)
        index = archiver.archived_index
        for name in "abc":
            written += await write(cluster, name)
            await until(lambda: archiver.follower.current.last_index >= cluster[1].status.commit_index)
        await archived(archiver, cluster[1].raft)
    assert (len(list(catalog.chunks(catalog.periods()[0], index))), commands_in(catalog)) == (1, written)


S3_ERROR = "s3" if find_spec("obstore") else "needs obstore"


@pytest.mark.parametrize(
    ("words", "code", "expected"),
    [
        (["a", "--keep", "30"], ExitCode.USAGE, "has no unit"),
        (["a", "--keep", "0s"], ExitCode.USAGE, "--keep"),
        (["a", "--http", "8004"], ExitCode.USAGE, "--http"),
        (["s3://me:hunter2@bucket"], ExitCode.USAGE, S3_ERROR),
        (["s3:/bucket"], ExitCode.USAGE, S3_ERROR),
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
