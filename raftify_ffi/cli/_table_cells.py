"""Converts between the cells of a CSV file and the JSON form of their type (docs/reference/table-command.md)."""

import re
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from itertools import chain, repeat
from typing import Any, Final
from uuid import UUID

import msgspec

from .._values.json.json_form import JsonForm, json_form
from .._values.json.json_scalars import as_base64, from_base64
from .._values.json.json_text import InvalidValue, at, json_line, parse_json
from .._values.types.stored_types import NONE, VALUES, VARIABLE_TUPLE, Member, type_text
from .._values.types.type_text import WRAPPED_TYPES
from ._table_arguments import converted
from ._table_spellings import Numbers, read_date, read_datetime, read_interval, read_time

#: What an empty cell gives if its field has no empty value. The leader then fills in the default.
ABSENT: Final[Any] = object()

type Parse = Callable[[str], Any]

_ARRAYS: Final = ("list", "set", "frozenset", "tuple", VARIABLE_TUPLE)
#: The kinds whose values JSON files also spell in many ways.
_SCALARS: Final = ("bool", "int", "float", "Decimal", "date", "datetime", "time", "timedelta", "UUID", VALUES)
_BOOLS: Final = {
    **dict.fromkeys(["true", "t", "yes", "y", "on", "1"], True),
    **dict.fromkeys(["false", "f", "no", "n", "off", "0"], False),
}
#: They stand for None where they cannot be a value.
_NULLS: Final = frozenset(["null", "none", "na", "n/a", "#n/a", "nan", "\\n"])
_NOT_FINITE: Final = re.compile(r"[+-]?(inf|infinity)|nan", re.ASCII | re.IGNORECASE)
_ARRAY_TOKEN: Final = re.compile(r'"(?:[^"\\]|\\.)*+"?|[{},]', re.DOTALL)

#: A spreadsheet may run such a cell. The quotes are included, so that adding one can be undone.
_FORMULA: Final = re.compile(r"'*(?:[\t\r]|\s*[=+\-@\uff1d\uff0b\uff0d\uff20])")
_PLAIN_NUMBER: Final = re.compile(r"-\d+(\.\d+)?", re.ASCII)


def _kind_of(members: list[Member]) -> str:
    """Returns what a type holds apart from None, or `""` if that is a union."""
    kinds = [one.kind for one in members if one.kind != NONE]
    if len(kinds) != 1:
        return ""
    return WRAPPED_TYPES[kinds[0]].__name__ if kinds[0] in WRAPPED_TYPES else kinds[0]


# ---- reading ---------------------------------------------------------------------------------------------------------


class CellReaders:
    """Makes the functions that turn the cells of one file into JSON. They raise `InvalidValue`."""

    def __init__(self, numbers: Numbers, date_order: str | None, *, has_tabs: bool) -> None:
        self._numbers, self._date_order, self._has_tabs = numbers, date_order, has_tabs

    def for_csv(self, column: str, members: list[Member], *, may_be_absent: bool = False) -> Callable[[Any], Any]:
        """The function takes a string, or None for an empty cell without quotes."""
        parse, kind = self._parser(column, members), _kind_of(members)
        is_text = kind in ("str", "bytes") or any("" in one.values for one in members)
        is_nullable = any(one.kind in (NONE, "Json") for one in members)
        empty = None if is_nullable else "" if is_text and not may_be_absent else ABSENT

        def read_text(cell: str | None) -> Any:
            if self._has_tabs and cell == "\\N":
                raise InvalidValue(
                    "it may be text, or NULL in PostgreSQL's text format; write the file with commas, as `psql --csv` does"
                )
            return empty if cell is None else parse(cell)

        def read_other(cell: str | None) -> Any:
            text = cell and cell.strip()
            try:
                return parse(text) if text else empty
            except InvalidValue:
                if is_nullable and text and text.lower() in _NULLS:
                    return None
                raise

        return read_text if is_text else read_other

    def for_json(self, column: str, members: list[Member]) -> Callable[[Any], Any]:
        """The function reads a string like a cell, and takes a number for text."""
        kind, read_cell = _kind_of(members), self.for_csv(column, members)

        def read(value: Any) -> Any:
            if kind in _SCALARS and (type(value) is str or (kind == "bool" and type(value) is int)):
                return read_cell(str(value))
            return str(value) if kind == "str" and type(value) in (int, Decimal) else value

        return read

    def _parser(self, column: str, members: list[Member]) -> Parse:
        kind, order = _kind_of(members), self._date_order
        member = next((one for one in members if one.kind != NONE), Member(NONE))
        if kind in _ARRAYS:
            return partial(_array, [self._parser(column, item) for item in member.items])

        parsers: dict[str, Parse] = {
            "str": str,
            "bytes": _bytes,
            "bool": _bool,
            "int": partial(self._numbers.read_int, column),
            "float": partial(self._fraction, column),
            "Decimal": partial(self._fraction, column),
            "date": lambda text: read_date(text, order).isoformat(),
            "datetime": lambda text: text if "[" in text else read_datetime(text, order).isoformat(),
            "time": lambda text: text if "[" in text else read_time(text).isoformat(),
            "timedelta": lambda text: text if "P" in text else msgspec.to_builtins(read_interval(text)),
            "UUID": _uuid,
            VALUES: _choice_parser(member),
        }
        return parsers.get(kind) or partial(_json_or_text, json_form(members))

    def _fraction(self, column: str, text: str) -> Decimal | str:
        return str(Decimal(text)) if _NOT_FINITE.fullmatch(text) else self._numbers.read(column, text)


def _bool(text: str) -> bool:
    if (value := _BOOLS.get(text.lower())) is None:
        raise InvalidValue("expected true or false")
    return value


def _bytes(text: str) -> Any:
    try:
        return as_base64(bytes.fromhex(text[2:])) if text.startswith("\\x") else text
    except ValueError:
        raise InvalidValue("expected hexadecimal digits after \\x") from None


def _uuid(text: str) -> str:
    try:
        return str(UUID(text))
    except ValueError:
        raise InvalidValue("expected a UUID such as 123e4567-e89b-12d3-a456-426614174000") from None


def _choice_parser(member: Member) -> Parse:
    """It takes a value. If that is unambiguous, it also takes another letter case, and the name of an enum's member."""
    exact = {str(value): value for value in member.values}
    similar: dict[str, set[Any]] = {}
    for text, value in chain(exact.items(), member.names.items()):
        similar.setdefault(text.casefold(), set()).add(value)

    def parse(text: str) -> Any:
        values = {exact[text]} if text in exact else similar.get(text.casefold(), set())
        if len(values) != 1:
            raise InvalidValue(f"expected {type_text([member]):.200}")
        return next(iter(values))

    return parse


def _json_or_text(form: JsonForm, text: str) -> Any:
    def checked(value: Any) -> Any:
        form.store(value)
        return value

    return converted(text, checked)


def _array(parsers: list[Parse], text: str) -> Any:
    if text.startswith("["):
        return parse_json(text)
    items = zip(chain(parsers, repeat(parsers[-1] if parsers else str)), _postgres_items(text))
    return [None if item is None else at(number, parse, item) for number, (parse, item) in enumerate(items)]


def _postgres_items(text: str) -> list[str | None]:
    """Splits an array such as `{a,"b c",NULL}`. An item may be another array."""
    items, depth, start = [], 0, 1
    for token in _ARRAY_TOKEN.finditer(text):
        depth += (token[0] == "{") - (token[0] == "}")
        if (depth, token[0]) in ((1, ","), (0, "}")):
            items.append(text[start : token.start()].strip())
            start = token.end()
        if not depth:
            break

    if depth or not text.startswith("{") or start != len(text):
        raise InvalidValue('expected an array such as ["a", "b"] or {a,b}')
    return [] if items == [""] else list(map(_postgres_item, items))


def _postgres_item(text: str) -> str | None:
    if text.startswith('"') and text.endswith('"'):
        return re.sub(r"\\(.)", r"\1", text[1:-1], flags=re.DOTALL)
    return None if text.upper() == "NULL" else text


def without_guard(cell: str | None) -> str | None:
    """Undoes `guarded`."""
    return cell[1:] if cell and cell[0] == "'" and _FORMULA.match(cell) else cell


# ---- writing ---------------------------------------------------------------------------------------------------------


def guarded(text: str) -> str:
    """Puts an apostrophe before text that a spreadsheet could take for a formula."""
    return f"'{text}" if _FORMULA.match(text) and not _PLAIN_NUMBER.fullmatch(text) else text


def cell_writer(members: list[Member]) -> Callable[[Any], str | float | None]:
    kind = _kind_of(members)
    is_plain = kind == "str" or kind in _SCALARS

    def write(value: Any) -> str | float | None:
        if value is None or type(value) in (int, float):
            return value  # type: ignore[no-any-return]
        if kind == "bytes":
            return "\\x" + (value.encode() if isinstance(value, str) else from_base64(value)).hex()
        return guarded(value if is_plain and isinstance(value, str) else json_line(value))

    return write
