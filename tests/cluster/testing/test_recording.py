"""A recording of a directory has exactly the state and commands that its node's store received."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import Applied, ApplyError, CorruptData, Raft, RaftServiceClient, Refused
from raftify_ffi._apply.byte_store import ByteStore
from raftify_ffi._bridge.recording import Recording, recorded
from raftify_ffi._ffi.offline import inspect
from raftify_ffi._model.prepare import Fragment, PrepareBatch, Verdict
from raftify_ffi._model.store_interface import Store
from support.faults.lossy_link import Counter, LossyWay, behind_a_lossy_way
from support.harness import free_addrs, quick_config
from support.polling import until

FRAGMENT_FORMAT = 3


class Journal:
    """Keeps all that it applies. It rejects `reject`, and logs `large` in several entries."""

    in_transaction = False

    def __init__(self, on_reject: Callable[[], None]) -> None:
        self.on_reject = on_reject
        self.rows: list[list[Any]] = []
        self.fragments = [bytes([number]) * 400_000 for number in range(3)]

    def prepare(self, batch: PrepareBatch) -> list[Verdict]:
        [(command, _)] = batch.proposals
        if command == b"reject":
            self.on_reject()
            return [Refused("rejected")]
        if command == b"large" and self.fragments:
            return [Fragment(self.fragments.pop())]
        return [command]

    def discard(self) -> None:
        pass

    def interrupt(self) -> None:
        pass

    def apply(self, command: bytes, applied: Applied) -> None:
        self.rows.append([command, applied.index, applied.term, applied.time, applied.format])

    def snapshot(self) -> bytes:
        return msgpack.encode(self.rows)

    def restore(self, snapshot: bytes) -> None:
        self.rows = msgpack.decode(snapshot)

    def __raftify_store__(self) -> Store:
        store = ByteStore(self)
        store.format, store.prepare_step = FRAGMENT_FORMAT, self
        return store


@asynccontextmanager
async def running(directory: Path, **settings: Any) -> AsyncIterator[tuple[RaftServiceClient, Journal]]:
    """The answer to the first rejection is lost, because only the rejection of a retry is logged."""
    addr, trigger = free_addrs(1)[0], Counter()
    journal = Journal(on_reject=trigger.added.set)
    config = quick_config(directory, listen_addr=addr, snapshot_entries=0, **settings)
    async with LossyWay(addr, trigger).listening() as way, Raft.build(1, way.addr, journal, config) as raft:
        way.lose(1)
        await until(lambda: raft.status.format, lambda format: format is not None and format.active == FRAGMENT_FORMAT)
        async with RaftServiceClient.connect(way.addr, session=True) as client:
            yield client, journal


def rows_of(recording: Recording) -> list[list[Any]]:
    rows: list[list[Any]] = msgpack.decode(b"".join(recording.state())) if recording.index else []
    for command, applied in recording.entries():
        format = recording.format_at(applied.index)
        rows.append([command, applied.index, applied.term, applied.time, format])
    return rows


def logged_kinds(directory: Path) -> list[str]:
    return [entry["kind"] for entry in inspect(directory, 0, 100)["entries"]]


@pytest.mark.parametrize("engine", ["segment", "lmdb"])
async def test_rejections_fragments_and_snapshots_match_the_node(tmp_path: Path, engine: str) -> None:
    async with running(tmp_path, log_engine=engine) as (client, journal):
        with pytest.raises(Refused):
            await client.propose(b"reject")
        await client.propose(b"large")
        snapshot = await client.snapshot()
        await client.propose(b"last")
        assert {"rejection", "fragment"} <= set(logged_kinds(tmp_path))

        with recorded(tmp_path) as whole, recorded(tmp_path, as_at_start=True) as newest:
            assert (whole.index, whole.count) == (0, 5)
            assert (newest.index, newest.count) == (snapshot.index, 1)
            assert rows_of(whole) == rows_of(newest) == journal.rows


async def test_a_retry_is_recorded_once(tmp_path: Path) -> None:
    async with behind_a_lossy_way(tmp_path) as (client, counter, way):
        way.lose(1)
        # The leader logs a retry only if it cannot send the result from its session table.
        with pytest.raises(ApplyError):
            await client.propose(b"raise")
        assert logged_kinds(tmp_path).count("command") > 1
        with recorded(tmp_path) as recording:
            assert recording.count == counter.sum == 1


async def test_a_recording_is_consistent_while_the_node_compacts(tmp_path: Path) -> None:
    def read() -> list[list[Any]]:
        with recorded(tmp_path) as recording:
            return rows_of(recording)

    async with running(tmp_path, trailing_entries=0) as (client, journal):
        for _ in range(10):
            await client.propose(b"add")
            rows, _ = await asyncio.gather(asyncio.to_thread(read), client.snapshot())
            assert rows == journal.rows


async def test_a_recording_outlives_the_snapshot_and_damage_is_reported(tmp_path: Path) -> None:
    async with running(tmp_path, trailing_entries=0) as (client, journal):
        await client.propose(b"add")
        await client.snapshot()

    with recorded(tmp_path, as_at_start=True) as recording:
        for file in tmp_path.rglob("*.snapshot"):
            file.write_bytes(b"")  # a node also truncates the snapshots that it removes
        assert rows_of(recording) == journal.rows

    with pytest.raises(CorruptData, match=r"\.snapshot"), recorded(tmp_path, as_at_start=True):
        pass
