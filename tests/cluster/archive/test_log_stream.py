"""The engine's share of continuous backup: following the log, and creating a cluster from a backup and chunks."""

import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    HistoryLost,
    InvalidArgument,
    InvalidConfig,
    Raft,
    RaftServiceClient,
    Replicated,
    command,
)
from raftify_ffi._archive.cluster_log import read_log
from raftify_ffi._archive.log_restore import restore_log
from raftify_ffi._ffi.chunks import Chunk, read_chunks
from raftify_ffi._ffi.offline import inspect
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs, one_node, quick_config, wait_for_repair
from support.polling import until
from support.state_machines.stores import Journal


def now_us() -> int:
    return time.time_ns() // 1000


async def read_to_end(client: RaftServiceClient, first_index: int) -> list[Chunk]:
    """Returns the chunks with everything that was acknowledged before this call."""
    begun_us, chunks = now_us(), [await read_log(client, first_index)]
    while chunks[-1].covered_us < begun_us:
        chunks.append(await read_log(client, chunks[-1].last_index + 1))
    return chunks


def commands(chunks: list[Chunk]) -> list[bytes]:
    return [entry.data for chunk in chunks for entry in chunk.entries() if entry.kind == "command"]


def restored(root: Path, chunks: list[Chunk], store: Any, **target: Any) -> Raft[Any]:
    """Returns the only node of a cluster that is restored from `root/base` and the chunks."""
    (root / "log").write_bytes(b"".join(chunk.data for chunk in chunks))
    peers = {1: free_addrs(1)[0]}
    restore_log(root / "base", root / "log", root / "new", peers, **target)
    return Raft.build(1, peers[1], store, quick_config(root / "new"), peers)


async def test_a_follower_sends_each_entry_once_in_bounded_chunks(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Journal)
    async with RaftServiceClient(cluster.addrs[cluster.followers[0].id]) as client:
        start = await read_log(client, 0)
        sent = [bytes([number]) * 900_000 for number in range(7)]
        for data in sent:
            await cluster.propose(data)
        await cluster.settle()
        chunks = await read_to_end(client, start.first_index)
        assert commands(chunks) == sent and max(len(chunk.data) for chunk in chunks) < 5_000_000
        stored = [replace(chunk, is_from_new_stream=False) for chunk in chunks]
        assert list(read_chunks(b"".join(chunk.data for chunk in chunks))) == stored
        assert {chunk.incarnation for chunk in chunks} == {start.incarnation}
        with pytest.raises(InvalidArgument, match="beyond this cluster's log"):
            await read_log(client, chunks[-1].last_index + 1000)


@pytest.mark.deep
async def test_a_member_that_is_cut_off_does_not_look_idle(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Journal)
    cut_off, others = cluster.leader, cluster.followers
    addrs = [cluster.addrs[node.id] for node in (cut_off, *others)]
    async with RaftServiceClient(addrs[0]) as alone, RaftServiceClient(*addrs) as client:
        first_index = max([(await read_log(one, 0)).first_index for one in (alone, client)])
        with cluster.partition([cut_off], others):
            await cluster.propose(b"unseen")
            for one in (alone, client):
                assert commands(await read_to_end(one, first_index)) == [b"unseen"]


async def test_the_log_is_kept_only_while_a_stream_needs_it(tmp_path: Path) -> None:
    async with one_node(tmp_path, Journal(), trailing_entries=0) as raft:

        async def write_and_compact() -> int:
            await raft.propose(b"entry")
            await raft.snapshot()
            return int(inspect(tmp_path, 0, 1)["first_index"])

        async with RaftServiceClient(raft.status.addr) as client:
            first_index = (await read_log(client, 0)).first_index
            assert await write_and_compact() == first_index
            assert (await read_log(client, 0)).first_index > first_index
            assert await write_and_compact() == first_index, "asking where the log ends released unread entries"
            assert commands(await read_to_end(client, first_index)) == [b"entry", b"entry"]
        await until(write_and_compact, lambda kept_from: kept_from > first_index)
        async with RaftServiceClient(raft.status.addr) as client:
            with pytest.raises(HistoryLost, match=f"no longer has entry {first_index}"):
                await read_log(client, first_index)


@pytest.mark.deep
async def test_a_client_that_stops_reading_keeps_a_bounded_log(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Journal, nodes=1, trailing_entries=0)
    async with RaftServiceClient(cluster.addrs[1]) as client:
        first_index = (await read_log(client, 0)).first_index
        for _ in range(70):
            await cluster.propose(bytes(1 << 20))
        await cluster.leader.raft.snapshot()
        with pytest.raises(HistoryLost):
            await read_log(client, first_index)


async def test_a_restore_does_not_cross_a_repair(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(Journal, nodes=1)
    async with RaftServiceClient(cluster.addrs[1]) as client:
        first_index = (await read_log(client, 0)).first_index
        await client.backup(tmp_path / "base")
        await client.repair(1)
        await wait_for_repair([cluster.leader.raft])
        await cluster.propose(b"after")
        chunks = await read_to_end(client, first_index)
    (repair_index,) = (chunk.repair_index for chunk in chunks if chunk.repair_index)
    with pytest.raises(InvalidConfig, match=f"replaced its state at index {repair_index}"):
        restored(tmp_path, chunks, Journal())


@pytest.mark.parametrize("is_leftover_ahead", [False, pytest.param(True, marks=pytest.mark.deep)])
async def test_a_restore_replaces_a_leftover_database(
    raft_cluster: RaftClusters, tmp_path: Path, is_leftover_ahead: bool
) -> None:
    def store() -> SqliteStore:
        return SqliteStore(tmp_path / "data.db")

    cluster = await raft_cluster(store, nodes=1)
    async with RaftServiceClient(cluster.addrs[1]) as client:
        sql = SqliteStore.on(client)
        await sql.execute("CREATE TABLE t (v)")
        first_index = (await read_log(client, 0)).first_index
        await client.backup(tmp_path / "base")
        await sql.execute("INSERT INTO t VALUES (1)")
        before_mistake_us = now_us()
        await sql.execute("DELETE FROM t")
        chunks = await read_to_end(client, first_index)
    await cluster.close()
    target = {"to_time_us": before_mistake_us} if is_leftover_ahead else {}
    async with restored(tmp_path, chunks, store(), **target) as raft:
        assert await SqliteStore.on(raft).query("SELECT v FROM t") == [(1,)] * is_leftover_ahead
        await until(lambda: raft.status.applied_index > 10**15)


async def test_a_replay_under_other_code_is_reported(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    class Counter(Replicated):
        total: int

        def __init__(self) -> None:
            self.total = 0

        @command
        def add(self) -> None:
            self.total += 1

    cluster = await raft_cluster(Counter, nodes=1)
    async with RaftServiceClient(cluster.addrs[1]) as client:
        first_index = (await read_log(client, 0)).first_index
        await client.backup(tmp_path / "base")
        await cluster.call(Counter.add)
        chunks = await read_to_end(client, first_index)

    class Counter(Replicated):  # type: ignore[no-redef]
        total: int

        def __init__(self) -> None:
            self.total = 0

        @command
        def add(self) -> None:
            self.total += 2

    async with restored(tmp_path, chunks, Counter()) as raft:
        assert await raft.read(lambda state: state.total) == 2
        error = await until(lambda: raft.status.error)
        assert "Counter.add" in error and "restore the archive again" in error
