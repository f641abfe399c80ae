"""Checks the statements that control a transaction, such as `BEGIN` and `PRAGMA foreign_keys`.

A call is always one transaction, so these statements are not run. They are accepted only where skipping them has the
effect that their author expects.
"""

from __future__ import annotations

from typing import Any, Final

from ..._errors import Refused
from .format import HEADER
from .syntax import Kind, classify

NO_TRANSACTION: Final = "each call is one transaction; use begin() for a transaction that spans several calls"

_WORK: Final = (Kind.READ, Kind.WRITE, Kind.SCHEMA, Kind.RAW_SCHEMA)
_CHANGES: Final = (Kind.WRITE, Kind.SCHEMA)
_FOREIGN_KEYS: Final = (
    "PRAGMA foreign_keys applies to one whole transaction; put it at the start of the script that needs it, or use "
    "begin(foreign_keys=…)"
)


def _rejected(reason: str, position: int) -> Refused:
    return Refused(reason, code="sqlite3.NotSupportedError", data={"statement": position})


def check_command(statements: list[list[Any]]) -> bool:
    """Checks a call that is its own transaction, and returns whether it runs with foreign keys enforced."""
    enforced = wanted = True
    has_work = has_changes = False
    begin: int | None = None
    #: The first statement that has a purpose only if others follow.
    idle: tuple[int, str] | None = None
    for position, (sql, *_) in enumerate(statements):
        kind, _, enabled = classify(sql)
        if kind is Kind.FOREIGN_KEYS:
            wanted = enabled
            enforced = enforced if has_changes else enabled
            idle = idle if enabled else (position, _FOREIGN_KEYS)
        elif kind is Kind.BEGIN and begin is None:
            begin = position
        elif kind is Kind.COMMIT and begin is not None:
            begin, has_work = None, True
        elif kind in (Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK):
            raise _rejected(NO_TRANSACTION, position)
        elif kind in (Kind.SAVEPOINT, Kind.SETTING):
            idle = position, f"this statement would have no effect, because {NO_TRANSACTION}"
        elif kind in _WORK and sql != HEADER:
            if kind in _CHANGES and wanted != enforced:
                raise _rejected(_FOREIGN_KEYS, position)
            has_work, has_changes = True, has_changes or kind in _CHANGES
    if begin is not None:
        raise _rejected(f"BEGIN has no COMMIT: {NO_TRANSACTION}", begin)
    if idle is not None and not has_work:
        raise _rejected(idle[1], idle[0])
    return enforced


def check_in_transaction(statements: list[list[Any]], foreign_keys: bool) -> None:
    """Checks a call in an interactive transaction."""
    for position, (sql, *_) in enumerate(statements):
        kind, verb, enabled = classify(sql)
        if kind in (Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK):
            raise _rejected(f"{verb} is not allowed in a transaction; call commit() or rollback()", position)
        if kind is Kind.FOREIGN_KEYS and enabled != foreign_keys:
            raise _rejected(_FOREIGN_KEYS, position)


def frees_space(statements: list[list[Any]]) -> bool:
    """Returns whether a command is accepted above the quota."""
    return all(
        syntax.verb in ("DELETE", "DROP", "VACUUM") or syntax.kind not in (Kind.WRITE, Kind.SCHEMA, Kind.RAW_SCHEMA)
        for syntax in (classify(sql) for sql, *_ in statements)
    )
