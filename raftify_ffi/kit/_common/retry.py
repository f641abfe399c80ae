"""Retries with backoff, for calls that must outlast an outage."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from ..._errors import (
    LeadershipLost,
    NotLeader,
    Overloaded,
    QuotaExceeded,
    RaftError,
    RaftTimeout,
    ResultLost,
    SessionExpired,
)
from ..._ffi.logs import raft_log

T = TypeVar("T")

#: The errors that a retry may cure.
TRANSIENT: Final = (LeadershipLost, NotLeader, Overloaded, RaftTimeout, ResultLost, SessionExpired)
_MIN_BACKOFF_S: Final = 0.05
MAX_BACKOFF_S: Final = 1.0


async def with_retries(call: Callable[[], Awaitable[T]]) -> T:
    """Retries a call until the cluster answers it. The call must be idempotent."""
    backoff = _MIN_BACKOFF_S
    while True:
        try:
            return await call()
        except QuotaExceeded:
            raise  # a retry would fail too, until data is deleted
        except TRANSIENT as error:
            log_failure(error)
        await asyncio.sleep(backoff)
        backoff = min(2 * backoff, MAX_BACKOFF_S)


def log_failure(error: RaftError) -> None:
    raft_log.debug("a background call of the kit failed: %s", error, extra={"node_id": None, "term": None})
