"""`detect_types`: applies the converters of `sqlite3.register_converter` to a result."""

import re
import sqlite3
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from .._sql.client.results import Result
from .._sql.flags import DECLARED_TYPES_FLAG
from .._sql.syntax import Kind, Syntax

_TYPE_IN_NAME: Final = re.compile(r"\[([^[\]]*)]")
_FIRST_WORD: Final = re.compile(r"[^ (]*")
#: A column without an alias is named after its expression, which can be of any length.
_MAX_CACHED_LENGTH: Final = 4096


def requesting_types(sql: str, syntax: Syntax) -> str:
    """Returns a statement that asks for the declared types, if it may have any."""
    kind, verb, _ = syntax
    has_columns = verb in ("SELECT", "VALUES") or (kind is Kind.WRITE and "returning" in sql.lower())
    return DECLARED_TYPES_FLAG + sql if has_columns else sql


def converted(rows: Result, detect_types: int) -> tuple[tuple[str, ...], Iterator[tuple[Any, ...]]]:
    """Returns the names of a result's columns, and its rows. Each row is converted when it is fetched."""
    parse = _parse_cached if sum(map(len, rows.columns)) <= _MAX_CACHED_LENGTH else _parse
    names, types = parse(rows.columns, detect_types)
    # A column's last type that has a converter wins.
    converters = {position: sqlite3.converters[kind] for position, kind in types if kind in sqlite3.converters}

    def convert(row: tuple[Any, ...]) -> tuple[Any, ...]:
        values = list(row)
        for position, converter in converters.items():
            value = values[position]
            data = value if value is None or isinstance(value, bytes) else str(value).encode()
            values[position] = converter(data) if data else None  # `sqlite3` also takes an empty value for NULL
        return tuple(values)

    return names, map(convert, rows) if converters else iter(rows)


def _parse(columns: tuple[str, ...], detect_types: int) -> tuple[tuple[str, ...], list[tuple[int, str]]]:
    """Returns the columns' names, and each of their types in upper case, with its column's position."""
    names, types = [], []
    for position, text in enumerate(columns):
        name, _, declared = text.partition("\0")
        kinds = _FIRST_WORD.findall(declared)[:1] if declared else []
        if detect_types & sqlite3.PARSE_COLNAMES and "[" in name:
            kinds += _TYPE_IN_NAME.findall(name)[:1]
            name = name.partition("[")[0].removesuffix(" ")
        names.append(name)
        types += [(position, kind.upper()) for kind in kinds]
    return tuple(names), types


_parse_cached: Final = lru_cache(maxsize=512)(_parse)
