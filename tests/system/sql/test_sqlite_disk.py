"""SQL nodes on small disks: the write-ahead log, pausing, the reserve, and `VACUUM` at the quota."""

import asyncio
import inspect
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Closed, DiskFull, QuotaExceeded, Refused, connect_blocking
from raftify_ffi._capacity.host import disk_size
from raftify_ffi._capacity.plan import MIB, DiskPlan
from raftify_ffi._model.prepare import WAIT, DiskRoom, Fragment, PrepareBatch, Proposal, Reply
from raftify_ffi._model.store_interface import Host
from raftify_ffi._sql.commands import write_command, write_session_query
from raftify_ffi._sql.format import ID_BYTES, Action, read_indexed_rows, write_request
from raftify_ffi._sql.node.pages import disk as disk_keeper
from raftify_ffi._sql.node.pages import leader as page_leader
from raftify_ffi.cli._status import assess
from raftify_ffi.kit import SqliteStore
from support.faults.limited_nodes import SERVE_SQL, LimitedNodes
from support.harness import LoopCluster, one_node
from support.plugins.full_disks import Filler
from support.polling import TIMEOUT, until
from support.sql.disk import CREATE, NUMBERS, REWRITE, insert, share, wal_bytes
from support.sql.store_driver import TIME, Alone, copied, opened

PLAN = DiskPlan(64 * MIB)
PINNED = "another process keeps a read transaction open"


@pytest.fixture
def disks(small_disks: Callable[[int], Path]) -> list[Path]:
    return [small_disks(PLAN.total // MIB) for _ in range(3)]


@asynccontextmanager
async def reporting(
    disk: Path, log_dir: str = "", **options: Any
) -> AsyncIterator[tuple[Alone, list[DiskRoom | None]]]:
    """Opens a store without a node, and collects what it reports about its room."""
    db, rooms = Alone(disk / "data.db", **options), [None]
    db.methods.host = Host(log_dir=log_dir, set_disk_room=rooms.append)
    db.index = await db.methods.open()
    try:
        yield db, rooms
    finally:
        await db.methods.close()


async def until_paused(rooms: list[DiskRoom | None]) -> str:
    return (await until(lambda: rooms[-1], lambda room: room is not None and room.for_freeing == 0)).reason


class Members(LoopCluster):
    """Three nodes, each with its own disk and the default quota of `serve --sql`."""

    def __init__(self, disks: list[Path], **options: Any) -> None:
        def store(node_id: int) -> SqliteStore:
            return SqliteStore(self.disks[node_id] / "data.db", **options)

        self.disks = dict(enumerate(disks, 1))
        super().__init__(store, disks[0], state_quota=PLAN.state_quota)

    def _log_dir(self, node_id: int) -> Path:
        return self.disks[node_id]

    async def __aenter__(self) -> Members:
        await super().__aenter__()
        self.follower_ids = [node.id for node in self.followers]
        await self.execute(CREATE)
        return self

    async def execute(self, sql: str) -> None:
        leader = await self.wait_for_leader(timeout=TIMEOUT)
        await SqliteStore.on(leader.raft).execute(sql, timeout=TIMEOUT)

    async def health(self) -> tuple[bool, str]:
        return (await assess([self.leader.raft.addr], TIMEOUT, 0.2)).judge()

    async def assert_equal(self) -> None:
        sql = "SELECT count(*), sum(id), max(data) FROM t"
        answers = [await SqliteStore.on(node.raft).query(sql, timeout=TIMEOUT) for node in self.nodes]
        assert answers == answers[:1] * 3


def test_the_size_of_a_disk_does_not_depend_on_its_files(disks: list[Path], filler: Filler) -> None:
    path = disks[0] / "absent" / "data.db"
    assert disk_size(path) == PLAN.total
    filler.keep_full(disks[0], MIB)
    assert disk_size(path) == PLAN.total


async def test_a_snapshot_needs_no_room_after_entries_that_change_no_page(
    disks: list[Path], tmp_path: Path, filler: Filler
) -> None:
    async with opened(disks[0] / "data.db") as db, opened(tmp_path / "restored.db") as restored:
        await db.run(CREATE, insert(MIB // 4))
        filler.keep_full(disks[0])
        db.index += 1  # such as the end of a client's session
        await restored.methods.restore_chunks(await copied(db))

        filler.release(disks[0])
        restored.index = db.index
        await restored.restart()
        await db.run(REWRITE)
        await restored.replay(db.log[-1])
        assert await restored.ask("SELECT * FROM t") == await db.ask("SELECT * FROM t")


# ---- the write-ahead log -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("options", [{}, {"max_wal_bytes": 1 << 30}], ids=["default", "larger than the disk"])
async def test_a_long_read_is_ended_before_the_disk_fills(
    disks: list[Path], options: dict[str, int], filler: Filler
) -> None:
    async with opened(disks[0] / "data.db", idle_timeout=3600, **options) as db:

        async def read(read_index: int | None) -> int:
            query = write_session_query(b"id", "SELECT count(*) FROM t", (), 3600, True, read_index, 0)
            return read_indexed_rows(await db.methods.query(query))[1]

        await db.run(CREATE, insert(MIB))
        if options:
            filler.fill_once(disks[0], PLAN.reserve + 10 * MIB)
        read_index = await read(None)
        for _ in range(12 if options else 7):
            assert await db.run(REWRITE) == [[]]
            assert wal_bytes(disks[0]) <= (8 * MIB if options else PLAN.max_wal_bytes + 2 * MIB)
        with pytest.raises(Refused, match="snapshot is gone"):
            await read(read_index)
        wal = share(db, "wal")
        assert (wal.limit, wal.used) == (options.get("max_wal_bytes", PLAN.max_wal_bytes), wal_bytes(disks[0]))


async def test_health_names_a_pinned_wal_while_the_follower_still_has_room(tmp_path: Path) -> None:
    async with Members([tmp_path / name for name in "abc"], max_wal_bytes=MIB) as members:
        await members.execute(insert(MIB))
        await members.assert_equal()
        with closing(sqlite3.connect(members.disks[members.follower_ids[0]] / "data.db")) as other:
            other.executescript("BEGIN; SELECT count(*) FROM t")
            for _ in range(2):
                await members.execute(REWRITE)
            await until(members.health, lambda result: not result[0] and PINNED in result[1])
        await until(members.health, lambda result: result[0] and PINNED not in result[1])


@pytest.mark.deep
async def test_a_follower_whose_wal_is_pinned_pauses_restarts_and_catches_up(disks: list[Path]) -> None:
    async with Members(disks) as members:
        await members.execute(insert(2 * MIB))
        await members.assert_equal()
        disk = members.disks[pinned := members.follower_ids[0]]
        with closing(sqlite3.connect(disk / "data.db")) as other:
            other.executescript("BEGIN; SELECT count(*) FROM t")
            for _ in range(35):
                await members.execute(REWRITE)
            for restarts in (False, True):
                if restarts:
                    await members[pinned].stop()
                    await members[pinned].start(settle=False)
                await until(members.health, lambda result: not result[0] and PINNED in result[1])
                await members.execute(REWRITE)
        await until(members.health, lambda result: result[0] and PINNED not in result[1])
        await members.assert_equal()


# ---- pausing -----------------------------------------------------------------------------------------------------------


async def test_a_store_whose_wal_is_pinned_names_the_cause_until_the_reader_ends(
    tmp_path: Path, disks: list[Path], filler: Filler
) -> None:
    async with opened(tmp_path / "data.db") as leader, reporting(disks[0], max_wal_bytes=MIB // 2) as (db, rooms):
        await leader.run(CREATE)
        await db.replay(*leader.log)
        with closing(sqlite3.connect(db.path)) as other:
            other.executescript("BEGIN; SELECT count(*) FROM t")
            filler.keep_full(disks[0], PLAN.reserve // 4 + 3 * MIB)
            await leader.run(insert(MIB))
            await db.replay(*leader.log[db.index :])
            await leader.run(REWRITE, REWRITE, REWRITE)
            applying = asyncio.create_task(db.replay(*leader.log[db.index :]))
            assert PINNED in await until_paused(rooms)
            filler.fill_once(disks[0], 0)  # the checkpoint still has room for the new pages
            assert not applying.done()
        await until(lambda: wal_bytes(disks[0]) == 0 or applying.done())
        filler.release(disks[0])
        await applying
        await until(lambda: rooms[-1] is None)
        assert db.rows() == leader.rows()


@pytest.mark.parametrize("size", [40_000, 6 * MIB], ids=["small", "with fragments"])
@pytest.mark.parametrize("restores", [False, True], ids=["applying", "restoring"])
async def test_a_store_on_a_full_disk_waits_for_room(
    tmp_path: Path, disks: list[Path], size: int, restores: bool, filler: Filler
) -> None:
    async with opened(tmp_path / "data.db") as leader, reporting(disks[0]) as (db, rooms):
        await leader.run(CREATE)
        await db.replay(*leader.log)
        await leader.run(insert(size))
        filler.keep_full(disks[0], 0)
        work = db.methods.restore_chunks(await copied(leader)) if restores else db.replay(*leader.log[db.index :])
        waiting = asyncio.create_task(work)
        assert "free some" in await until_paused(rooms)  # small work notices that only when a write fails
        filler.release(disks[0])
        await waiting
        await until(lambda: rooms[-1] is None)
        assert db.rows() == leader.rows()


@pytest.mark.parametrize(("size", "free"), [(40_000, 0), (6 * MIB, 4 * MIB)], ids=["small", "large"])
@pytest.mark.parametrize("stops", [False, True], ids=["gets room", "stops"])
async def test_a_restore_from_statements_to_pages_waits_for_room(
    tmp_path: Path,
    disks: list[Path],
    monkeypatch: pytest.MonkeyPatch,
    size: int,
    free: int,
    stops: bool,
    filler: Filler,
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
        async with opened(disks[0] / "data.db") as older:
            await older.run(CREATE)
            before = older.rows()
    async with opened(tmp_path / "data.db") as leader, reporting(disks[0]) as (db, rooms):
        await leader.run(CREATE, insert(size))
        filler.keep_full(disks[0], free)
        waiting = asyncio.create_task(db.methods.restore_chunks(await copied(leader)))
        assert "free some" in await until_paused(rooms)
        if stops:
            db.methods.interrupt()
            with pytest.raises((Closed, DiskFull)):
                await waiting
        filler.release(disks[0])
        if not stops:
            await waiting
        assert rooms[-1] is None and db.rows() == (before if stops else leader.rows())


async def test_the_wal_takes_over_the_space_of_the_fragments(tmp_path: Path, disks: list[Path], filler: Filler) -> None:
    async with opened(tmp_path / "data.db") as leader, reporting(disks[0]) as (db, rooms):
        await leader.run(CREATE, insert(10 * MIB))
        await leader.run(REWRITE)
        *earlier, last = leader.log
        await db.replay(*earlier)
        filler.fill_once(disks[0], 6 * MIB)  # less than the write-ahead log needs
        await db.replay(last)
        assert rooms == [None] and await db.ask("SELECT max(data) FROM t") == await leader.ask(
            "SELECT max(data) FROM t"
        )


async def test_a_paused_node_stops_cleanly(
    tmp_path: Path, disks: list[Path], caplog: pytest.LogCaptureFixture, filler: Filler
) -> None:
    async with one_node(tmp_path, SqliteStore(disks[0] / "data.db")) as raft:
        db = SqliteStore.on(raft)
        await db.execute(CREATE, timeout=TIMEOUT)
        with closing(sqlite3.connect(disks[0] / "data.db")) as other:
            other.executescript("BEGIN; SELECT count(*) FROM t")
            filler.keep_full(disks[0], 0)
            writing = asyncio.create_task(db.execute(insert(40_000), timeout=TIMEOUT))
            await until(lambda: "free some" in str(raft.status.error))
    await asyncio.gather(writing, return_exceptions=True)
    assert "CRITICAL" not in caplog.text
    filler.release(disks[0])
    async with one_node(tmp_path, SqliteStore(disks[0] / "data.db")) as raft:
        await SqliteStore.on(raft).execute(insert(4096), timeout=TIMEOUT)


# ---- the reserve -------------------------------------------------------------------------------------------------------


async def test_requests_keep_the_reserve_and_deletes_may_use_half_of_it(disks: list[Path], filler: Filler) -> None:
    async with opened(disks[0] / "data.db") as db:
        await db.run(CREATE, insert(3 * MIB))
        await db.run("CREATE TABLE other AS SELECT 1")
        await db.restart()
        filler.keep_full(disks[0], PLAN.reserve + 3 * MIB)
        sort = f"{NUMBERS.format(-1)} SELECT zeroblob(9000) FROM n ORDER BY -i"
        for outcome in await asyncio.gather(*(db.ask(sort) for _ in range(4)), return_exceptions=True):
            assert "would fill the node's disk" in str(outcome)
        for sql in (insert(2 * MIB), insert(1 << 40), f"INSERT INTO other {sort}"):
            (outcome,) = await db.run(sql)
            assert (
                isinstance(outcome, Refused) and outcome.committed is False and "free some disk space" in str(outcome)
            )
        assert share(db, "temporary_files").used == 0
        filler.fill_once(disks[0], PLAN.reserve - MIB)
        assert "delete in smaller batches" in str(*await db.run("DELETE FROM t WHERE id % 2"))
        assert await db.run("DELETE FROM t WHERE id % 2 AND id < 1000", "DROP TABLE other") == [[], []]


async def test_temporary_files_never_lower_the_reported_room(
    tmp_path: Path, disks: list[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader uses each report for a second, so one that is too low rejects writes that would fit."""
    monkeypatch.setattr(disk_keeper, "_CHECK_INTERVAL_S", 0)
    async with reporting(disks[0], log_dir=str(tmp_path)) as (db, rooms):
        await db.run(CREATE)
        await db.ask("SELECT 1")
        await until(lambda: rooms[-1])
        idle, rooms[:] = rooms[-1], []
        for _ in range(10):
            with pytest.raises(Refused, match="would fill the node's disk"):
                await db.ask(f"{NUMBERS.format(-1)} SELECT zeroblob(9000) FROM n ORDER BY -i")
        assert min(room.for_growth for room in [idle, *rooms]) >= idle.for_growth - MIB


async def test_a_write_waits_only_while_the_members_are_freeing_space(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db") as db:

        async def verdict(room: int, being_freed: int) -> Any:
            proposals = [Proposal(write_command([(insert(100_000), [()])]), None)]
            disk = DiskRoom(room, room, "node 2 is short of disk space", being_freed)
            batch = PrepareBatch(proposals, TIME, db.version, db.format, False, 0, lambda: None, disk=disk)
            verdicts = db.methods.prepare(batch)
            return (await verdicts if inspect.isawaitable(verdicts) else verdicts)[0]

        await db.run(CREATE)
        assert [await verdict(4096, MIB), await verdict(4096, MIB)] == [WAIT, WAIT]
        assert "node 2 is short of disk space" in str(await verdict(4096, 0))
        assert await verdict(4096, MIB) is WAIT
        assert isinstance(await verdict(MIB, 0), bytes)


@pytest.mark.parametrize("is_freed", [True, False], ids=["freed", "not freed after all"])
@pytest.mark.parametrize("room", [0, MIB])
async def test_a_transaction_may_use_space_that_is_being_freed_and_its_commit_waits_for_it(
    tmp_path: Path, room: int, is_freed: bool
) -> None:
    async with opened(tmp_path / "data.db") as db:
        wakes = []

        async def verdict(request: bytes, room: int, being_freed: int) -> Any:
            disk = DiskRoom(room, room, "node 2 is short of disk space; free space on its disk", being_freed)
            proposals, wake = [Proposal(request, None)], partial(wakes.append, None)
            batch = PrepareBatch(proposals, TIME, db.version, db.format, not room, 0, wake, disk=disk)
            verdicts = db.methods.prepare(batch)
            return (await verdicts if inspect.isawaitable(verdicts) else verdicts)[0]

        await db.run(CREATE)
        id, statement = bytes(ID_BYTES), write_command([(insert(3 * MIB), [()])])
        commit = write_request(id, 3, Action.COMMIT)
        for request in (write_request(id, 1, Action.BEGIN), write_request(id, 2, Action.RUN, statement)):
            assert isinstance(await verdict(request, room, 20 * MIB), Reply)
        assert await verdict(commit, room, 20 * MIB) is WAIT and wakes
        if is_freed:
            assert isinstance(await verdict(commit, 20 * MIB, 0), Fragment)
        else:
            rejection = await verdict(commit, room, 0)
            assert rejection.committed is False and not db.methods.in_transaction
            assert str(rejection).endswith("; free space on its disk. Otherwise, write less at a time")


async def test_a_write_is_rejected_if_a_majority_lacks_room_for_it(disks: list[Path], filler: Filler) -> None:
    async with Members(disks) as members:
        await members.execute(insert(MIB))
        await members.assert_equal()
        for node_id in members.follower_ids:
            filler.keep_full(members.disks[node_id], PLAN.reserve + 5 * MIB)
        db = SqliteStore.on(members.leader.raft)

        async def rejection() -> str:
            try:
                async with db.begin(timeout=TIMEOUT) as tx:
                    await tx.execute(insert(4 * MIB), timeout=TIMEOUT)
                    await tx.rollback()
            except (Refused, QuotaExceeded) as error:
                return str(error)
            return ""

        assert "nodes {} and {}".format(*members.follower_ids) in await until(rejection)
        with pytest.raises((Refused, QuotaExceeded), match="nodes {} and {}".format(*members.follower_ids)) as caught:
            await members.execute(insert(4 * MIB))
        assert caught.value.committed is False
        await members.execute("DELETE FROM t WHERE id % 2")
        for node_id in members.follower_ids:
            filler.release(members.disks[node_id])
        await until(rejection, lambda text: not text)
        await members.assert_equal()


# ---- VACUUM ------------------------------------------------------------------------------------------------------------


async def test_a_vacuum_that_cannot_fit_in_max_write_bytes_names_the_setting(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db", max_write_bytes=MIB) as db:
        await db.run(CREATE, *[insert(MIB // 2)] * 3)
        (outcome,) = await db.run("VACUUM")
        assert f"exceeds max_write_bytes={MIB}" in str(outcome) and "max_write_bytes=2MiB" in str(outcome)
        assert isinstance(outcome, Refused) and outcome.committed is False and "split" not in str(outcome)
        # Only the size of the result counts.
        await db.run(*(f"DELETE FROM t WHERE id % 2 AND id / 512 = {part}" for part in range(3)))
        assert db.methods.state_size() > MIB
        assert await db.run("VACUUM") == [[]] and db.methods.state_size() < MIB


async def test_a_failed_vacuum_has_no_effect_and_later_writes_can_roll_back(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db", max_write_bytes=MIB) as db:
        # These rows leave half of each page empty, so the VACUUM starts.
        await db.run(CREATE, *[f"{NUMBERS.format(100)} INSERT INTO t SELECT NULL, randomblob(2100) FROM n"] * 3)
        assert "exceeds max_write_bytes" in str(*await db.run("VACUUM"))
        for _ in range(2):
            undone = ["SAVEPOINT a", "DELETE FROM t WHERE id < 200", "ROLLBACK TO a", "DELETE FROM t WHERE id > 200"]
            assert await db.run(undone) == [[]]
            assert await db.run("VACUUM") == [[]]
        assert (await db.ask("SELECT count(*) FROM t"), await db.ask("PRAGMA integrity_check")) == ([(200,)], [("ok",)])


async def test_a_vacuum_without_room_says_what_it_needs(
    disks: list[Path], monkeypatch: pytest.MonkeyPatch, filler: Filler
) -> None:
    monkeypatch.setattr(page_leader, "_VACUUM_WAIT_S", 0.0)
    async with opened(disks[0] / "data.db") as db:
        await db.run(CREATE, insert(2 * MIB))
        filler.keep_full(disks[0], PLAN.reserve // 2 + MIB)
        assert "It needs up to 4.0 MiB" in str(*await db.run("VACUUM"))
        filler.release(disks[0])
        filler.fill_once(disks[0], PLAN.reserve // 2 + 5 * MIB)
        assert await db.run("VACUUM") == [[]]


async def test_deleting_rows_and_a_vacuum_make_room_at_the_default_quota(disks: list[Path]) -> None:
    async with Members(disks) as members:
        for size in (MIB, 100_000):
            with pytest.raises(QuotaExceeded, match="quota of"):
                while True:
                    await members.execute(insert(size))
        await members.execute("DELETE FROM t WHERE id % 16 = 0")
        await members.execute("VACUUM")
        await members.execute(insert(4096))
        await members.assert_equal()
        for node in members.nodes:
            await node.raft.snapshot()


@pytest.mark.deep
@pytest.mark.parametrize("deleted_one_in", [4, 50])
def test_three_small_containers_can_vacuum_at_their_quota(tmp_path: Path, deleted_one_in: int) -> None:
    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, 256, SERVE_SQL, stack, disk_mb=256)
        client = stack.enter_context(connect_blocking(*nodes.addrs.values()))
        db = SqliteStore.on(client)
        db.execute(CREATE, timeout=TIMEOUT)
        for _ in range(2):
            for size in (4 * MIB, 100_000):
                with pytest.raises(QuotaExceeded, match="quota of"):
                    while True:
                        db.execute(insert(size), timeout=TIMEOUT)
            db.execute(f"DELETE FROM t WHERE abs(random()) % {deleted_one_in} = 0", timeout=TIMEOUT)
            db.execute("VACUUM", timeout=TIMEOUT)
            db.execute(insert(4096), timeout=TIMEOUT)
            index = client.status(timeout=TIMEOUT).applied_index
            for node_id in nodes.addrs:
                assert nodes.wait_for_index(node_id, index).quota.limit == 256 * MIB // 5
                nodes.snapshot(node_id)
        nodes.check_alive()
