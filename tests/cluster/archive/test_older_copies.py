"""A cluster returns from an older copy of its disk, and reuses indexes that are already archived."""

import asyncio
import shutil
from contextlib import AsyncExitStack

import pytest

from raftify_ffi import RaftServiceClient
from raftify_ffi._archive.cluster_log import ClusterLog
from raftify_ffi.cli._exit import ExitCode
from support.archive.archiving import archiving
from support.archive.restored_nodes import archive_cli, restored_node
from support.archive.workloads import Kit, Sql, Write
from support.harness import LoopCluster
from support.running.cli_runner import answer, failure


def writes(key, count):
    return [Write(number, key, str(number)) for number in range(1, count + 1)]


async def archive_two_logs(directory, workload, old, new, *, keeps_running):
    disk, archive = directory / "disk", directory / "archive"
    disk.mkdir()

    async def write(some):
        async with RaftServiceClient.connect(cluster.addrs[1]) as client:
            for one in some:
                await workload.write(client, one)

    async with LoopCluster(lambda: workload.store(disk, 1), disk, 1) as cluster, AsyncExitStack() as stack:
        await workload.prepare(cluster[1].raft)
        await cluster[1].stop()
        shutil.copytree(disk, directory / "copy")
        await cluster[1].start()
        archived = await stack.enter_async_context(archiving(cluster.addrs.values(), archive))
        await write(old)
        await (archived() if keeps_running else stack.aclose())
        # A running archiver sees no error, like one that was suspended meanwhile.
        is_paused, resumed, read = asyncio.Event(), asyncio.Event(), ClusterLog.read

        async def paused_read(log, index):
            is_paused.set()
            await resumed.wait()
            return await read(log, index)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(ClusterLog, "read", paused_read)
            if keeps_running:
                await is_paused.wait()
            await cluster[1].stop()
            shutil.rmtree(disk)
            (directory / "copy").rename(disk)
            await cluster[1].start()
            await write(new)
            resumed.set()
        if not keeps_running:
            await stack.enter_async_context(archiving(cluster.addrs.values(), archive))
    return archive


@pytest.mark.parametrize(("count", "keeps_running"), [(1, False), (4, False), (12, False), (4, True), (12, True)])
async def test_both_logs_can_be_restored(tmp_path, caplog, count, keeps_running):
    old, new = writes("old", 4), writes("new", count)
    archive = await archive_two_logs(tmp_path, Sql(), old, new, keeps_running=keeps_running)
    assert "returned from older copies" in caplog.text
    assert answer(await archive_cli(archive, "verify"))["whole"]
    first, second = (period["history"] for period in answer(await archive_cli(archive, "list")))
    assert second == f"{first}-2"
    for name, options, expected in ("new", (), new), ("old", ("--history", first), old):
        async with restored_node(archive, tmp_path / name, Sql().store(tmp_path, name), *options) as (raft, _):
            assert await Sql().state(raft) == Sql().model(expected)


@pytest.mark.parametrize("kind", [Sql, Kit])
async def test_an_archive_that_joins_them_fails_to_verify_and_restore(tmp_path, monkeypatch, kind):
    async def trust_like_0_4_0(log, tail):
        log.is_same_log = True
        return "same"

    monkeypatch.setattr(ClusterLog, "compare", trust_like_0_4_0)
    archive = await archive_two_logs(tmp_path, kind(), writes("old", 4), writes("new", 12), keeps_running=False)
    done = await archive_cli(archive, "verify")
    assert done.returncode == ExitCode.CORRUPT and "joins two different logs" in done.stderr
    error = failure(await archive_cli(archive, "restore", "--peers", "1=127.0.0.1:1"), ExitCode.CORRUPT)
    before = int(error.partition(" does not apply")[0].split()[-1]) - 1
    async with restored_node(archive, tmp_path / "new", kind().store(tmp_path, 1), "--to-index", before) as (raft, _):
        assert await kind().state(raft) == kind().model(writes("old", 4))
