"""A failed request leaves no reference cycle, which would keep its data until the next garbage collection."""

import asyncio
import gc
import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftify_ffi import RaftError, RaftServiceClient
from raftify_ffi._sql.commands import write_query, write_statement
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.polling import TIMEOUT, until

SIZE_BYTES = 4 << 20
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*), length(?) FROM n"


@pytest.fixture
def _no_collections() -> Iterator[None]:
    gc.disable()
    yield
    tracemalloc.stop()
    gc.enable()


@pytest.mark.usefixtures("_no_collections")
@pytest.mark.parametrize("kind", ["query", "cancelled query", "write", "stopped write"])
async def test_the_data_of_a_failed_request_is_freed_at_once(tmp_path: Path, kind: str) -> None:
    store = SqliteStore(tmp_path / "data.db", max_write_bytes=SIZE_BYTES // 2)
    async with one_node(tmp_path, store) as raft, RaftServiceClient(raft.addr) as client:
        await SqliteStore.on(raft).execute("CREATE TABLE t (x)", timeout=TIMEOUT)
        queries, value = store._node.opened.queries, [b"x" * SIZE_BYTES]
        if kind.endswith("write"):
            table = "missing" if kind == "write" else "t"
            send, request = client.propose, write_statement(f"INSERT INTO {table} VALUES (?)", value)
        else:
            sql = "SELECT ? FROM missing" if kind == "query" else ENDLESS
            send, request = client.query, write_query(sql, value, None)
        tracemalloc.start()
        call = asyncio.ensure_future(send(request, timeout=TIMEOUT))
        if kind == "cancelled query":
            await until(lambda: queries.started)
            call.cancel()
        with pytest.raises((RaftError, asyncio.CancelledError)):
            await call
        assert tracemalloc.get_traced_memory()[1] > SIZE_BYTES
        await until(lambda: tracemalloc.get_traced_memory()[0], lambda size: size < SIZE_BYTES)
