"""Nodes on small file systems free space, reject writes or pause, and never stop (S38, disk space)."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Datastore, DiskFull, QuotaExceeded, Raft, RaftServiceClient, SnapshotFailed, Table, command, kit
from raftify_ffi.cli._status import assess
from raftify_ffi.kit import SharedState, SqliteStore
from support.harness import elect, free_addrs, one_node, quick_config, running, wait_settled
from support.plugins.full_disks import Filler
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue

VALUE_BYTES = 100_000


def node_on(disk: Path, node_id: int, peers: dict[int, str], store: Any, **settings: Any) -> Raft[Any]:
    return Raft.build(node_id, peers[node_id], store, quick_config(disk, **settings), peers)


@asynccontextmanager
async def nodes_on(disks: Sequence[Path], store: Callable[[], Any], **settings: Any) -> AsyncIterator[list[Raft[Any]]]:
    peers = dict(enumerate(free_addrs(len(disks)), start=1))
    nodes = [node_on(disk, node_id, peers, store(), **settings) for node_id, disk in enumerate(disks, start=1)]
    async with running(nodes):
        yield nodes


async def until_state(node: Raft[Any], *states: str) -> None:
    await until(lambda: node.status.disk, lambda disk: disk is not None and disk.state in states)


async def until_it_accepts_writes(node: Raft[Any]) -> None:
    """The snapshot comes first, because the room is zero while it replaces the log."""
    await until(lambda: node.status.disk, lambda disk: disk is not None and disk.state != "paused")
    await node.snapshot()
    await until(lambda: node.status.disk, lambda disk: disk is not None and disk.room > 0)
    await node.propose(b"key=after", timeout=TIMEOUT)


def log_bytes(node: Raft[Any]) -> int | None:
    return next(share.used for share in node.status.shares if share.name == "log")


async def health(node: Raft[Any]) -> tuple[bool, str]:
    return (await assess([node.addr], TIMEOUT, 0.2)).judge()


async def until_health_says(node: Raft[Any], text: str) -> tuple[bool, str]:
    return await until(lambda: health(node), lambda result: text in result[1])


async def test_a_full_cluster_names_its_nodes_and_still_deletes_and_backs_up(
    tmp_path: Path, small_disks: Callable[[int], Path]
) -> None:
    async with (
        nodes_on([small_disks(16) for _ in range(3)], SharedState) as nodes,
        # The node that runs short first may pause while the other two continue, and then serves no backup.
        RaftServiceClient(*(node.addr for node in nodes)) as client,
        kit.connect(*(node.addr for node in nodes)).within(TIMEOUT) as shared,
    ):
        files, keys = shared.dict("files"), []

        async def add_until_rejected() -> None:
            for number in range(200):
                await files.set(str(number), os.urandom(VALUE_BYTES))
                keys.append(str(number))

        with pytest.raises(QuotaExceeded, match=r"nodes? [1-3].* short of disk space; delete data") as caught:
            await add_until_rejected()
        assert caught.value.committed is False
        assert len(keys) > 20, "the nodes freed their logs and older snapshots first"
        size = (await client.backup(tmp_path / "backup")).size
        assert size > len(keys) * VALUE_BYTES
        assert 2 * size <= (16 - 2) << 20, "the next snapshot fits beside this one and the reserve"
        for key in keys:
            assert await files.delete(key)
        await until(lambda: health(nodes[0]), lambda result: result[0])
        await files.set("again", os.urandom(VALUE_BYTES))


@pytest.mark.parametrize("remedy", [pytest.param("delete data", marks=pytest.mark.deep), "free space"])
async def test_a_follower_without_room_for_the_snapshot_catches_up_once_it_fits(
    tmp_path: Path, small_disks: Callable[[int], Path], remedy: str, filler: Filler
) -> None:
    class Sized(KeyValue):
        def state_size(self) -> int:
            return sum(map(len, self.data.values()))

        def frees_space(self, command: bytes) -> bool:
            return False

    peers, disk = dict(enumerate(free_addrs(3), start=1)), small_disks(64)
    filler.keep_full(disk, 10 << 20)

    def node(node_id: int) -> Raft[KeyValue]:
        return node_on(
            disk if node_id == 3 else tmp_path, node_id, peers, Sized(), trailing_entries=0, disk_reserve=1 << 20
        )

    async with node(1) as one, node(2) as two:
        async with node(3) as three:
            await elect([one, two, three])
            await one.transfer_leader(1, timeout=TIMEOUT)
            await wait_settled([one, two, three])
        await one.propose(b"key=" + b"x" * (10 << 20), timeout=TIMEOUT)
        await one.snapshot()
        async with node(3) as three:
            await until(lambda: "the leader's snapshot needs" in str(three.status.error))
            expected = "2 healthy, tolerates 0 failures; the cluster still serves requests; node 3: it cannot catch up"
            healthy, why = await until_health_says(one, f"3/3 voters up, {expected}")
            assert not healthy and "free space" in why

            if remedy == "delete data":
                await one.propose(b"key=small", timeout=TIMEOUT)
            else:
                filler.release(disk)
            healthy, _ = await until_health_says(one, "3/3 voters up, tolerates 1 failure; leader")
            assert healthy
            await three.propose(b"other=value", timeout=TIMEOUT)


@pytest.mark.parametrize("log_engine", ["segment", pytest.param("lmdb", marks=pytest.mark.deep)])
async def test_a_follower_on_a_full_disk_pauses_restarts_and_catches_up(
    tmp_path: Path, small_disk: Path, log_engine: str, caplog: pytest.LogCaptureFixture, filler: Filler
) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))

    def node(node_id: int) -> Raft[KeyValue]:
        return node_on(small_disk if node_id == 3 else tmp_path, node_id, peers, KeyValue(), log_engine=log_engine)

    async with node(1) as one, node(2) as two:
        async with node(3) as three:
            await elect([one, two, three])
            await one.transfer_leader(1, timeout=TIMEOUT)
            await wait_settled([one, two, three])
            filler.keep_full(small_disk)
            for number in range(20):
                await one.propose(b"key=%d" % number + b" " * VALUE_BYTES, timeout=TIMEOUT)
                if number == 2:  # a restart copies the newest entries, which must fit in a spare segment
                    await until_state(three, "paused")
            healthy, why = await until_health_says(one, "is paused")
            assert not healthy and str(small_disk) in why
            assert 'raftify_disk_paused{node_id="3"} 1' in three.metrics()
            await until(lambda: "is paused" in caplog.text)
            with pytest.raises(DiskFull, match="use another member"):
                await three.read(timeout=TIMEOUT)
            async with RaftServiceClient(three.addr, session=True) as client:
                await client.propose(b"key=last", timeout=TIMEOUT)
        async with node(3) as three:
            await until_state(three, "paused")
            filler.release(small_disk)
            await until_state(three, "ok")
            assert await three.read(lambda store: store.snapshot(), timeout=TIMEOUT) == one.store.snapshot()


async def test_a_full_disk_is_unhealthy_and_a_write_waits_for_room(small_disk: Path, filler: Filler) -> None:
    async with one_node(small_disk, KeyValue()) as node:
        filler.keep_full(small_disk, 3 << 19)  # the log has not run out of space yet
        healthy, _ = await until_health_says(node, f"the disk of {small_disk / 'node-1'} is full")
        assert not healthy
        filler.release(small_disk)
        await until(lambda: health(node), lambda result: result[0])
        await until_it_accepts_writes(node)

        # This command fits no ready segment. The node may already know that the disk is full, and then rejects it.
        filler.keep_full(small_disk)
        write = asyncio.ensure_future(node.propose(b"key=" + b"x" * (3 << 20), timeout=TIMEOUT))
        await until_state(node, "paused")
        with pytest.raises(QuotaExceeded, match=r"node 1 is short of disk space(, inodes or quota; free|; enlarge)"):
            await node.propose(b"key=rejected", timeout=TIMEOUT)
        filler.release(small_disk)
        with suppress(QuotaExceeded):
            await write
        await until_it_accepts_writes(node)


async def test_a_short_disk_gets_back_the_log_segment_of_a_large_command(small_disk: Path) -> None:
    async with one_node(small_disk, KeyValue()) as node:
        await node.propose(b"key=" + b"x" * (3 << 20), timeout=TIMEOUT)
        await until_it_accepts_writes(node)
        await until(lambda: log_bytes(node), lambda size: size < 4 << 20)


async def test_a_snapshot_that_does_not_fit_leaves_nothing_behind(small_disk: Path) -> None:
    class Expanding(KeyValue):
        def snapshot(self) -> bytes:
            return bytes(32 << 20)

    async with one_node(small_disk, Expanding(), shutdown_snapshot_timeout=0) as node:
        await node.propose(b"key=value", timeout=TIMEOUT)
        with pytest.raises(SnapshotFailed, match="must stay free"):
            await node.snapshot()
        assert list((small_disk / "node-1" / "snapshots").iterdir()) == []
        await until_state(node, "ok")
        await node.propose(b"key=after", timeout=TIMEOUT)


async def test_updates_and_backups_do_not_fill_the_disk_of_a_database_near_its_quota(
    tmp_path: Path, small_disks: Callable[[int], Path]
) -> None:
    disk, rows = small_disks(40), 70
    async with one_node(disk, SqliteStore(disk / "data.db")) as node, RaftServiceClient(node.addr) as client:
        db = SqliteStore.on(node)
        await db.execute("CREATE TABLE files (body)", timeout=TIMEOUT)
        for _ in range(rows // 5):
            await db.execute(
                f"INSERT INTO files VALUES {', '.join(['(randomblob(?1))'] * 5)}", [VALUE_BYTES], timeout=TIMEOUT
            )
        update = "UPDATE files SET body = randomblob(length(body)) WHERE rowid BETWEEN ?1 AND ?1 + 4"
        for number in range(40):
            await db.execute(update, [number * 5 % rows + 1], timeout=TIMEOUT)
            if number < 2:
                await client.backup(tmp_path / f"backup-{number}")
        assert await db.query("SELECT count(*) FROM files", timeout=TIMEOUT) == [(rows,)]


class Documents(Datastore):
    bodies: Table[int, bytes]

    @command
    def save(self, first: int, count: int) -> None:
        for key in range(first, first + count):
            self.bodies[key] = os.urandom(VALUE_BYTES)

    @command
    def shorten(self, key: int) -> None:
        self.bodies[key] = self.bodies[key][VALUE_BYTES // 10 :]

    @command
    def delete(self, first: int, count: int) -> None:
        for key in range(first, first + count):
            del self.bodies[key]


async def test_a_datastores_updates_leave_the_room_to_recover_from_a_short_disk(
    small_disks: Callable[[int], Path],
) -> None:
    async with nodes_on([small_disks(16)], Documents) as (node,):

        async def is_saved(first: int, count: int) -> bool:
            with suppress(QuotaExceeded):
                await node.within(TIMEOUT).call(Documents.save, first, count)
                return True
            return False

        rows = 0
        while await is_saved(rows, 1):
            rows += 1

        with pytest.raises(QuotaExceeded, match="node 1 is short of disk space; delete data"):
            await node.within(TIMEOUT).call(Documents.save, 0, rows // 2)
        for count in [5] * 10 + [1] * 20:
            await is_saved(0, count)

        await node.within(TIMEOUT).call(Documents.shorten, rows - 1)
        await node.within(TIMEOUT).call(Documents.delete, 0, rows // 2)
        await until(lambda: is_saved(0, 1))


async def test_a_datastore_takes_updates_of_twice_the_size_of_its_disk(small_disks: Callable[[int], Path]) -> None:
    async with nodes_on([small_disks(16)], Documents) as (node,):
        for _ in range(16):
            await asyncio.gather(*(node.within(TIMEOUT).call(Documents.save, key, 1) for key in range(20)))
