"""Retries with backoff, for calls that must outlast an outage."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from ..._errors import (
    OLDER_RELEASE,
    LeadershipLost,
    NotLeader,
    Overloaded,
    QuotaExceeded,
    RaftError,
    RaftTimeout,
    Refused,
    ResultLost,
    SessionExpired,
)
from ..._ffi.logs import raft_log
from ..._model.background import CLOSED
from ..._util.backoff import Backoff, jittered

_TRANSIENT: Final = (LeadershipLost, NotLeader, Overloaded, RaftTimeout, ResultLost, SessionExpired)
MAX_BACKOFF_S: Final = 1.0
_BACKOFF: Final = Backoff(first=0.05, longest=MAX_BACKOFF_S)


def is_transient(error: BaseException) -> bool:
    """Returns whether a retry may cure an error. A full quota lasts until data is deleted."""
    return isinstance(error, _TRANSIENT) and not isinstance(error, QuotaExceeded)


async def with_retries[T](call: Callable[[], Awaitable[T]]) -> T:
    """Retries a call until the cluster answers it, also through a rolling upgrade. The call must be idempotent."""
    retries, has_warned = 0, False
    while True:
        try:
            return await call()
        except Refused as error:
            if error.code != OLDER_RELEASE:
                raise
            if not has_warned:
                log_failure("a call", error)
            has_warned = True
        except RaftError as error:
            if not is_transient(error):
                raise
            log_failure("a call", error)
        await asyncio.sleep(_BACKOFF.delay(retries))
        retries += 1


async def until_closed[T](what: str, call: Callable[[], Awaitable[T]]) -> T:
    """Retries a call after any failure, unless the client or node is closed. It is for background work, which has no
    caller that could handle an error. Each kind of failure is logged once."""
    logged: set[type[RaftError]] = set()
    while True:
        try:
            return await with_retries(call)
        except CLOSED:
            raise
        except RaftError as error:
            if type(error) not in logged:
                logged.add(type(error))
                log_failure(what, error, "it is retried until it succeeds")
        await asyncio.sleep(jittered(MAX_BACKOFF_S))


def log_failure(what: str, error: RaftError, outcome: str = "it is retried") -> None:
    """Logs a failure that no caller sees. It is a warning, unless the cause is an outage or a closed client."""
    is_expected = is_transient(error) or isinstance(error, CLOSED)
    level = logging.DEBUG if is_expected else logging.WARNING
    raft_log.log(level, "%s failed, so %s: %s", what, outcome, error)
