"""Helpers that the `test_sqlite_sessions.py` files share."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from raftify_ffi import RaftServiceClient
from raftify_ffi._calls.caller import caller_of
from raftify_ffi._sql.client.sessions import Session, Settings
from support.polling import TIMEOUT

ENDLESS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x FROM n)"


@asynccontextmanager
async def connected(addr: str) -> AsyncIterator[Session]:
    async with RaftServiceClient.connect(addr) as client:
        session = Session(Settings([addr], lock_timeout=TIMEOUT, statement_timeout=3600), caller_of(client))
        try:
            yield session
        finally:
            await session.close()
