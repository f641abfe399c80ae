"""Encodes and decodes the SQL and the parameters of commands and queries, in the form that `format.py` describes."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Any, Final

import msgspec
from msgspec import msgpack

from .._errors import InvalidArgument, Refused
from .flags import BATCH_FLAG, SINGLE_CALLER_FLAG
from .format import COMMAND, MAX_ROW_ID, MIN_INTEGER, VALUE_TYPES, Parameters, RequestHeader, SessionQuery, Value

_SESSION_QUERY_PREFIX: Final = b"\xc1Q"
_SESSION_QUERY: Final = msgpack.Decoder(SessionQuery)
_PARAMETERS: Final[msgpack.Decoder[list[Any] | dict[str, Any]]] = msgpack.Decoder(list[Any] | dict[str, Any])
_QUERY: Final = msgpack.Decoder(tuple[str, msgspec.Raw, float | None])


class _Text(msgspec.Struct, array_like=True, gc=False):
    """A statement whose parameters are skipped."""

    sql: str


_TEXTS: Final = msgpack.Decoder(list[_Text])


def _value(value: Any, name: object) -> Value:
    if type(value) in VALUE_TYPES:
        if type(value) is int and not MIN_INTEGER <= value <= MAX_ROW_ID:
            raise InvalidArgument(f"parameter {name}: {value} does not fit in a 64-bit SQLite integer")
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
        f"parameter {name} has type {type(value).__name__}; it must be None, int, float, str or bytes. Use str(…) "
        "for a date, a Decimal or a UUID, and json.dumps(…) for a list or a dict"
    )


def _parameters(given: Any) -> Sequence[Value] | dict[str, Value]:
    if type(given) in (list, tuple):
        for one in given:
            if type(one) not in VALUE_TYPES or (type(one) is int and not MIN_INTEGER <= one <= MAX_ROW_ID):
                break
        else:
            return given  # type: ignore[no-any-return]
    if isinstance(given, Mapping):
        return {_key(name): _value(value, name) for name, value in given.items()}
    if isinstance(given, (str, bytes, bytearray)) or not isinstance(given, Iterable):
        raise InvalidArgument(f"parameters must be a list or a dict, not {given!r}; use execute(sql, [{given!r}])")
    return [_value(value, number) for number, value in enumerate(given, start=1)]


def _key(name: object) -> str:
    return str.__str__(name) if isinstance(name, str) else str(name)


def _sql(text: Any) -> str:
    if not isinstance(text, str):
        raise InvalidArgument(f"SQL must be a string, not {text!r}")
    return str.__str__(text)


def _encoded(value: object) -> bytes:
    try:
        return msgpack.encode(value)
    except UnicodeEncodeError as error:
        raise InvalidArgument(f"a string cannot be encoded as UTF-8: {error}") from None


def checked_statement(sql: Any, parameters: Any) -> tuple[str, Parameters]:
    """Returns a statement in types that can be encoded."""
    return _sql(sql), _parameters(parameters)


def write_statement(sql: Any, parameters: Any) -> bytes:
    """Encodes a command with one statement that runs once."""
    return _encoded([[_sql(sql), _parameters(parameters)]])


def write_command(statements: Iterable[tuple[Any, Iterable[Any]]]) -> bytes:
    """Encodes a command from statements, each with the parameter rows to run it with."""
    return _encoded([[_sql(sql), *map(_parameters, rows)] for sql, rows in statements])


#: The flags, encoded as statements. Only `BATCH_FLAG` has a row of parameters, because it must run.
_BATCH_FLAG_BYTES: Final = msgpack.encode([BATCH_FLAG, []])
_SINGLE_CALLER_BYTES: Final = msgpack.encode([SINGLE_CALLER_FLAG])
_PAIR_START: Final = b"\x92" + _SINGLE_CALLER_BYTES


def join_commands(commands: Sequence[tuple[bytes, int]], first: bytes = _BATCH_FLAG_BYTES) -> bytes:
    """Merges encoded commands, each given with its number of statements, into one that starts with `first`."""
    count = 1 + sum(count for _, count in commands)
    # A MessagePack array is a length header followed by its items, with no terminator.
    statements = [command[1 if count < 1 << 4 else 3 if count < 1 << 16 else 5 :] for command, count in commands]
    return b"".join((b"\xdd", count.to_bytes(4, "big"), first, *statements))


def with_single_caller_flag(command: bytes, count: int) -> bytes:
    """Prepends `SINGLE_CALLER_FLAG` to a command of `count` statements."""
    return _PAIR_START + command[1:] if count == 1 else join_commands([(command, count)], _SINGLE_CALLER_BYTES)


def write_query(sql: Any, parameters: Any, seconds: float | None) -> bytes:
    return _encoded((_sql(sql), _parameters(parameters), seconds))


def write_session_query(
    id: bytes,
    sql: Any,
    parameters: Any,
    seconds: float | None,
    in_transaction: bool = False,
    read_index: int | None = None,
    known_index: int = 0,
    header: RequestHeader | None = None,
) -> bytes:
    return _SESSION_QUERY_PREFIX + _encoded(
        (id, _sql(sql), _parameters(parameters), seconds, in_transaction, read_index, known_index, header)
    )


BARRIER_QUERY: Final = write_session_query(b"", "SELECT 1", (), None, header=RequestHeader(1 << 10, is_barrier=True))


def read_command(command: bytes) -> list[list[Any]]:
    """Decodes the statements of a command. Raises `Refused` for malformed input, since any client can propose arbitrary
    bytes."""
    try:
        statements = COMMAND.decode(command)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise _malformed_command(error) from None
    if len(statements) > 2 and _are_simple_and_valid(statements):
        return statements
    for statement in statements:
        if not statement or type(statement[0]) is not str:
            raise _malformed_command("a statement begins with its SQL")
        for row in statement[1:]:
            check_parameters(row)
    return statements


def read_texts(command: bytes) -> list[list[Any]]:
    """Like `read_command`, but neither decodes nor checks the parameters."""
    try:
        return [[statement.sql] for statement in _TEXTS.decode(command)]
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise _malformed_command(error) from None


def count_statements(command: bytes) -> int:
    """Returns an upper bound on the number of statements in a command, without decoding it."""
    width = {b"\xdc": 2, b"\xdd": 4}.get(command[:1])  # a shorter header has at most 15 items
    return 15 if width is None else min(int.from_bytes(command[1 : 1 + width], "big"), len(command))


def _are_simple_and_valid(statements: list[list[Any]]) -> bool:
    """Returns whether every statement is SQL with one list of supported parameters. This is four times faster than
    checking them one by one."""
    try:
        texts, rows = zip(*statements, strict=True)
    except ValueError:
        return False
    return (
        {str}.issuperset(map(type, texts))
        and {list}.issuperset(map(type, rows))
        and VALUE_TYPES.issuperset(map(type, chain.from_iterable(rows)))
    )


def _malformed_command(reason: object) -> Refused:
    return Refused(
        f"that is no command for an SqliteStore ({reason}); use SqliteStore.on(…).execute(…), or raftify_cli sql",
        code="sqlite3.ProgrammingError",
    )


def check_parameters(row: Any) -> None:
    """Raises `Refused` for values that SQLite does not support. `sqlite3` would pass them to this process's adapters,
    which other nodes may not have."""
    kind = type(row)
    values = row if kind is list else row.values() if kind is dict else (row, ...)
    if not VALUE_TYPES.issuperset(map(type, values)):
        raise Refused(
            "parameters are numbers, text, bytes and nothing, in a list or a map", code="sqlite3.ProgrammingError"
        )


def _malformed_query(error: Exception) -> Refused:
    return Refused(
        f"that is no query for an SqliteStore ({error}); use SqliteStore.on(…).query(…), or raftify_cli sql",
        code="sqlite3.ProgrammingError",
    )


def read_query(data: bytes) -> SessionQuery:
    """Decodes a query of either form, except for its parameters. The plain one has an empty id."""
    try:
        if data.startswith(_SESSION_QUERY_PREFIX):
            return _SESSION_QUERY.decode(memoryview(data)[2:])
        return SessionQuery(b"", *_QUERY.decode(data))
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise _malformed_query(error) from None


def read_parameters(query: SessionQuery) -> list[Any] | dict[str, Any]:
    try:
        parameters = _PARAMETERS.decode(query.parameters)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise _malformed_query(error) from None
    check_parameters(parameters)
    return parameters
