"""Classifies an exception from `apply` as the command's outcome, identical on every node, as doubtful, or as a local fault.

An `OSError` with an `errno` comes from the operating system, and is a local fault. One without an `errno` was raised by
the application (`raise PermissionError("not yours")`), and is an outcome like any other exception. So is one caused by
a value rather than a disk, such as a date too large for the system.

Misclassification is costly either way. A rejected command treated as a fault would stop every node, and again on every
restart. A full disk treated as a rejection would make each node skip different commands, because disks of the same size
fill up at about the same time. An exception that no command can cause is therefore a local fault, however it is
wrapped. So is one that the host process causes (`host_faults.py`). If either a command or the process may have caused
it, the exception is doubtful.
"""

import asyncio
import enum
import errno
from typing import Final, NamedTuple

from .._errors import FormatTooNew, Refused, WrongDirectory
from .host_faults import host_cause, is_handled_outside_store

#: Errors from a full, broken or missing disk or system resource. These are local faults even when they only caused
#: another exception in the store. Other errnos are not: a missing file may be one that the command named, and `raise
#: KeyError(name)` the intended reply.
_RESOURCE_ERRNOS: Final = frozenset(
    getattr(errno, name)
    for name in ("EDQUOT", "EIO", "EMFILE", "ENFILE", "ENODEV", "ENOMEM", "ENOSPC", "ENXIO", "EROFS", "ESTALE")
)

#: System errors caused by a value rather than a disk, and so identical on every node. For example,
#: `datetime.fromtimestamp(10**18, utc)` fails with EOVERFLOW.
_VALUE_ERRNOS: Final = frozenset({errno.EDOM, errno.EILSEQ, errno.ENAMETOOLONG, errno.EOVERFLOW, errno.ERANGE})

#: SQLite's result codes (PERM to CANTOPEN, PROTOCOL, NOLFS, NOTADB) for disk and system faults, and for a file locked
#: by another process.
_SQLITE_FAULT_CODES: Final = frozenset({3, 5, 6, 7, 8, 9, 10, 11, 13, 14, 15, 22, 26})
#: The messages of those errors. An exception that Python code creates carries no code.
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


class Doubt(Exception):
    """The library's own stores give this as the cause of a rejection that another node may not share."""


class Kind(enum.Enum):
    #: Every node rejects the command.
    OUTCOME = enum.auto()
    #: The command or the host process may have caused it, so the other voters' outcomes decide.
    DOUBTFUL = enum.auto()
    #: The node must stop, and apply the command again at its next start.
    FAULT = enum.auto()


OUTCOME: Final = Kind.OUTCOME
DOUBTFUL: Final = Kind.DOUBTFUL
FAULT: Final = Kind.FAULT


class Classification(NamedTuple):
    kind: Kind
    #: What the user must change, if the host process has caused a fault.
    remedy: str | None = None


class _Position(enum.Enum):
    """How an exception relates to the one that the store raised."""

    #: It is that exception, or `raise OSError("what went wrong") from error` merely restates it.
    RAISED = enum.auto()
    #: A traceback shows it as a cause.
    CAUSE = enum.auto()
    #: It is behind `raise … from None`.
    HIDDEN = enum.auto()
    #: It is behind `raise Refused(…) from None`.
    REFUSED = enum.auto()
    #: It belongs to an exception group that is hidden or refused.
    IN_HIDDEN_GROUP = enum.auto()


_VISIBLE: Final = (_Position.RAISED, _Position.CAUSE)
_PLAIN_OUTCOME: Final = Classification(OUTCOME)


def classify(error: BaseException) -> Classification:
    """Decides what an exception from a store means, from itself, its causes and the members of its groups."""
    result = _PLAIN_OUTCOME
    pending = [(error, _Position.RAISED)]
    seen: set[tuple[int, int]] = set()
    while pending:
        one, position = pending.pop()
        if (key := (id(one), id(position))) in seen:
            continue
        seen.add(key)

        host = host_cause(one, is_refused=position is _Position.REFUSED)
        if host is not None and (one is error or not is_handled_outside_store(one)):
            if host.remedy is not None and position is not _Position.IN_HIDDEN_GROUP:
                return Classification(FAULT, host.remedy)
            if result.kind is OUTCOME:
                result = Classification(DOUBTFUL)

        if isinstance(one, Doubt) and result.kind is OUTCOME:
            result = Classification(DOUBTFUL)

        is_system_error = position is _Position.RAISED and _says_the_system(one)
        if is_system_error or (position in _VISIBLE and _no_command_does_that(one)):
            result = Classification(FAULT)  # a cause may still have a remedy

        if isinstance(one, BaseExceptionGroup):
            inner = position if position in _VISIBLE else _Position.IN_HIDDEN_GROUP
            pending += [(member, inner) for member in one.exceptions]
        if (cause := one.__cause__ or one.__context__) is not None:
            pending.append((cause, _position_of_cause(one, position)))
    return result


def is_node_fault(error: BaseException) -> bool:
    return classify(error).kind is FAULT


def _position_of_cause(error: BaseException, position: _Position) -> _Position:
    if position in (_Position.REFUSED, _Position.IN_HIDDEN_GROUP):
        return position

    is_suppressed = error.__suppress_context__ and error.__cause__ is None
    if is_suppressed and isinstance(error, Refused):
        return _Position.REFUSED
    if is_suppressed or position is _Position.HIDDEN:
        return _Position.HIDDEN

    is_restated = position is _Position.RAISED and isinstance(error, OSError) and error.__cause__ is not None
    return _Position.RAISED if is_restated else _Position.CAUSE


def _says_the_system(error: BaseException) -> bool:
    # Check that `errno` is an int: `PermissionError("not yours", "ann")` stores "not yours" in it.
    return isinstance(error, (MemoryError, asyncio.CancelledError)) or (
        isinstance(error, OSError) and isinstance(error.errno, int) and error.errno not in _VALUE_ERRNOS
    )


def _no_command_does_that(error: BaseException) -> bool:
    if isinstance(error, TimeoutError) and isinstance(_came_from(error), asyncio.CancelledError):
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
