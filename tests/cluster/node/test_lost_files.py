"""Another program deletes or changes a running node's files. The node writes a lost snapshot again, and reports the rest."""

import asyncio
import logging
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from raftify_ffi import Raft, Replicated, SnapshotFailed, command
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit import SqliteStore
from support.harness import LoopCluster, free_addrs, quick_config
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli
from support.state_machines.stores import KeyValue, Rows


class Counter(Replicated):
    value: int = 0

    @command
    def add(self) -> int:
        self.value += 1
        return self.value


class Unwritable(KeyValue):
    is_broken = False

    def snapshot(self):
        if self.is_broken:
            raise OSError("no snapshot today")
        return super().snapshot()


def flip_bit(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[content.rindex(b"value")] ^= 1
    with path.open("r+b") as file:
        file.write(content)


def replace_by_copy(path: Path) -> None:
    Path(shutil.copy(path, path.with_name("copy"))).replace(path)


DAMAGE: dict[str, Callable[[Path], object]] = {
    "deleted": Path.unlink,
    "truncated": lambda path: os.truncate(path, 20),
    "changed": flip_bit,
    "directory deleted": lambda path: shutil.rmtree(path.parent),
}


def failing(raft: Raft) -> dict[str, str]:
    return {task.name: task.reason for task in raft.status.failing_tasks}


def log_files(directory: Path) -> list[Path]:
    return [path for path in (directory / "node-1/log").iterdir() if path.suffix == ".seg" or path.name == "data.mdb"]


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("trigger", ["request", "close"])
async def test_a_lost_snapshot_is_written_again(tmp_path: Path, damage: str, trigger: str, log_engine: str) -> None:
    addr, config = free_addrs(1)[0], quick_config(tmp_path, trailing_entries=0, log_engine=log_engine)
    async with Raft.build(1, addr, KeyValue(), config) as raft:
        await raft.propose(b"a=value")
        lost = await raft.snapshot()
        DAMAGE[damage](Path(lost.path))
        if trigger == "request":
            assert b"value" in Path((await raft.snapshot()).path).read_bytes()
            assert not failing(raft)

    async with Raft.build(1, addr, KeyValue(), config) as raft:
        assert await raft.read(lambda store: store.data) == {"a": "value"}


async def test_an_idle_node_restores_its_snapshot_and_code_record_by_itself(tmp_path: Path) -> None:
    async with LoopCluster(Counter, tmp_path, nodes=1, trailing_entries=0) as cluster:
        node = cluster.leader
        await node.raft.call(Counter.add)
        snapshot = Path((await node.raft.snapshot()).path)
        record = tmp_path / "node-1/code.json"
        snapshot.unlink()
        record.unlink()
        await until(lambda: record.exists() and list(snapshot.parent.glob("*.snapshot")) and not failing(node.raft))

        await node.kill()
        await node.start()
        assert await node.raft.call(Counter.add) == 2


async def test_a_durable_store_that_is_deleted_with_its_snapshot_comes_back(tmp_path: Path) -> None:
    addr, config = free_addrs(1)[0], quick_config(tmp_path, trailing_entries=0)
    file = tmp_path / "rows.sqlite"
    async with Raft.build(1, addr, Rows(file), config) as raft:
        await raft.propose(b"a")
        Path((await raft.snapshot()).path).unlink()
        for path in tmp_path.glob("rows.sqlite*"):
            path.unlink()

    async with Raft.build(1, addr, Rows(file), config) as raft:
        assert await raft.read(lambda store: store.db.execute("SELECT count(*) FROM data").fetchone()) == (1,)


@pytest.mark.parametrize("first", ["snapshot", "database"])
async def test_an_sql_node_survives_the_loss_of_its_snapshot_or_its_database(tmp_path: Path, first: str) -> None:
    def delete_database() -> None:
        for path in tmp_path.glob("data.db*"):
            path.unlink()

    addr, config = free_addrs(1)[0], quick_config(tmp_path, trailing_entries=0)
    async with Raft.build(1, addr, SqliteStore(tmp_path / "data.db"), config) as raft:
        await SqliteStore.on(raft).execute("CREATE TABLE stock AS SELECT 4 AS count")
        snapshot = Path((await raft.snapshot()).path)
        if first == "snapshot":
            snapshot.unlink()
        else:
            delete_database()
    delete_database()

    async with Raft.build(1, addr, SqliteStore(tmp_path / "data.db"), config) as raft:
        assert [tuple(row) for row in await SqliteStore.on(raft).query("SELECT count FROM stock")] == [(4,)]


async def test_a_follower_catches_up_from_a_leader_that_has_lost_its_snapshot(tmp_path: Path) -> None:
    async with LoopCluster(KeyValue, tmp_path, trailing_entries=0) as cluster:
        leader, behind = cluster.leader, cluster.followers[0]
        await behind.stop()
        await leader.raft.propose(b"a=1")
        Path((await leader.raft.snapshot()).path).unlink()
        await behind.start()
        assert cluster.leader is leader
        assert await behind.raft.read(lambda store: store.data) == {"a": "1"}


async def test_health_names_a_snapshot_that_cannot_be_written_again(tmp_path: Path) -> None:
    async with LoopCluster(Unwritable, tmp_path, nodes=1) as cluster:
        node = cluster.leader
        await node.raft.propose(b"a=1")
        lost = Path((await node.raft.snapshot()).path)
        node.store.is_broken = True
        lost.unlink()
        with pytest.raises(SnapshotFailed, match="no snapshot today"):
            await node.raft.snapshot()
        result = await asyncio.to_thread(raftify_cli, tmp_path, "health", node.raft.addr, f"--timeout={TIMEOUT}")
        assert result.returncode == ExitCode.UNHEALTHY
        assert lost.name in result.stderr

        node.store.is_broken = False
        await until(lambda: not failing(node.raft))
        assert list(lost.parent.glob("*.snapshot"))


async def test_a_stop_says_that_it_could_not_replace_a_snapshot(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with Raft.build(1, "127.0.0.1:0", Unwritable(), quick_config(tmp_path)) as raft:
        await raft.propose(b"a=1")
        lost = Path((await raft.snapshot()).path)
        raft.store.is_broken = True
        lost.unlink()
    assert f"stopping without having replaced a lost snapshot: {lost}" in caplog.text


@pytest.mark.parametrize("damage", [Path.unlink, replace_by_copy])
async def test_a_lost_log_is_reported_and_its_state_can_be_backed_up(
    tmp_path: Path, damage: Callable[[Path], None], log_engine: str
) -> None:
    async with Raft.build(1, "127.0.0.1:0", KeyValue(), quick_config(tmp_path, log_engine=log_engine)) as raft:
        await raft.propose(b"a=value")
        await raft.snapshot()
        for path in log_files(tmp_path):
            damage(path)
        with pytest.raises(SnapshotFailed, match="cannot start again"):
            await raft.snapshot()
        assert str(tmp_path / "node-1/log") in failing(raft)["files"]

        await raft.backup(tmp_path / "backup")
        assert b"value" in (tmp_path / "backup").read_bytes()


async def test_a_directory_that_is_moved_is_reported_until_it_is_back(tmp_path: Path) -> None:
    async with Raft.build(1, "127.0.0.1:0", KeyValue(), quick_config(tmp_path)) as raft:
        await raft.propose(b"a=1")
        await raft.snapshot()
        moved = (tmp_path / "node-1").rename(tmp_path / "moved")
        # Old snapshots are removed in the background, so the move may make that task fail too.
        assert "was deleted or moved" in await until(lambda: failing(raft).get("files"))

        moved.rename(tmp_path / "node-1")
        await raft.propose(b"a=2")
        await raft.snapshot()
        assert "files" not in failing(raft)
        await until(lambda: not failing(raft))


async def test_an_older_segment_that_is_deleted_is_reported_until_the_log_is_compacted(tmp_path: Path) -> None:
    config = quick_config(tmp_path, log_engine="segment", trailing_entries=0)
    async with Raft.build(1, "127.0.0.1:0", KeyValue(), config) as raft:
        await raft.propose(b"a=the first value")
        for _ in range(3):
            await raft.propose(b"b=" + b"x" * 600_000)
        (oldest,) = (path for path in log_files(tmp_path) if b"the first value" in path.read_bytes())
        oldest.unlink()
        assert str(oldest) in (await until(lambda: failing(raft)))["files"]

        await raft.snapshot()
        await raft.snapshot()
        assert not failing(raft)


async def test_spare_segments_that_are_deleted_are_replaced(tmp_path: Path) -> None:
    addr, config = free_addrs(1)[0], quick_config(tmp_path, log_engine="segment")
    async with Raft.build(1, addr, KeyValue(), config) as raft:
        await raft.propose(b"a=the first value")
        await until(lambda: len(log_files(tmp_path)) >= 3)
        for path in log_files(tmp_path):
            if b"the first value" not in path.read_bytes():
                path.unlink()
        for number in range(4):
            await raft.propose(b"%d=" % number + b"x" * 600_000)

    async with Raft.build(1, addr, KeyValue(), config) as raft:
        assert await raft.read(lambda store: len(store.data)) == 5


@pytest.mark.parametrize("store", [KeyValue, Counter])
async def test_a_directory_that_is_removed_just_before_the_close_stays_removed(tmp_path: Path, store: type) -> None:
    async with Raft.build(1, "127.0.0.1:0", store(), quick_config(tmp_path / "logs", log_engine="lmdb")) as raft:
        await (raft.call(Counter.add) if store is Counter else raft.propose(b"a=1"))
        await raft.snapshot()
        shutil.rmtree(tmp_path / "logs")
    assert list(tmp_path.iterdir()) == []


async def test_the_check_is_quiet_while_a_node_compacts_and_its_files_are_backed_up(
    tmp_path: Path, log_engine: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    config = quick_config(Path("logs"), log_engine=log_engine, trailing_entries=0, snapshot_entries=3)
    caplog.set_level(logging.WARNING, "raftify")
    async with Raft.build(1, "127.0.0.1:0", KeyValue(), config) as raft:
        monkeypatch.chdir(tmp_path / "logs")
        for number in range(15):
            await asyncio.gather(*(raft.propose(b"a=" + b"x" * 300_000) for _ in range(3)), raft.snapshot())
            snapshot = Path((await raft.snapshot()).path)
            for path in (snapshot, *log_files(tmp_path / "logs")):
                with suppress(FileNotFoundError):
                    os.utime(path)
                    path.chmod(0o640)
                    os.link(path, tmp_path / f"{number}-{path.name}")
            await raft.snapshot()
            assert not failing(raft)
    assert not caplog.records
