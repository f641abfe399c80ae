"""The refusals that clients and nodes share.

Peers of every release recognise them by these codes and texts, so never change one. Other modules
branch on a code or a `Rollback`, and leave the texts to this one.
"""

import enum
import sqlite3
from typing import Any, Final, NamedTuple

from .._errors import RaftError, RaftTimeout, Refused

#: The error code for a command that was logged without the leader's checks, although its format needs them. It is safe to retry.
NOT_PREPARED: Final = "raftify.sql_not_prepared"
#: The error code for a query that tries to write.
QUERY_WRITES: Final = "raftify.sql_changes"
#: The error code for a batch of a result that the node does not have. The client repeats the query.
CURSOR_LOST: Final = "raftify.sql_cursor_lost"
#: The error code for a query that the node has sent back instead of letting it wait. The client retries it.
NODE_BUSY: Final = "raftify.sql_node_busy"

FENCED: Final = "the write was rejected, because another process has taken over this connection's lock"


class Rollback(enum.Enum):
    """Why a transaction no longer exists."""

    LEADER_CHANGED = enum.auto()
    #: It was waiting when the holder went silent, so its client must show that it is alive.
    ASK_AGAIN = enum.auto()
    #: A delayed copy of its `BEGIN` had opened it again, without its statements.
    REOPENED = enum.auto()
    COMMIT_NOT_LOGGED = enum.auto()
    LEADER_STOPPING = enum.auto()
    IDLE = enum.auto()
    SILENT = enum.auto()
    TERMINATED = enum.auto()
    REQUESTED = enum.auto()
    ENDED = enum.auto()
    UNCHANGED = enum.auto()
    STATEMENT_FAILED = enum.auto()
    QUOTA = enum.auto()
    NO_REPLY = enum.auto()
    #: A reason that only another release or engine gives.
    OTHER = enum.auto()


class _Sentence(NamedTuple):
    #: The part that identifies the reason in every release.
    prefix: str
    rest: str = ""


_BECAUSE: Final = "the transaction was rolled back, because"
_RUN_AGAIN: Final = "run it again from the start"
_LEADER_CHANGED: Final = _Sentence(f"{_BECAUSE} the leader changed;", f" {_RUN_AGAIN}")

#: How each reason travels. A message is parsed as the first reason that matches.
_SENTENCES: Final = {
    Rollback.LEADER_CHANGED: _LEADER_CHANGED,
    # Clients do the same for these three.
    Rollback.ASK_AGAIN: _LEADER_CHANGED,
    Rollback.REOPENED: _LEADER_CHANGED,
    Rollback.COMMIT_NOT_LOGGED: _Sentence(f"{_BECAUSE} its commit did not reach the log;", f" {_RUN_AGAIN}"),
    Rollback.LEADER_STOPPING: _Sentence("the write was rolled back, because it was interrupted"),
    Rollback.IDLE: _Sentence(
        f"{_BECAUSE} it was idle",
        " for longer than idle_timeout={idle_timeout:g} seconds while another writer waited; " + _RUN_AGAIN,
    ),
    Rollback.SILENT: _Sentence(
        f"{_BECAUSE} its client sent no heartbeat",
        f" in time while another writer waited; {_RUN_AGAIN}",
    ),
    Rollback.TERMINATED: _Sentence(
        f"{_BECAUSE} an operator ended it",
        " with raftify_cli sql --end-transaction; check that the application commits its transactions promptly",
    ),
    Rollback.REQUESTED: _Sentence(f"{_BECAUSE} its caller asked for it; {_RUN_AGAIN}"),
    Rollback.ENDED: _Sentence(f"{_BECAUSE} it has ended; {_RUN_AGAIN}"),
    Rollback.UNCHANGED: _Sentence(f"{_BECAUSE} it changed nothing; {_RUN_AGAIN}"),
    Rollback.STATEMENT_FAILED: _Sentence(f"{_BECAUSE} a statement failed; {_RUN_AGAIN}"),
    Rollback.QUOTA: _Sentence(f"{_BECAUSE} the database has reached its quota; {_RUN_AGAIN}"),
    Rollback.NO_REPLY: _Sentence(f"{_BECAUSE} the leader did not reply before the deadline; {_RUN_AGAIN}"),
    Rollback.OTHER: _Sentence(_BECAUSE),
}

#: The leader has lost the transaction, or is about to stop.
_LOST: Final = (Rollback.LEADER_CHANGED, Rollback.COMMIT_NOT_LOGGED, Rollback.LEADER_STOPPING)
#: The leader has given the write lock to another writer.
_PREEMPTED: Final = (Rollback.IDLE, Rollback.SILENT)


def rollback_message(reason: Rollback, **settings: float) -> str:
    """Returns the text for a reason. `Rollback.IDLE` needs the setting `idle_timeout`."""
    sentence = _SENTENCES[reason]
    return sentence.prefix + sentence.rest.format(**settings)


def rollback_reason(error: BaseException) -> Rollback | None:
    """Returns the reason in a refusal, or in the DB-API error that was made from one."""
    message = str(error)
    for reason, sentence in _SENTENCES.items():
        if message.startswith(sentence.prefix):
            return reason
    return None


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


def is_locked(error: BaseException) -> bool:
    return str(error).startswith("database is locked")


def is_fenced(error: BaseException) -> bool:
    return str(error) == FENCED


def _is_leaders_refusal(error: BaseException) -> bool:
    return isinstance(error, Refused) and error.code == "sqlite3.OperationalError" and error.committed is False


def was_lost(error: BaseException) -> bool:
    """Returns whether an error proves that a change of leader has rolled the transaction back."""
    return _is_leaders_refusal(error) and rollback_reason(error) in _LOST


def may_replay(error: BaseException) -> bool:
    """Returns whether an error proves a rollback that the client may undo, by replaying the transaction."""
    return _is_leaders_refusal(error) and rollback_reason(error) in (*_LOST, *_PREEMPTED)


def mark_retryable(error: RaftError) -> None:
    """Sets `retryable` if running the transaction again may succeed. A leader's rejection does not carry it."""
    was_locked = _is_leaders_refusal(error) and is_locked(error)
    has_timed_out = isinstance(error, RaftTimeout) and error.committed is False
    error.retryable |= may_replay(error) or was_locked or has_timed_out
