"""Helpers that the `test_local_reads.py` files share."""

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from raftify_ffi import dbapi
from raftify_ffi._sql.local import node as local_node
from raftify_ffi._sql.local import queries as local_queries
from support.polling import until

COUNT = "SELECT count(*) FROM t"
FALLBACK = "queries go over the network"


def connect(addr: str, local: str | None, options: str = "") -> dbapi.Connection:
    option = f"&local={local}" if local else ""
    return dbapi.connect(f"raftify://{addr}?timeout=60{option}{options}", isolation_level=None)


def run(db: dbapi.Connection, sql: str) -> tuple[list[Any], bool]:
    """Returns a query's rows, and whether it ran on the file."""
    before = db._local.queries
    return db.execute(sql).fetchall(), db._local.queries > before


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [text for text in caplog.messages if FALLBACK in text]


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps a loaded machine from failing a barrier, or from ending a scope's."""
    monkeypatch.setattr(local_queries, "BARRIER_TIMEOUT_S", 60.0)
    monkeypatch.setattr(local_node, "_MAX_BARRIER_AGE_S", math.inf)


@asynccontextmanager
async def connected(addr: str, local: str | None, options: str = "") -> AsyncIterator[dbapi.Connection]:
    """For nodes on the test's event loop, which the connection must not block."""
    db = await asyncio.to_thread(connect, addr, local, options)
    try:
        yield db
    finally:
        await asyncio.to_thread(db.close)


async def until_local(db: dbapi.Connection, sql: str = COUNT) -> list[Any]:
    return (await until(lambda: asyncio.to_thread(run, db, sql), lambda found: found[1]))[0]
