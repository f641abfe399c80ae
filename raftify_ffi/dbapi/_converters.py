"""`detect_types`: applies the converters of `sqlite3.register_converter` to a result."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterator
from typing import Any, Final

from .._sql.client.results import Result
from .._sql.flags import DECLARED_TYPES_FLAG
from .._sql.syntax import Kind, classify

_TYPE_IN_NAME: Final = re.compile(r"\[([^[\]]*)]")
_FIRST_WORD: Final = re.compile(r"[^ (]*")


def requesting_types(sql: str, detect_types: int) -> str:
    """Returns a statement that asks for the declared types, if they are needed and it may have any."""
    if not detect_types & sqlite3.PARSE_DECLTYPES:
        return sql
    kind, verb, _ = classify(sql)
    has_columns = verb in ("SELECT", "VALUES") or (kind is Kind.WRITE and "returning" in sql.lower())
    return DECLARED_TYPES_FLAG + sql if has_columns else sql


def converted(rows: Result, detect_types: int) -> tuple[tuple[str, ...], Iterator[tuple[Any, ...]]]:
    """Returns the names of a result's columns, and its rows. Each row is converted when it is fetched."""
    if not detect_types:
        return rows.columns, iter(rows)
    columns = [_column(text, detect_types) for text in rows.columns]
    converters = [(position, converter) for position, (_, converter) in enumerate(columns) if converter]

    def convert(row: tuple[Any, ...]) -> tuple[Any, ...]:
        values = list(row)
        for position, converter in converters:
            value = values[position]
            data = value if value is None or isinstance(value, bytes) else str(value).encode()
            values[position] = converter(data) if data else None  # `sqlite3` also takes an empty value for NULL
        return tuple(values)

    return tuple(name for name, _ in columns), map(convert, rows) if converters else iter(rows)


def _column(text: str, detect_types: int) -> tuple[str, Callable[[bytes], Any] | None]:
    """Returns a column's name and its converter."""
    name, _, declared = text.partition("\0")
    types = _FIRST_WORD.findall(declared)[:1] if declared else []
    if detect_types & sqlite3.PARSE_COLNAMES and "[" in name:
        types = _TYPE_IN_NAME.findall(name)[:1] + types
        name = name.partition("[")[0].removesuffix(" ")
    return name, next(filter(None, (sqlite3.converters.get(kind.upper()) for kind in types)), None)
