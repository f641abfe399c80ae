"""The rules by which an exception of `apply` counts as the outcome of the command, which is the
same on every node, or as a fault of the node on which it was raised.

An `OSError` with an `errno` comes from the operating system and means this node. One without is the
program's own (`raise PermissionError("not yours")`), and the outcome of the command like any other
exception. So is one that a value causes and no disk, such as a date that is too late for the
system. Either mistake would be costly. If a refusal counted as a fault, it would stop every node,
and again at each start. If a full disk counted as a refusal, each node would leave out other
commands, because disks of one size are full at about the same time. So an exception that no command
can cause counts as a fault of the node in whatever form it comes.
"""

from __future__ import annotations

import asyncio
import builtins
import errno
from typing import Any, Final

from .._errors import FormatTooNew, WrongDirectory

#: The class of exception groups. There are none before Python 3.11.
_GROUP: Final[Any] = getattr(builtins, "BaseExceptionGroup", ())

#: The errors of a disk or a system that is full, broken or gone. They count as a fault of the node
#: even where the store raised another exception because of them. Other numbers do not: a file that
#: is missing may be one that the command named, and `raise KeyError(name)` the answer to it.
_NO_COMMANDS: Final = frozenset(
    getattr(errno, name)
    for name in ("EDQUOT", "EIO", "EMFILE", "ENFILE", "ENODEV", "ENOMEM", "ENOSPC", "ENXIO", "EROFS", "ESTALE")
    if hasattr(errno, name)
)

#: The errors of the system that a value causes, on every node alike, and no disk:
#: `datetime.fromtimestamp(10**18, utc)` has the number EOVERFLOW.
_OF_A_VALUE: Final = frozenset(
    getattr(errno, name) for name in ("EDOM", "EILSEQ", "ENAMETOOLONG", "EOVERFLOW", "ERANGE") if hasattr(errno, name)
)

#: SQLite's result codes (PERM to CANTOPEN, PROTOCOL, NOLFS, NOTADB) for the same errors, and for a
#: file that another program has locked.
_SQLITE_CODES: Final = frozenset({3, 5, 6, 7, 8, 9, 10, 11, 13, 14, 15, 22, 26})
#: The texts of these errors. Before Python 3.11 SQLite's exceptions have no code.
_SQLITE_TEXTS: Final = (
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


def is_of_this_node(error: BaseException) -> bool:
    """Returns whether the exception is a fault of this node, and not the outcome of the command."""
    return _is_of_this_node(error, itself=True)


def _is_of_this_node(error: BaseException, itself: bool) -> bool:
    """Returns the same for one exception. `itself` is True for the exception that `apply` raised,
    and False for one that was its cause."""
    one: BaseException | None = error
    seen: set[int] = set()
    while one is not None and id(one) not in seen:
        if _no_command_does_that(one) or (itself and _says_the_system(one)):
            return True
        if isinstance(one, _GROUP) and any(_is_of_this_node(part, itself) for part in one.exceptions):
            return True
        seen.add(id(one))
        # `raise OSError("what went wrong") from error` says the same as its cause, so the cause
        # counts like the exception itself.
        itself = itself and isinstance(one, OSError) and one.__cause__ is not None
        one = _came_from(one)
    return False


def _says_the_system(error: BaseException) -> bool:
    # The `errno` has to be a number, because `PermissionError("not yours", "ann")` has the text
    # "not yours" there.
    return isinstance(error, (MemoryError, asyncio.CancelledError)) or (
        isinstance(error, OSError) and isinstance(error.errno, int) and error.errno not in _OF_A_VALUE
    )


def _no_command_does_that(error: BaseException) -> bool:
    if isinstance(error, asyncio.TimeoutError) and isinstance(_came_from(error), asyncio.CancelledError):
        return True  # a timer of asyncio ran out, and other nodes have other clocks
    if isinstance(error, (FormatTooNew, WrongDirectory)):
        return True  # a `Replicated` store met the log of a later release or of another program
    if isinstance(error, OSError):
        return isinstance(error.errno, int) and error.errno in _NO_COMMANDS
    code = getattr(error, "sqlite_errorcode", None)
    if isinstance(code, int):
        return code & 0xFF in _SQLITE_CODES
    return type(error).__module__ == "sqlite3" and str(error).startswith(_SQLITE_TEXTS)


def _came_from(error: BaseException) -> BaseException | None:
    """Returns the exception from which this one came, as a traceback shows it."""
    return error.__cause__ or (None if error.__suppress_context__ else error.__context__)


def has_memory() -> bool:
    """Returns whether memory is left for more than a command usually needs. A command that failed
    for want of memory was too large then, on every node alike: `"a" * length` with any length."""
    try:
        bytearray(1 << 26)
    except MemoryError:
        return False
    return True
