"""The refusals that clients and nodes share. Clients of every release recognise them by these codes and texts."""

from __future__ import annotations

import sqlite3
from typing import Any, Final

from .._errors import RaftError, RaftTimeout, Refused

#: The error code for a command that an older leader logged after format 2 was activated. It is safe to retry.
NOT_PREPARED: Final = "raftify.sql_not_prepared"
#: The error code for a query that tries to write.
QUERY_WRITES: Final = "raftify.sql_changes"
#: The error code for a batch of a result that the node does not have. The client repeats the query.
CURSOR_LOST: Final = "raftify.sql_cursor_lost"
#: The error code for a query that the node has sent back instead of letting it wait. The client retries it.
NODE_BUSY: Final = "raftify.sql_node_busy"
#: How the refusal of a malformed query begins, in older releases too.
NO_QUERY: Final = "that is no query for an SqliteStore"

#: How the refusal of a request begins if its transaction no longer exists. A reason follows.
ROLLED_BACK: Final = "the transaction was rolled back, because"
FENCED: Final = "the write was rejected, because another process has taken over this connection's lock"
#: How a leader says that it has lost a transaction, or is about to stop.
_LOST: Final = (
    f"{ROLLED_BACK} the leader changed;",
    f"{ROLLED_BACK} its commit did not reach the log;",
    "the write was rolled back, because it was interrupted",
)
#: How a leader says that it has given the write lock to another writer.
_PREEMPTED: Final = (f"{ROLLED_BACK} it was idle", f"{ROLLED_BACK} its client sent no heartbeat")
#: The refusals that the transaction's own SQL has not caused.
_TRANSIENT: Final = (*_LOST, *_PREEMPTED, "database is locked")


def sql_error(message: str, kind: str = "OperationalError", **facts: Any) -> Refused:
    """Returns the refusal of a request that had no effect. `kind` is the name of an exception of `sqlite3`."""
    return Refused(message, code=f"sqlite3.{kind}", committed=False, **facts)


def database_locked() -> Refused:
    return sql_error(
        "database is locked: another transaction held the write lock until the deadline; retry, or pass a larger timeout=",
        data={"sqlite_errorcode": 5, "sqlite_errorname": "SQLITE_BUSY"},
    )


def stale_snapshot(advice: str = "roll back and retry, or use BEGIN IMMEDIATE") -> Refused:
    return sql_error(
        f"database is locked: another connection has written since this transaction first read; {advice}",
        data={"sqlite_errorcode": 517, "sqlite_errorname": "SQLITE_BUSY_SNAPSHOT"},
    )


def refusal_of(error: Exception, *, committed: bool = True) -> Refused:
    """Converts an `sqlite3` exception to a `Refused`, whose code is the name of the exception."""
    kind = type(error).__name__
    if not isinstance(error, sqlite3.Error) or kind in ("InterfaceError", "Warning"):
        kind = "ProgrammingError"  # releases of Python differ in these
    return Refused(str(error) or type(error).__name__, code=f"sqlite3.{kind}", committed=committed)


def failed_statement(error: Refused) -> int | None:
    """Returns the position in its command of the statement that has failed, if the refusal has one."""
    return error.data.get("statement") if isinstance(error.data, dict) else None


def _starts_with(error: BaseException, prefixes: tuple[str, ...]) -> bool:
    is_refusal = isinstance(error, Refused) and error.code == "sqlite3.OperationalError" and error.committed is False
    return is_refusal and str(error).startswith(prefixes)


def was_lost(error: BaseException) -> bool:
    """Returns whether an error proves that a change of leader has rolled the transaction back."""
    return _starts_with(error, _LOST)


def may_replay(error: BaseException) -> bool:
    """Returns whether an error proves a rollback that the client may undo, by replaying the transaction."""
    return was_lost(error) or _starts_with(error, _PREEMPTED)


def mark_retryable(error: RaftError) -> None:
    """Sets `retryable` if running the transaction again may succeed. A leader's rejection does not carry it."""
    error.retryable |= _starts_with(error, _TRANSIENT) or (isinstance(error, RaftTimeout) and error.committed is False)
