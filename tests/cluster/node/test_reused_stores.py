"""A byte-level store that is passed to more than one node."""

import random
import shutil

import pytest

from support.harness import one_node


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
async def test_each_command_counts_once(tmp_path, caplog, kind, seed):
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
    assert "store object" not in caplog.text


async def test_another_directory_and_a_running_node_get_a_warning(tmp_path, caplog):
    store = Tally()
    async with one_node(tmp_path / "a", store) as raft:
        await raft.propose(b"")
    async with one_node(tmp_path / "b", store) as raft:
        assert f"was used by the node in {tmp_path}/a/node-1" in caplog.text
        await raft.propose(b"")
        async with one_node(tmp_path / "c", store):
            assert f"shared with the running node in {tmp_path}/b/node-1" in caplog.text
            assert store.count == 102
    async with one_node(tmp_path / "a", store) as raft:
        assert await raft.read(lambda tally: tally.count) == 101


async def test_a_store_without_snapshots_starts_and_is_warned_about(tmp_path, caplog):
    class Unfinished(Tally):
        def snapshot(self):
            raise NotImplementedError

    store = Unfinished()
    for is_reused in (False, True):
        async with one_node(tmp_path, store):
            assert ("cannot be reset" in caplog.text) == is_reused
