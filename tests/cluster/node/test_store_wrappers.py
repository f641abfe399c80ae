"""A store can be subclassed, or wrapped in an object that forwards its attributes."""

from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Applied, RaftServiceClient
from raftify_ffi.kit import SqliteStore
from support.harness import one_node


class Wrapper:
    def __init__(self, inner: object) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)


class OwnNames:
    """An application may use the names of the library's private interface for its own purposes."""

    kind = format = quota = digests = watched = "mine"

    def open(self) -> None:
        raise AssertionError

    close = upgrade = prepare = begin_batch = open


class Total(OwnNames):
    def __init__(self) -> None:
        self.total = 0

    async def apply(self, command: bytes, applied: Applied) -> bytes:
        self.total += int(command)
        return b"replayed" if applied.replayed else b"new"

    def query(self, data: bytes) -> bytes:
        return self.snapshot()

    def snapshot(self) -> bytes:
        return b"%d" % self.total

    async def restore(self, snapshot: bytes) -> None:
        self.total = int(snapshot)


class CountingDatabase(OwnNames, SqliteStore):
    queries = 0

    def query(self, data: bytes) -> Any:
        self.queries += 1
        return super().query(data)


@pytest.mark.parametrize("wrap", [lambda store: store, Wrapper], ids=["plain", "wrapped"])
async def test_a_byte_store_is_applied_queried_and_restored(tmp_path: Path, wrap: Any) -> None:
    async with one_node(tmp_path, wrap(Total())) as raft:
        assert await raft.propose(b"3") == b"new"
        await raft.snapshot()
        await raft.propose(b"4")
    async with one_node(tmp_path, wrap(Total())) as raft, RaftServiceClient(raft.addr) as client:
        assert await client.query(b"") == b"7"


@pytest.mark.parametrize("wrap", [lambda store: store, Wrapper], ids=["plain", "wrapped"])
async def test_a_subclass_of_the_sql_store_answers_the_queries(tmp_path: Path, wrap: Any) -> None:
    store = CountingDatabase(tmp_path / "data.db")
    async with one_node(tmp_path, wrap(store)) as raft, RaftServiceClient(raft.addr) as client:
        db = SqliteStore.on(client)
        await db.execute("CREATE TABLE t AS SELECT 7")
        before = store.queries
        assert list(await db.query("SELECT * FROM t")) == [(7,)] and store.queries > before
