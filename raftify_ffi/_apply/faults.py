"""Classifies an exception from `apply` as either the command's outcome, identical on every node, or a local fault.

An `OSError` with an `errno` comes from the operating system, and is a local fault. One without an `errno` was raised by
the application (`raise PermissionError("not yours")`), and is an outcome like any other exception. So is one caused by
a value rather than a disk, such as a date too large for the system.

Misclassification is costly either way. A rejected command treated as a fault would stop every node, and again on every
restart. A full disk treated as a rejection would make each node skip different commands, because disks of the same size
fill up at about the same time. An exception that no command can cause is therefore a local fault, however it is
wrapped. So is one that the host process causes (`host_faults.py`).
"""

from __future__ import annotations

import asyncio
import builtins
import errno
from typing import Any, Final

from .._errors import FormatTooNew, WrongDirectory
from .host_faults import host_fault_remedy, is_handled_outside_store, may_be_host_fault

#: The base class of exception groups, which do not exist before Python 3.11.
_EXCEPTION_GROUP: Final[Any] = getattr(builtins, "BaseExceptionGroup", ())

#: Errors from a full, broken or missing disk or system resource. These are local faults even when they only caused
#: another exception in the store. Other errnos are not: a missing file may be one that the command named, and `raise
#: KeyError(name)` the intended reply.
_RESOURCE_ERRNOS: Final = frozenset(
    getattr(errno, name)
    for name in ("EDQUOT", "EIO", "EMFILE", "ENFILE", "ENODEV", "ENOMEM", "ENOSPC", "ENXIO", "EROFS", "ESTALE")
    if hasattr(errno, name)
)

#: System errors caused by a value rather than a disk, and so identical on every node. For example,
#: `datetime.fromtimestamp(10**18, utc)` fails with EOVERFLOW.
_VALUE_ERRNOS: Final = frozenset(
    getattr(errno, name) for name in ("EDOM", "EILSEQ", "ENAMETOOLONG", "EOVERFLOW", "ERANGE") if hasattr(errno, name)
)

#: SQLite's result codes (PERM to CANTOPEN, PROTOCOL, NOLFS, NOTADB) for disk and system faults, and for a file locked
#: by another process.
_SQLITE_FAULT_CODES: Final = frozenset({3, 5, 6, 7, 8, 9, 10, 11, 13, 14, 15, 22, 26})
#: The messages of those errors. Before Python 3.11, SQLite exceptions carry no code.
_SQLITE_FAULT_MESSAGES: Final = (
    "access permission denied",
    "attempt to write a readonly database",
    "database disk image is malformed",
    "database is locked",
    "database or disk is full",
    "database schema is locked",
    "database table is locked",
    "disk I/O error",
    "file is not a database",
    "interrupted",
    "large file support is disabled",
    "locking protocol",
    "unable to open database file",
)
#: Raised by a store that finds the data of a newer release or of another application. A traceback adds nothing to them.
WRONG_DATA: Final = (FormatTooNew, WrongDirectory)


class LocalFault(Exception):
    """Raised by the library's own stores for a failure that is never the outcome of a command."""


def is_node_fault(error: BaseException) -> bool:
    """Returns whether the exception is a local fault rather than the command's outcome."""
    return _is_of_this_node(error, itself=True)


def is_doubtful_outcome(error: BaseException) -> bool:
    """Returns whether either the command or the host process may have caused this rejection."""
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        one = pending.pop()
        if one is None or id(one) in seen:
            continue
        if may_be_host_fault(one) and (one is error or not is_handled_outside_store(one)):
            return True

        seen.add(id(one))
        pending.append(one.__cause__ or one.__context__)
        if isinstance(one, _EXCEPTION_GROUP):
            pending += one.exceptions
    return False


def _is_of_this_node(error: BaseException, itself: bool) -> bool:
    """Classifies one exception. `itself` is True for the exception that `apply` raised, and False for its causes."""
    if host_fault_remedy(error) is not None:
        return True
    one: BaseException | None = error
    seen: set[int] = set()
    while one is not None and id(one) not in seen:
        if _no_command_does_that(one) or (itself and _says_the_system(one)):
            return True
        if isinstance(one, _EXCEPTION_GROUP) and any(_is_of_this_node(part, itself) for part in one.exceptions):
            return True
        seen.add(id(one))
        # `raise OSError("what went wrong") from error` merely restates its cause, so treat the cause as if it had been
        # raised directly.
        itself = itself and isinstance(one, OSError) and one.__cause__ is not None
        one = _came_from(one)
    return False


def _says_the_system(error: BaseException) -> bool:
    # Check that `errno` is an int: `PermissionError("not yours", "ann")` stores "not yours" in it.
    return isinstance(error, (MemoryError, asyncio.CancelledError)) or (
        isinstance(error, OSError) and isinstance(error.errno, int) and error.errno not in _VALUE_ERRNOS
    )


def _no_command_does_that(error: BaseException) -> bool:
    if isinstance(error, asyncio.TimeoutError) and isinstance(_came_from(error), asyncio.CancelledError):
        return True  # an asyncio timeout, which depends on this node's clock
    if isinstance(error, (LocalFault, *WRONG_DATA)):
        return True
    if isinstance(error, OSError):
        return isinstance(error.errno, int) and error.errno in _RESOURCE_ERRNOS
    code = getattr(error, "sqlite_errorcode", None)
    if isinstance(code, int):
        return code & 0xFF in _SQLITE_FAULT_CODES
    return type(error).__module__ == "sqlite3" and str(error).startswith(_SQLITE_FAULT_MESSAGES)


def _came_from(error: BaseException) -> BaseException | None:
    """Returns the exception's cause or context, as a traceback would show it."""
    return error.__cause__ or (None if error.__suppress_context__ else error.__context__)


def has_memory() -> bool:
    """Returns whether more memory is available than a typical command needs.

    If so, a command that ran out of memory was itself too large, and fails on every node: for example, `"a" * length`
    with an unbounded length.
    """
    try:
        bytearray(1 << 26)
    except MemoryError:
        return False
    return True
