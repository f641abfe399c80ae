"""The MessagePack encoding of commands, queries and answers. Commands are stored in logs, so these formats
must stay readable forever.

    command   [[sql, parameters, parameters, …], …]   statements of one transaction, each with one row of
                                                      parameters for each time that it runs
    answer    [[columns, rows, rowcount], …]          one for each statement
    query     [sql, parameters, seconds]
    answer    [columns, rows]

Parameters are an array, or a map if they are named. A command that batches several callers consists of `SHARED`
followed by all their statements.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from typing import Any, Final

import msgspec
from msgspec import msgpack

from ..._errors import InvalidArgument, Refused

#: The types that SQLite supports.
Value = None | int | float | str | bytes
Parameters = Sequence[Value] | Mapping[str, Value]

_TYPES: Final = frozenset((type(None), int, float, str, bytes))
_LEAST: Final = -(1 << 63)
_MOST: Final = (1 << 63) - 1

#: `NOTICING` as older clients send it. It also matches indexes, such as one `ON price_changes (item)`.
OLD_NOTICING: Final = (
    "sql LIKE '%deferred%' OR sql LIKE '%last_insert_rowid%'"
    " OR sql LIKE CASE type WHEN 'table' THEN '%(%changes%(%' ELSE '%changes%(%' END"
)
#: Matches the rows of `sqlite_master` that let one command observe another in the same transaction. Either a constraint
#: is deferred to the end of the transaction, or a trigger, view or default reads what the connection did before. An
#: index can do neither.
NOTICING: Final = f"type != 'index' AND ({OLD_NOTICING})"
#: The first statement of a command that batches several callers. It fails if such a row exists, because commands may
#: not call `sqlite_source_id()`.
SHARED: Final = f"SELECT sqlite_source_id(name) AS alone FROM sqlite_master WHERE {NOTICING}"
#: `SHARED` as older clients send it. Never send this text: older nodes answer it from a cache that can be stale,
#: while they execute any other.
OLD_SHARED: Final = f"SELECT sqlite_source_id(name) AS alone FROM sqlite_master WHERE {OLD_NOTICING}"

#: The number of rows between checks of the clock.
_ROWS: Final = 256

_COMMAND: Final = msgpack.Decoder(list[list[Any]])
_QUERY: Final = msgpack.Decoder(tuple[str, list[Any] | dict[str, Any], float | None])


class Rows(list[tuple[Any, ...]]):
    """The rows that a statement returned: a list of tuples.

    `columns` has the names of the columns. `rowcount` is the number of rows that the statement inserted,
    updated or deleted.
    """

    __slots__ = ("columns", "rowcount")

    def __init__(self, rows: Iterable[tuple[Any, ...]] = (), columns: Sequence[str] = (), rowcount: int = 0) -> None:
        if rows:
            super().__init__(rows)
        self.columns = tuple(columns)
        self.rowcount = rowcount

    def dicts(self) -> list[dict[str, Any]]:
        """Returns the rows as dicts, keyed by column name. If several columns share a name, the first keeps it and
        the others are numbered, as in an SQLite subquery: `id`, `id:1`, `id:2`."""
        keys: list[str] = []
        for name in self.columns:
            key, number = name, 0
            while key in keys or (number and key in self.columns):
                number += 1
                key = f"{name}:{number}"
            keys.append(key)
        return [dict(zip(keys, row)) for row in self]

    def __reduce__(self) -> tuple[Any, ...]:
        return Rows, (list(self), self.columns, self.rowcount)


# ---- written by callers ----------------------------------------------------------------------------------------------


def _value(value: Any, name: object) -> Value:
    if type(value) in _TYPES:
        if type(value) is int and not _LEAST <= value <= _MOST:
            raise InvalidArgument(f"parameter {name}: {value} has more than the 64 bits of a whole number in SQLite")
        return value  # type: ignore[no-any-return]
    # A subclass is stored by its value, as in `sqlite3`. `str(value)` and the like would call its overrides.
    if isinstance(value, int):
        return _value(int.__int__(value), name)
    if isinstance(value, float):
        return float.__float__(value)
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return memoryview(value).tobytes()
    raise InvalidArgument(
        f"parameter {name} is a {type(value).__name__}; SQLite has None, int, float, str and bytes, so give one of these: str(…) of a date, "
        "a Decimal or a UUID, and json.dumps(…) of a list or a dict"
    )


def _parameters(given: Any) -> Sequence[Value] | dict[str, Value]:
    if type(given) in (list, tuple):
        kinds = set(map(type, given))
        if kinds <= _TYPES and (
            int not in kinds or all(type(one) is not int or _LEAST <= one <= _MOST for one in given)
        ):
            return given  # type: ignore[no-any-return]
    if isinstance(given, Mapping):
        return {_key(name): _value(value, name) for name, value in given.items()}
    if isinstance(given, (str, bytes, bytearray)) or not isinstance(given, Iterable):
        raise InvalidArgument(f"parameters are a list or a dict, and not {given!r}: execute(sql, [{given!r}])")
    return [_value(value, number) for number, value in enumerate(given, start=1)]


def _key(name: object) -> str:
    return str.__str__(name) if isinstance(name, str) else str(name)


def _sql(text: Any) -> str:
    if not isinstance(text, str):
        raise InvalidArgument(f"SQL is text, and not {text!r}")
    return str.__str__(text)


def _encoded(value: object) -> bytes:
    try:
        return msgpack.encode(value)
    except UnicodeEncodeError as error:
        raise InvalidArgument(f"a text cannot be written as UTF-8: {error}") from None


def write_statement(sql: Any, parameters: Any) -> bytes:
    """Encodes a command with one statement that runs once."""
    return _encoded([[_sql(sql), _parameters(parameters)]])


def write_command(statements: Iterable[tuple[Any, Iterable[Any]]]) -> bytes:
    """Encodes a command from statements, each with the parameter rows to run it with."""
    return _encoded([[_sql(sql), *map(_parameters, rows)] for sql, rows in statements])


#: `SHARED`, encoded with its single, empty parameter row.
_SHARED_BYTES: Final = msgpack.encode([SHARED, []])


def joined(commands: Sequence[tuple[bytes, int]]) -> bytes:
    """Merges encoded commands, each given with its number of statements, into one."""
    count = 1 + sum(count for _, count in commands)
    # A MessagePack array is a length header followed by its items, with no terminator.
    statements = [command[1 if count < 1 << 4 else 3 if count < 1 << 16 else 5 :] for command, count in commands]
    return b"".join((b"\xdd", count.to_bytes(4, "big"), _SHARED_BYTES, *statements))


def write_query(sql: Any, parameters: Any, seconds: float | None) -> bytes:
    return _encoded((_sql(sql), _parameters(parameters), seconds))


def read_answers(answer: bytes) -> list[Rows]:
    return [Rows(rows and map(tuple, rows), columns, count) for columns, rows, count in msgpack.decode(answer)]


def read_rows(answer: bytes) -> Rows:
    columns, rows = msgpack.decode(answer)
    return Rows(map(tuple, rows), columns)


# ---- read by nodes ---------------------------------------------------------------------------------------------------


def read_command(command: bytes) -> list[list[Any]]:
    """Decodes the statements of a command. Raises `Refused` for malformed input, since any client can propose arbitrary
    bytes."""
    try:
        statements = _COMMAND.decode(command)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise _no_command(error) from None
    if len(statements) > 1 and _are_usual(statements):
        return statements
    for statement in statements:
        if not statement or type(statement[0]) is not str:
            raise _no_command("a statement begins with its SQL")
        for row in statement[1:]:
            check_parameters(row)
    return statements


def _are_usual(statements: list[list[Any]]) -> bool:
    """Returns whether every statement is SQL with one list of supported parameters. This is four times faster than
    checking them one by one."""
    try:
        texts, rows = zip(*statements, strict=True)
    except ValueError:
        return False
    return (
        {str}.issuperset(map(type, texts))
        and {list}.issuperset(map(type, rows))
        and _TYPES.issuperset(map(type, chain.from_iterable(rows)))
    )


def _no_command(reason: object) -> Refused:
    return Refused(
        f"that is no command for an SqliteStore ({reason}); use SqliteStore.on(…).execute(…), or raftify_cli sql",
        code="sqlite3.ProgrammingError",
    )


def check_parameters(row: Any) -> None:
    """Raises `Refused` for values that SQLite does not support. `sqlite3` would pass them to this process's adapters,
    which other nodes may not have."""
    kind = type(row)
    values = row if kind is list else row.values() if kind is dict else (row, ...)
    if not _TYPES.issuperset(map(type, values)):
        raise Refused(
            "parameters are numbers, text, bytes and nothing, in a list or a map", code="sqlite3.ProgrammingError"
        )


def read_query(query: bytes) -> tuple[str, list[Any] | dict[str, Any], float | None]:
    try:
        found = _QUERY.decode(query)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise Refused(
            f"that is no query for an SqliteStore ({error}); use SqliteStore.on(…).query(…), or raftify_cli sql",
            code="sqlite3.ProgrammingError",
        ) from None
    check_parameters(found[1])
    return found


# ---- written by nodes ------------------------------------------------------------------------------------------------


class EncodedRows:
    """The encoded rows of a result, limited to `limit` bytes."""

    def __init__(self, limit: int) -> None:
        self.rows: list[msgspec.Raw] = []
        self._limit = self._left = limit

    def take(self, cursor: sqlite3.Cursor, look: Callable[[], None] = lambda: None) -> None:
        """Fetches all rows of a statement. `look` is called periodically while rows may remain, and may raise."""
        try:
            while found := cursor.fetchmany(_ROWS):
                for row in found:
                    encoded = msgpack.encode(row)
                    self._left -= len(encoded)
                    if self._left < 0:
                        raise Refused(
                            f"the answer has more than {self._limit >> 20} MB; ask for less at a time, with LIMIT",
                            code="sqlite3.DataError",
                        )
                    self.rows.append(msgspec.Raw(encoded))
                if len(found) < _ROWS:
                    break
                look()
        finally:
            cursor.close()  # an unfinished statement would lock its tables


def refusal_of(error: Exception) -> Refused:
    """Converts an `sqlite3` exception to a `Refused`, whose code is the name of the exception."""
    kind = type(error).__name__
    if not isinstance(error, sqlite3.Error) or kind in ("InterfaceError", "Warning"):
        kind = "ProgrammingError"  # releases of Python differ in these
    return Refused(str(error) or type(error).__name__, code=f"sqlite3.{kind}")
