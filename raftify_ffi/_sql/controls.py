"""Checks the statements that control a transaction, such as `BEGIN` and `PRAGMA foreign_keys`.

A call is always one transaction, so these statements are not run. They are accepted only where skipping them has the
effect that their author expects.
"""

import contextlib
from collections.abc import Iterator
from typing import Any, Final

from .._errors import Refused
from .errors import sql_error
from .flags import SINGLE_CALLER_FLAG
from .syntax import CONTROL_VERBS, Kind, Syntax, classify, parse_control

NO_TRANSACTION: Final = "each call is one transaction; use begin() for a transaction that spans several calls"

_KINDS_THAT_RUN: Final = (Kind.READ, Kind.WRITE, Kind.SCHEMA, Kind.RAW_SCHEMA)
_KINDS_THAT_WRITE: Final = (Kind.WRITE, Kind.SCHEMA)
_FOREIGN_KEYS_ADVICE: Final = (
    "PRAGMA foreign_keys applies to one whole transaction; put it at the start of the script that needs it, or use "
    "begin(foreign_keys=…)"
)


def _rejected(reason: str, position: int) -> Refused:
    return Refused(reason, code="sqlite3.NotSupportedError", data={"statement": position})


class Savepoints:
    """The savepoints of a transaction."""

    def __init__(self) -> None:
        #: Their names, starting with the outermost.
        self.names: list[str] = []

    def position(self, name: str) -> int:
        """Returns the position of the innermost savepoint with this name. Only ASCII letters ignore case."""
        key = name.encode().lower()
        for position in reversed(range(len(self.names))):
            if self.names[position].encode().lower() == key:
                return position
        raise sql_error(f"no such savepoint: {name}")

    def apply(self, verb: str, name: str) -> None:
        """Records a `SAVEPOINT`, `RELEASE` or `ROLLBACK TO`."""
        if verb == "SAVEPOINT":
            self.names.append(name)
        else:
            del self.names[self.position(name) + (verb == "ROLLBACK") :]


@contextlib.contextmanager
def _naming_statement(position: int) -> Iterator[None]:
    """Adds the position of the statement to a refusal."""
    try:
        yield
    except Refused as error:
        error.data = {"statement": position}
        raise


def _classified(sql: str, position: int) -> Syntax:
    """Classifies a statement. Raises SQLite's syntax error if it is an invalid `BEGIN`, `COMMIT` or `ROLLBACK`."""
    syntax = classify(sql)
    if syntax.kind is Kind.SCHEMA and syntax.verb in CONTROL_VERBS:
        with _naming_statement(position):
            parse_control(sql)
    return syntax


def check_command(statements: list[list[Any]]) -> bool:
    """Checks a call that is its own transaction, and returns whether it runs with foreign keys enforced."""
    enforced = wanted = True
    has_work = has_changes = False
    begin: int | None = None
    #: The first statement that has a purpose only if others follow.
    idle: tuple[int, str] | None = None
    #: The savepoints since the latest `COMMIT`. SQLite still has the earlier ones, and could undo the commit with them.
    savepoints: Savepoints | None = None
    for position, (sql, *_) in enumerate(statements):
        kind, verb, enabled = _classified(sql, position)
        if kind is Kind.SAVEPOINT and savepoints is not None:
            with _naming_statement(position):
                savepoints.apply(verb, parse_control(sql).savepoint)
        if kind is Kind.FOREIGN_KEYS:
            wanted = enabled
            enforced = enforced if has_changes else enabled
            idle = idle if enabled else (position, _FOREIGN_KEYS_ADVICE)
        elif kind is Kind.BEGIN and begin is None:
            begin = position
        elif kind is Kind.COMMIT and begin is not None:
            begin, has_work, savepoints = None, True, Savepoints()
        elif kind in (Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK):
            raise _rejected(NO_TRANSACTION, position)
        elif kind in (Kind.SAVEPOINT, Kind.SETTING):
            idle = position, f"this statement would have no effect, because {NO_TRANSACTION}"
        elif kind in _KINDS_THAT_RUN and sql != SINGLE_CALLER_FLAG:
            if kind in _KINDS_THAT_WRITE and wanted != enforced:
                raise _rejected(_FOREIGN_KEYS_ADVICE, position)
            has_work, has_changes = True, has_changes or kind in _KINDS_THAT_WRITE
    if begin is not None:
        raise _rejected(f"BEGIN has no COMMIT: {NO_TRANSACTION}", begin)
    if idle is not None and not has_work:
        raise _rejected(idle[1], idle[0])
    return enforced


def check_in_transaction(statements: list[list[Any]], foreign_keys: bool) -> None:
    """Checks a call in an interactive transaction."""
    for position, (sql, *_) in enumerate(statements):
        kind, verb, enabled = _classified(sql, position)
        if kind in (Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK):
            raise _rejected(f"{verb} is not allowed in a transaction; call commit() or rollback()", position)
        if kind is Kind.FOREIGN_KEYS and enabled != foreign_keys:
            raise _rejected(_FOREIGN_KEYS_ADVICE, position)


def frees_space(statements: list[list[Any]]) -> bool:
    """Returns whether a command is accepted above the quota."""
    for sql, *_ in statements:
        kind, verb, _enabled = classify(sql)
        if kind in (Kind.WRITE, Kind.SCHEMA, Kind.RAW_SCHEMA) and verb not in ("DELETE", "DROP", "VACUUM"):
            return False
    return True
