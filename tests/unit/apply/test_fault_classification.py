"""An exception of `apply` is the command's outcome on every node. If it tells of a fault of the
node it ran on, that node stops instead."""

import asyncio
import errno
import sqlite3
import time
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Refused
from raftify_ffi._apply.faults import DOUBTFUL, FAULT, OUTCOME, classify, is_node_fault

FULL = OSError(errno.ENOSPC, "No space left on device")
MISSING = FileNotFoundError(errno.ENOENT, "No such file or directory", "ann.txt")
LOCKED = sqlite3.OperationalError("database is locked")


def because_of(cause: BaseException, error: BaseException) -> BaseException:
    """`raise error from cause`."""
    error.__cause__ = cause
    return error


def while_handling(context: BaseException, error: BaseException) -> BaseException:
    """`raise error` within `except`."""
    error.__context__ = context
    return error


def raised(call: Callable[[], object]) -> BaseException:
    with pytest.raises(OSError, match="too large") as caught:
        call()
    return caught.value


def grouped(*errors: Exception) -> BaseException:
    return ExceptionGroup("unhandled errors in a TaskGroup", errors)


@pytest.mark.parametrize(
    ("error", "of_this_node"),
    [
        (lambda: ValueError("not enough money"), False),
        (lambda: RecursionError("maximum recursion depth exceeded"), False),
        (lambda: MemoryError(), True),
        # Errors of the system have a number, and those of a program have none.
        (lambda: FULL, True),
        (lambda: MISSING, True),
        (lambda: PermissionError("not yours"), False),
        (lambda: PermissionError("not yours", "ann"), False),
        (lambda: TimeoutError("the offer has ended"), False),
        (lambda: TimeoutError(), False),
        (lambda: because_of(asyncio.CancelledError(), TimeoutError()), True),
        # A number that the system does not take is the command's fault, with a number of the system.
        (lambda: raised(lambda: time.gmtime(10**18)), False),
        (lambda: raised(lambda: datetime.fromtimestamp(10**18, UTC)), False),
        # No command causes a full disk, whatever exception is made of it. A missing file may be the
        # command's fault.
        (lambda: because_of(FULL, RuntimeError("cannot write")), True),
        (lambda: while_handling(FULL, RuntimeError("cannot write")), True),
        (lambda: because_of(because_of(FULL, KeyError("a")), RuntimeError("cannot write")), True),
        (lambda: because_of(MISSING, KeyError("ann")), False),
        (lambda: because_of(MemoryError(), ValueError("too long")), False),
        (lambda: because_of(MISSING, OSError("ann.txt: cannot be read")), True),
        (lambda: because_of(KeyError("ann"), PermissionError("not yours")), False),
        (lambda: grouped(ValueError("one"), PermissionError("other")), False),
        (lambda: grouped(ValueError("one"), FULL), True),
        # SQLite reports the same in its own words.
        (lambda: LOCKED, True),
        (lambda: sqlite3.OperationalError("database or disk is full"), True),
        (lambda: sqlite3.OperationalError("no such table: accounts"), False),
        (lambda: sqlite3.IntegrityError("UNIQUE constraint failed: accounts.name"), False),
        (lambda: because_of(LOCKED, RuntimeError("(sqlite3.OperationalError) database is locked")), True),
        (lambda: because_of(LOCKED, OSError("a.sqlite: database is locked")), True),
        (lambda: because_of(sqlite3.IntegrityError("UNIQUE …"), OSError("a.sqlite: UNIQUE …")), False),
    ],
)
def test_whose_fault_it_is(error: Any, of_this_node: bool) -> None:
    assert is_node_fault(error()) is of_this_node


def test_an_error_that_came_from_itself_is_looked_at_once() -> None:
    first, second = ValueError("first"), ValueError("second")
    first.__cause__, second.__cause__ = second, first
    assert not is_node_fault(first)


def raised_by(function: Callable[[], object]) -> BaseException:
    try:
        function()
    except Exception as error:
        return error
    raise AssertionError("it did not raise")


def closed_connection() -> BaseException:
    db = sqlite3.connect(":memory:")
    db.close()
    return raised_by(db.commit)


def closed_loop() -> BaseException:
    loop = asyncio.new_event_loop()
    loop.close()
    return raised_by(lambda: loop.call_soon(int))


def hiding(context: BaseException, error: BaseException) -> BaseException:
    """`raise error from None`."""
    error.__context__, error.__suppress_context__ = context, True
    return error


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (closed_connection, DOUBTFUL),
        (lambda: because_of(closed_connection(), LookupError()), DOUBTFUL),
        (lambda: hiding(closed_connection(), Refused()), DOUBTFUL),
        (lambda: sqlite3.ProgrammingError("Cannot operate on a closed database."), OUTCOME),
        (lambda: because_of(FULL, closed_connection()), FAULT),
        (lambda: because_of(closed_connection(), OSError(errno.EIO, "closed")), FAULT),
        (lambda: hiding(FULL, closed_connection()), DOUBTFUL),
        (lambda: hiding(closed_loop(), LookupError()), FAULT),
        (lambda: hiding(closed_loop(), Refused()), DOUBTFUL),
    ],
)
def test_an_error_that_a_command_or_the_process_can_cause_is_doubtful(error: Any, kind: Any) -> None:
    assert classify(error()).kind is kind


def test_the_most_serious_member_of_a_visible_group_counts() -> None:
    def group(*members: BaseException) -> BaseException:
        return ExceptionGroup("several", [ValueError(), *members])

    assert classify(group(closed_connection())).kind is DOUBTFUL
    assert "event loop" in str(classify(group(closed_loop(), closed_connection())).remedy)
    assert classify(hiding(group(closed_loop(), FULL), LookupError())).kind is DOUBTFUL


async def test_a_timer_that_runs_out_is_this_nodes() -> None:
    with pytest.raises(asyncio.TimeoutError) as caught:
        await asyncio.wait_for(asyncio.sleep(60), 0.01)
    assert is_node_fault(caught.value)


def test_what_sqlite_itself_raises_is_told_apart(tmp_path: Path) -> None:
    path = tmp_path / "a.sqlite"
    with closing(sqlite3.connect(path, timeout=0)) as db, closing(sqlite3.connect(path, isolation_level=None)) as other:
        db.execute("CREATE TABLE data (key TEXT PRIMARY KEY)")

        def failure(statement: str) -> BaseException:
            with pytest.raises(sqlite3.Error) as caught:
                db.execute(statement)
            return caught.value

        assert not is_node_fault(failure("INSERT INTO nowhere VALUES (1)"))
        other.execute("BEGIN EXCLUSIVE")
        assert is_node_fault(failure("INSERT INTO data VALUES (1)"))
        other.execute("COMMIT")
        db.execute("INSERT INTO data VALUES (1)")
        assert not is_node_fault(failure("INSERT INTO data VALUES (1)"))
        db.commit()
        db.execute("PRAGMA query_only = ON")
        assert is_node_fault(failure("INSERT INTO data VALUES (2)"))
