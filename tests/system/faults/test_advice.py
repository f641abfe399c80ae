"""Each test provokes a message about memory, the disk or a quota, does what it says, and then writes.

Messages that need a larger setup are followed where they are provoked: in `test_short_disks.py`, `test_sqlite_disk.py`,
`test_sqlite_switch_checks.py`, `test_disk_quota.py`, `test_query_memory.py`, `test_large_results.py`,
`test_restore_out_of_memory.py` and the Rust tests of the LMDB log.
"""

import _sqlite3
import asyncio
import ctypes
import os
import re
import shutil
import subprocess
from contextlib import closing, suppress
from functools import partial
from itertools import compress, count
from pathlib import Path

import pytest

from raftify_ffi import DiskFull, QuotaExceeded, RaftError, dbapi, kit
from raftify_ffi._capacity import plan
from raftify_ffi._capacity.plan import MIB
from raftify_ffi._ffi.offline import check
from raftify_ffi.cli._status import assess
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli
from support.state_machines.stores import KeyValue

#: Sorts about this many bytes.
SORT = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ? / 1000) "
    "SELECT i FROM n ORDER BY randomblob(1000)"
)


class Rows:
    def __init__(self, node):
        self.db = kit.SqliteStore.on(node)

    @staticmethod
    def store(directory, **settings):
        return kit.SqliteStore(directory / "data.db", **settings)

    async def add(self, size=50_000):
        await self.db.executescript(f"CREATE TABLE IF NOT EXISTS t (data); INSERT INTO t VALUES (randomblob({size}))")

    async def delete_half(self):
        for (row,) in (await self.db.query("SELECT rowid FROM t"))[::2]:
            await self.db.execute("DELETE FROM t WHERE rowid = ?", [row])


class Keys:
    def __init__(self, node):
        self.keys, self.numbers = kit.on(node).within(TIMEOUT).dict("app:files"), count()

    @staticmethod
    def store(directory):
        return kit.SharedState()

    async def add(self, size=50_000):
        await self.keys.set(str(next(self.numbers)), os.urandom(size))

    async def delete_half(self):
        for number in range(0, next(self.numbers), 2):
            await self.keys.delete(str(number))


async def error_of(call):
    try:
        await call()
    except RaftError as error:
        return str(error)
    return ""


async def until_accepted(call):
    await until(lambda: error_of(call), lambda error: not error)


async def health(node):
    view = await assess([node.addr], TIMEOUT, 0.2)
    return "; ".join([view.judge()[1], *map(str, view.advice())])


async def until_short(node, disk, left):
    """A node that is short of space empties its write-ahead log in the background, if it has any room to do so."""

    def is_short():
        wal_bytes = sum(file.stat().st_size for file in disk.glob("*-wal"))
        has_freed_all = not left or wal_bytes < 1.5 * MIB
        return has_freed_all and shutil.disk_usage(disk).free <= left and node.status.disk.state in ("short", "paused")

    await until(is_short)


def make_room(filler, disk, advice):
    if advice == "enlarge":
        filler.enlarge(disk)
    else:
        filler.release(disk)


async def set_quota(node, directory, *words):
    done = await asyncio.to_thread(raftify_cli, directory, "quota", "set", node.addr, *words)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("advice", ["delete data", "raise"])
@pytest.mark.parametrize(("kind", "options"), [(Rows, []), (Keys, []), (Keys, ["--prefix", "app"])])
async def test_a_quota(tmp_path, kind, options, advice):
    async with one_node(tmp_path, kind.store(tmp_path)) as node:
        await (data := kind(node)).add()
        await set_quota(node, tmp_path, "1MiB", *options)
        assert advice in await error_of(lambda: data.add(2 * MIB))
        assert advice in await until(lambda: error_of(data.add))
        assert options or "delete data, or if the members have enough room" in await health(node)
        await (data.delete_half() if advice == "delete data" else set_quota(node, tmp_path, "4MiB", *options))
        await until_accepted(data.add)
        assert "quota" not in await health(node)


@pytest.mark.parametrize("advice", ["delete data", "raise the state quota"])
async def test_the_quota_of_a_byte_level_store(tmp_path, advice):
    class Sized(KeyValue):
        def state_size(self):
            return sum(map(len, self.data.values()))

        def frees_space(self, command):
            return command.endswith(b"=")

    async with one_node(tmp_path, Sized(), state_quota=MIB) as node:
        await node.propose(b"large=" + b"x" * MIB, timeout=TIMEOUT)
        write = partial(node.propose, b"key=value", timeout=TIMEOUT)
        assert advice in await until(lambda: error_of(write))
        await (node.propose(b"large=") if advice == "delete data" else set_quota(node, tmp_path, "4MiB"))
        await until_accepted(write)


@pytest.mark.parametrize("advice", ["enlarge", "free space"])
async def test_a_disk_that_will_run_out_before_the_quota(small_disks, advice, filler):
    disk = small_disks(64)
    async with one_node(disk, Rows.store(disk), state_quota=12 * MIB) as node:
        for _ in range(6):
            await Rows(node).add(MIB)
        warning = f"will run out of disk space before the state reaches its quota, so[^;]* {advice}"
        filler.keep_full(disk, 15 * MIB)
        await until(lambda: health(node), lambda text: re.search(warning, text))
        make_room(filler, disk, advice)
        await until(lambda: health(node), lambda text: "disk space" not in text)
        await until_accepted(Rows(node).add)


@pytest.mark.parametrize("advice", ["enlarge", "free space"])
async def test_a_full_archive(tmp_path, small_disks, advice, filler):
    async with one_node(tmp_path, Rows.store(tmp_path)) as node:
        await Rows(node).add(MIB)
        filler.keep_full(disk := small_disks(16), MIB // 2)
        archive = partial(raftify_cli, tmp_path, "archive", "run", "--once", node.addr, str(disk / "archive"))
        with pytest.MonkeyPatch.context() as patches:
            patches.setattr("raftify_ffi._archive.archiver._ONCE_PATIENCE_S", 1.0)
            failed = await asyncio.to_thread(archive)
        assert failed.returncode and advice in failed.stderr
        make_room(filler, disk, advice)
        await Rows(node).add()
        assert (await asyncio.to_thread(archive)).returncode == 0


async def test_a_query_whose_temporary_files_do_not_fit(tmp_path, small_disks, filler):
    async with one_node(tmp_path, Rows.store(disk := small_disks(64))) as node:
        await (data := Rows(node)).add()
        filler.keep_full(disk, 16 * MIB)
        assert "ask for less, or free some disk space" in await error_of(lambda: data.db.query(SORT, [25 * MIB]))
        await data.db.query(SORT, [MIB])
        make_room(filler, disk, "free space")
        await data.db.query(SORT, [25 * MIB])
        await until_accepted(data.add)


@pytest.mark.parametrize(
    "advice",
    [
        "delete data",
        pytest.param("enlarge", marks=pytest.mark.deep),
        pytest.param("free space", marks=pytest.mark.deep),
    ],
)
@pytest.mark.parametrize("kind", [Rows, Keys])
async def test_a_short_disk(tmp_path, small_disks, kind, advice, filler):
    disk = small_disks(64)
    async with one_node(disk, kind.store(disk), state_quota=12 * MIB) as node:
        data = kind(node)
        for _ in range(100):
            await data.add()

        async def shrink():
            filler.fill_once(disk, min(24 * MIB, shutil.disk_usage(disk).free - MIB // 2))
            await asyncio.sleep(0.5)  # the node notices each step, so it lacks less than half of its data
            error = await error_of(data.add)
            return error and re.search("free space on (this disk|it)", await health(node)) and error

        assert advice in await until(shrink)
        if advice == "delete data":
            await data.delete_half()
        else:
            make_room(filler, disk, advice)
        await until_accepted(data.add)


async def test_a_short_disk_takes_every_kind_of_write_into_free_pages_and_no_growth(small_disks, filler):
    disk = small_disks(64)
    async with one_node(disk, Rows.store(disk)) as node:
        data = Rows(node)
        for _ in range(40):
            await data.add(200_000)
        await data.db.execute("DELETE FROM t WHERE rowid = 1")
        await node.snapshot()
        filler.keep_full(disk, 12 * MIB)
        await until_short(node, disk, 12 * MIB)

        def connect_and_write(isolation_level):
            with closing(dbapi.connect(f"raftify://{node.addr}", isolation_level=isolation_level)) as db:
                db.execute("INSERT INTO t VALUES (zeroblob(20000))")
                db.commit()

        for isolation_level in None, "IMMEDIATE":
            await asyncio.to_thread(connect_and_write, isolation_level)
        await data.add()
        assert await data.db.query("SELECT count(*) FROM t") == [(42,)]
        with pytest.raises(QuotaExceeded, match="short of disk space"):
            await data.add(300_000)


@pytest.mark.parametrize("left", [0, 5 * MIB])
@pytest.mark.parametrize("kind", [Rows, Keys])
async def test_a_full_disk_is_backed_up_and_then_freed(tmp_path, small_disks, kind, left, filler):
    disk = small_disks(64)
    async with one_node(disk, kind.store(disk)) as node:
        data = kind(node)
        for _ in range(7):
            await data.add(MIB)
        filler.keep_full(disk, left)
        await until_short(node, disk, left)
        assert (await node.backup(tmp_path / "backup")).size > 7 * MIB and check(tmp_path / "backup")["whole"]
        assert "write to another disk" in await error_of(lambda: node.backup(disk / "backup"))
        assert "free space" in await error_of(node.snapshot)
        filler.release(disk)
        await until_accepted(node.snapshot)
        await until_accepted(data.add)


async def test_a_start_without_room_to_copy_the_newest_segment(small_disks, filler):
    disk, value = small_disks(64), b"x" * 1000
    async with one_node(disk, KeyValue(), shutdown_snapshot_timeout=0) as node:
        await node.propose(b"key=" + value, timeout=TIMEOUT)
    (disk / "node-1/log/clean").unlink()  # a power loss can take both records of the last sync
    (disk / "node-1/log/durable").unlink()
    filler.keep_full(disk)
    with pytest.raises(DiskFull, match=r"a new segment.*free space on this disk, and restart the node"):
        async with one_node(disk, KeyValue()):
            pass
    filler.release(disk)
    async with one_node(disk, KeyValue()) as node:
        assert await node.propose(b"key=new", timeout=TIMEOUT) == value


async def test_a_disk_without_inodes(small_disks):
    subprocess.run(["mount", "-o", "remount,nr_inodes=100", disk := small_disks(256)], check=True)
    async with one_node(disk, KeyValue(), hung_write=0.2) as node:
        (disk / "filler").mkdir()
        with suppress(OSError):
            for number in count():
                (disk / "filler" / str(number)).touch()

        def write():
            return node.propose(b"key=" + b"x" * MIB, timeout=2)

        await until(lambda: error_of(write), lambda error: "inodes" in error)
        assert "inodes" in await health(node)
        shutil.rmtree(disk / "filler")
        await until_accepted(write)


async def test_the_saved_copy_of_a_damaged_database(tmp_path):
    (saved := tmp_path / "data.db.damaged").write_bytes(bytes(MIB))
    async with one_node(tmp_path, Rows.store(tmp_path)) as node:
        await until(lambda: health(node), lambda text: f"{saved}* on {node.addr} keeps 1.0 MiB" in text)
        saved.unlink()
        await until(lambda: health(node), lambda text: "damaged" not in text)
        await Rows(node).add()


@pytest.mark.parametrize("setting", ["max_write_bytes", "max_write_memory"])
async def test_a_limit_of_sql(tmp_path, setting):
    async with one_node(tmp_path, Rows.store(tmp_path, **{setting: 8 * MIB})) as node:
        assert setting in await error_of(lambda: Rows(node).add(9 * MIB))
        await Rows(node).add(MIB)
    async with one_node(tmp_path, Rows.store(tmp_path, **{setting: 64 * MIB})) as node:
        await Rows(node).add(9 * MIB)


@pytest.mark.parametrize(
    ("setting", "sql"),
    [
        ("max_write_bytes", SORT),
        ("max_result_bytes", "SELECT zeroblob(?)"),
        ("max_write_memory", "SELECT length(max(randomblob(?1), randomblob(?1), randomblob(?1)))"),
        ("max_pool_memory", "SELECT length(randomblob(?))"),
    ],
    ids=["temporary files", "result", "memory", "pool"],
)
async def test_a_limit_of_sql_queries(tmp_path, setting, sql):
    settings = {"max_write_memory": 256 * MIB, setting: 32 * MIB}
    async with one_node(tmp_path, Rows.store(tmp_path, **settings)) as node:
        query = partial(Rows(node).db.query, sql, timeout=TIMEOUT)
        assert setting in await error_of(lambda: query([48 * MIB]))
        assert await query([MIB])
        await Rows(node).add()
    async with one_node(tmp_path, Rows.store(tmp_path, **{**settings, setting: 256 * MIB})) as node:
        assert await Rows(node).db.query(sql, [48 * MIB], timeout=TIMEOUT)
        await Rows(node).add()


async def test_a_vacuum_that_exceeds_a_limit(tmp_path):
    async with one_node(tmp_path, Rows.store(tmp_path, max_write_bytes=MIB)) as node:
        for _ in range(5):
            await Rows(node).add(MIB // 2)
        advised = re.search(r"max_write_bytes=(\d+)MiB", await error_of(lambda: Rows(node).db.execute("VACUUM")))
    async with one_node(tmp_path, Rows.store(tmp_path, max_write_bytes=int(advised[1]) * MIB)) as node:
        await Rows(node).db.execute("VACUUM")
        await Rows(node).add()


async def test_a_node_that_runs_out_of_memory_in_a_command(tmp_path):
    class Exhausted(KeyValue):
        def apply(self, command):
            return bytes(1 << 60)

    with pytest.raises(RaftError, match="give it more memory and restart the node"):
        async with one_node(tmp_path, Exhausted()) as node:
            await error_of(lambda: node.propose(b"key=first", timeout=TIMEOUT))
            await node.wait()
    async with one_node(tmp_path, KeyValue()) as node:
        assert await node.propose(b"key=second", timeout=TIMEOUT) == b"first"


async def test_the_quota_of_the_log(tmp_path, log_engine):
    settings = {"log_engine": log_engine, "max_proposal_size": MIB}
    async with one_node(tmp_path, Rows.store(tmp_path), disk_quota=16 * MIB, **settings) as node:
        assert "split the command or raise the quota" in await error_of(lambda: Rows(node).add(5 * MIB))
        await Rows(node).add(MIB)
    async with one_node(tmp_path, Rows.store(tmp_path), disk_quota=64 * MIB, **settings) as node:
        await Rows(node).add(5 * MIB)


async def test_a_quota_above_the_size_of_the_lmdb_map(tmp_path):
    """A node needs 64 GiB to fill its map, so the Rust tests of the LMDB log provoke the message."""

    async def write_and_measure_map(**settings):
        async with one_node(tmp_path, Rows.store(tmp_path), log_engine="lmdb", **settings) as node:
            await Rows(node).add(2 * MIB)
            maps, file = Path("/proc/self/maps").read_text(), re.escape(str(tmp_path / "node-1/log/data.mdb"))
        return sum(int(end, 16) - int(start, 16) for start, end in re.findall(rf"(?m)^(\w+)-(\w+) .*{file}$", maps))

    full_size = await write_and_measure_map()
    assert await write_and_measure_map(disk_quota=full_size + MIB) > full_size + MIB


@pytest.mark.deep
async def test_calls_that_need_too_much_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(plan, "node_memory", lambda members: 256 * MIB)
    small_keys = {str(number): b"" for number in range(240_000)}
    async with one_node(tmp_path, kit.SharedState(), state_quota=32 * MIB) as node:
        data = Keys(node)
        assert "split it into several calls" in await error_of(lambda: data.keys.update(small_keys))
        await data.keys.update(dict(list(small_keys.items())[:1000]))
        for _ in range(20):
            await data.add(MIB)
        assert "read it in pages, or give the nodes more memory" in await error_of(data.keys.contents)
        assert len(await data.keys.scan(limit=1000)) == 1000
    monkeypatch.setattr(plan, "node_memory", lambda members: 512 * MIB)
    async with one_node(tmp_path, kit.SharedState(), state_quota=117 * MIB) as node:
        data = Keys(node)
        assert len(await data.keys.contents()) == 1000
        await data.keys.update(small_keys)


@pytest.mark.parametrize("setting", ["max_pending_bytes", "max_buffer_bytes"])
async def test_a_burst_that_fills_the_buffers(tmp_path, setting):
    async with one_node(tmp_path, KeyValue(), max_proposal_size=2 * MIB, **{setting: 2 * MIB}) as node:
        writes = [partial(node.propose, b"%d=" % key + b"x" * MIB, timeout=TIMEOUT) for key in range(30)]
        errors = await asyncio.gather(*map(error_of, writes))
        assert any(setting in error and "try again later" in error for error in errors), errors
        for write in compress(writes, errors):
            await until_accepted(write)
        assert len(node.store.data) == len(writes)


async def test_a_read_that_outlasts_the_write_ahead_log(tmp_path):
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM t, n"
    async with one_node(tmp_path, Rows.store(tmp_path, max_wal_bytes=MIB)) as node:
        await (data := Rows(node)).add()
        reading = asyncio.create_task(error_of(lambda: data.db.query(endless, timeout=TIMEOUT)))
        while not reading.done():
            await data.add(MIB // 4)
            await asyncio.wait([reading], timeout=0.05)
        assert "max_wal_bytes=1048576; retry with a shorter read, or raise that setting" in reading.result()
        [(rows,)] = await data.db.query("SELECT count(*) FROM t")
        await data.add()
    async with one_node(tmp_path, Rows.store(tmp_path, max_wal_bytes=1024 * MIB)) as node:
        reading = asyncio.create_task(Rows(node).db.query(endless, timeout=TIMEOUT))
        for _ in range(2 * rows):
            await Rows(node).add(MIB // 4)
            await asyncio.wait([reading], timeout=0.05)
        assert reading.cancel(), "the read was stopped"


@pytest.mark.usefixtures("sql_statements")
@pytest.mark.parametrize(("format", "message"), [(1, "more memory than this node has"), (2, "split the work")])
async def test_a_write_that_exhausts_the_memory_of_the_sql_engine_of_0_2_0(tmp_path, monkeypatch, format, message):
    monkeypatch.setattr("raftify_ffi._sql.node_store.PREPARED_SQL_FORMAT", format)
    limit_heap = ctypes.CDLL(getattr(_sqlite3, "__file__", None)).sqlite3_hard_heap_limit64
    limit_heap.argtypes = [ctypes.c_int64]

    def insert(megabytes):
        return "INSERT INTO t VALUES (length(max(" + f"hex(zeroblob({MIB // 2})), " * megabytes + "'')))"

    async with one_node(tmp_path, Rows.store(tmp_path)) as node:
        await (db := Rows(node).db).execute("CREATE TABLE t (data)")
        limit_heap(32 * MIB)
        try:
            assert message in await error_of(lambda: db.execute(insert(40)))
            await db.execute(insert(1))
        finally:
            limit_heap(0)
        await db.execute(insert(40))
        assert await db.query("SELECT count(*) FROM t") == [(2,)]
