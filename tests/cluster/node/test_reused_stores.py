"""A store object that is passed to more than one node."""

import asyncio
import builtins
import random
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftify_ffi import Datastore, InvalidConfig, MachineFailed, Raft, Replicated, Table, command
from raftify_ffi.kit import SqliteStore
from support.harness import one_node, quick_config


class Tally:
    __slots__ = ("count",)

    def __init__(self):
        self.count = 100

    def apply(self, command):
        self.count += 1

    def snapshot(self):
        return str(self.count).encode()

    def restore(self, snapshot):
        self.count = int(snapshot)


class StreamingTally(Tally):
    __hash__ = None

    async def snapshot(self):
        return iter([digit.encode() for digit in str(self.count)])

    async def restore_chunks(self, chunks):
        self.restore(b"".join([chunk async for chunk in chunks]))


@pytest.mark.parametrize("kind", [Tally, StreamingTally])
@pytest.mark.parametrize("seed", range(2))
async def test_each_command_counts_once(tmp_path, kind, seed):
    rng, store, expected = random.Random(seed), kind(), 100
    for _ in range(8):
        async with one_node(tmp_path / "logs", store) as raft:
            assert await raft.read(lambda tally: tally.count) == expected
            for _ in range(rng.randrange(4)):
                await raft.propose(b"")
                expected += 1
                if rng.random() < 0.15:
                    await raft.snapshot()
        if rng.random() < 0.2:
            store.__init__()
        if rng.random() < 0.2:
            shutil.rmtree(tmp_path / "logs")
            expected = 100


async def test_a_used_object_is_rejected_in_another_directory_until_it_has_its_initial_state(tmp_path):
    store = Tally()
    async with one_node(tmp_path / "a", store) as raft:
        await raft.propose(b"")

    for _ in range(2):
        with pytest.raises(MachineFailed, match=rf"earlier node in {tmp_path}/a/node-1.*create a new Tally\(\)"):
            async with one_node(tmp_path / "b", store):
                pass

    store.__init__()
    async with one_node(tmp_path / "b", store) as raft:
        assert await raft.read(lambda tally: tally.count) == 100
    async with one_node(tmp_path / "a", store) as raft:
        assert await raft.read(lambda tally: tally.count) == 101


async def test_a_used_object_starts_in_a_directory_that_has_a_snapshot(tmp_path):
    store = Tally()
    async with one_node(tmp_path / "a", Tally()) as raft:
        await raft.propose(b"")
        await raft.snapshot()
    async with one_node(tmp_path / "b", store) as raft:
        await raft.propose(b"")
        await raft.propose(b"")

    async with one_node(tmp_path / "a", store) as raft:
        assert await raft.read(lambda tally: tally.count) == 101


async def test_an_object_without_snapshots_can_be_reused_only_until_it_has_applied_a_command(tmp_path):
    class Unfinished(Tally):
        def snapshot(self):
            raise NotImplementedError

    store = Unfinished()
    async with one_node(tmp_path, store):
        pass
    async with one_node(tmp_path, store) as raft:
        await raft.propose(b"")

    with pytest.raises(MachineFailed, match=r"cannot be reset.*create a new Unfinished\(\)"):
        async with one_node(tmp_path, store):
            pass
    assert store.count == 101

    async with one_node(tmp_path, Unfinished()) as raft:
        assert await raft.read(lambda tally: tally.count) == 101


class DurableTally(Tally):
    index = 0

    def apply(self, command, applied):
        self.count, self.index = self.count + 1, applied.index

    def applied_index(self):
        return self.index


class Counter(Replicated):
    count: int = 100

    @command
    def add(self) -> int:
        self.count += 1
        return self.count


class Rows(Datastore):
    rows: Table[int, str]

    @command
    def add(self) -> int:
        self.rows[len(self.rows)] = "row"
        return 100 + len(self.rows)


KINDS = {
    "bytes": lambda path: Tally(),
    "durable": lambda path: DurableTally(),
    "class": lambda path: Counter(),
    "datastore": lambda path: Rows(),
    "sql": lambda path: SqliteStore(path / "data.db"),
}


async def add_one(raft):
    """Returns 100 plus the number of calls that the store has seen."""
    store = raft.store
    if isinstance(store, Replicated):
        return await raft.call(type(store).add)
    if isinstance(store, SqliteStore):
        db = SqliteStore.on(raft)
        await db.execute("CREATE TABLE IF NOT EXISTS calls (id INTEGER PRIMARY KEY)")
        return 100 + (await db.execute("INSERT INTO calls DEFAULT VALUES")).lastrowid
    await raft.propose(b"")
    return await raft.read(lambda tally: tally.count)


@pytest.mark.parametrize("kind", KINDS)
async def test_a_second_node_is_rejected_until_the_first_has_stopped(tmp_path, kind):
    store = KINDS[kind](tmp_path)
    async with one_node(tmp_path / "a", store) as raft:
        assert await add_one(raft) == 101
        with pytest.raises(InvalidConfig, match=rf"already running .* create a new {type(store).__name__}\(\)"):
            async with one_node(tmp_path / "b", store):
                pass
        assert not (tmp_path / "b").exists()
        assert await add_one(raft) == 102

    async with one_node(tmp_path / "a", store) as raft:
        assert await add_one(raft) == 103


@pytest.mark.parametrize("kind", KINDS)
async def test_of_two_nodes_that_are_built_before_either_starts_only_one_runs(tmp_path, kind):
    store = KINDS[kind](tmp_path)
    nodes = [Raft.build(1, "127.0.0.1:0", store, quick_config(tmp_path / name)) for name in "ab"]
    try:
        outcomes = await asyncio.gather(*(raft.run() for raft in nodes), return_exceptions=True)
        assert {type(one) for one in outcomes} == {InvalidConfig, type(None)}
        assert await add_one(nodes[outcomes.index(None)]) == 101
    finally:
        for raft in nodes:
            await raft.close()


@pytest.mark.parametrize("kind", KINDS)
async def test_a_cell_of_a_notebook_can_run_again_with_the_same_object(tmp_path, monkeypatch, kind):
    monkeypatch.setattr(builtins, "get_ipython", object, raising=False)
    store = KINDS[kind](tmp_path)
    async with Raft.build(1, "127.0.0.1:0", store, quick_config(tmp_path)) as first:
        assert await add_one(first) == 101
        async with Raft.build(1, "127.0.0.1:0", store, quick_config(tmp_path)) as second:
            assert first.is_finished()
            assert await add_one(second) == 102


def test_of_several_threads_that_share_an_object_only_one_starts_a_node(tmp_path):
    store = Tally()
    with ThreadPoolExecutor(3) as pool:
        starts = [
            pool.submit(Raft.build_blocking, 1, "127.0.0.1:0", store, quick_config(tmp_path / name)) for name in "abc"
        ]

    errors = [start.exception() for start in starts]
    for start in starts:
        if start.exception() is None:
            start.result().close()
    assert sorted(type(error).__name__ for error in errors) == ["InvalidConfig", "InvalidConfig", "NoneType"]
