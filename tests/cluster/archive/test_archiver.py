"""The archiver follows real nodes into an archive."""

import asyncio
import os
import signal
import sys
from dataclasses import dataclass

import pytest

from raftify_ffi import Raft, Replicated, WrongDirectory, command
from raftify_ffi._archive.archiver import Archiver
from raftify_ffi._archive.catalog import Catalog, open_destination
from raftify_ffi._archive.follower import now_us
from raftify_ffi._ffi.offline import rebuild
from support.archive.archiver import archived, archiving, commands_in, reasons, write
from support.archive.archiver import catalog as catalog
from support.archive.archiver import destination as destination
from support.client.machines import machines
from support.harness import SLOW_ELECTIONS, quick_config
from support.infrastructure.s3_server import S3Server
from support.polling import TIMEOUT, until
from support.running.processes import Process
from support.state_machines.stores import KeyValue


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


async def test_a_rolling_restart_leaves_no_gap_while_the_archiver_is_stopped(raft_cluster, destination, catalog):
    cluster = await raft_cluster(KeyValue, nodes=3)
    await write(cluster, "a")
    for node in cluster.nodes:
        await node.raft.snapshot()  # a leader must know that the state is small
    async with archiving(cluster.addrs.values(), destination) as archiver:
        await archived(archiver, cluster.leader.raft)

    missed = [b"key=" + b"x" * 300_000, b"key=x"]
    for node in cluster.nodes:
        await node.stop()
        for one in missed:
            await cluster.propose(one)
        await node.start()

    async with archiving(cluster.addrs.values(), destination) as archiver:
        await archived(archiver, cluster.leader.raft)
    assert reasons(catalog) == ["start"]
    assert commands_in(catalog) == missed * 3


@pytest.mark.deep
async def test_a_restarted_node_remembers_the_latest_position_of_the_archiver(raft_cluster, destination, catalog):
    cluster = await raft_cluster(KeyValue, nodes=1)
    (node,) = cluster.nodes

    async def write_megabytes(count):
        for command_data in [b"key=" + b"x" * 1_000_000] * count + [b"key=x"]:
            await cluster.propose(command_data)

    async def archive_once():
        async with archiving(cluster.addrs.values(), destination) as archiver:
            await archived(archiver, node.raft)

    for megabytes in (0, 55):
        await write_megabytes(megabytes)
        await archive_once()
    await node.restart()

    await write_megabytes(20)
    await node.raft.snapshot()  # compaction passes the first position
    for _ in range(11):
        await node.raft.propose_many([b"key=x"] * 1000)
    await node.raft.snapshot()

    await archive_once()
    assert reasons(catalog) == ["start"]


@pytest.mark.deep
async def test_an_archiver_that_starts_before_the_nodes_learns_the_members(raft_cluster, destination, catalog):
    cluster = await raft_cluster(KeyValue, nodes=3)
    first = cluster.nodes[0]
    await first.stop()

    async with archiving([cluster.addrs[1]], destination) as archiver:
        await until(lambda: archiver.retries.failures)
        await first.start()
        await archived(archiver, cluster.leader.raft)

        await first.stop()
        written = await write(cluster, "a")
        await archived(archiver, cluster.leader.raft)
    assert commands_in(catalog) == written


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

        restored_us = now_us()
        (base,) = catalog.bases(catalog.periods()[0])
        rebuild(tmp_path / "archive" / base.key, tmp_path / "restored", {1: addr})
        async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path / "restored")) as raft:
            await raft.wait_for(leader=True, timeout=TIMEOUT)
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


@pytest.mark.deep
async def test_the_archiver_follows_a_restore_while_an_old_node_still_runs(destination, catalog, tmp_path):
    async with machines(tmp_path, lambda _: KeyValue(), 2) as cluster:
        lost = cluster.members[0]
        addr = lost.addr
        async with archiving([addr], destination) as archiver:
            await archived(archiver, lost)
            await lost.backup(tmp_path / "backup")
            await lost.close()

            rebuild(tmp_path / "backup", tmp_path / "restored", {1: addr})
            async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path / "restored")) as raft:
                await raft.wait_for(leader=True, timeout=TIMEOUT)
                await archived(archiver, raft)
                written = await write(raft, "new")
                await archived(archiver, raft)
    assert commands_in(catalog) == written


@pytest.mark.deep
async def test_the_archiver_learns_the_members_and_a_cut_off_one_vouches_for_no_time(
    raft_cluster, destination, catalog
):
    cluster = await raft_cluster(KeyValue, nodes=3, raft_config=SLOW_ELECTIONS)
    follower = cluster.followers[0]
    async with archiving([follower.status.addr], destination, idle_interval=0.05) as archiver:
        await archived(archiver, cluster.leader.raft)
        with cluster.partition([follower]):
            written = await write(cluster, "a")
            written_us = now_us()
            await until(lambda: catalog.extent(catalog.periods()[0]).until_us > written_us)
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
