"""Helpers that the `test_sqlite_results.py` files share."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest

from raftify_ffi import RaftServiceClient
from raftify_ffi._calls.caller import caller_of
from raftify_ffi._sql.client import attempts, results
from raftify_ffi._sql.format import Fetch, read_fetch
from support.polling import TIMEOUT
from support.sql.clusters import Send

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n{})"
SCHEMA = (
    f"CREATE TABLE t (id INTEGER PRIMARY KEY, v); {NUMBERS.format(' LIMIT 40')} INSERT INTO t SELECT i, 'old' FROM n"
)


def intercept_fetches(client: RaftServiceClient, network: Callable[[Fetch, Send], Awaitable[bytes]]) -> None:
    """Passes the client's requests for further batches of its queries through `network`."""
    caller = caller_of(client)

    async def intercepted(data: bytes, timeout: Any) -> bytes:
        send, fetch = partial(type(caller).ask_stale, caller, data, timeout), read_fetch(data)
        return await (send() if fetch is None else network(fetch, send))

    caller.ask_stale = intercepted


@pytest.fixture(autouse=True)
def tiny_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attempts, "BATCH_BYTES", 40)
    monkeypatch.setattr(attempts, "_ROLLBACK_TIMEOUT_S", TIMEOUT)
    monkeypatch.setattr(results, "_MEMORY_BYTES", 100)
