"""Parses the type text that `annotations.py` produces, for clients that do not have the class."""

from __future__ import annotations

import datetime
import decimal
import json
import re
import typing
import uuid
from typing import Annotated, Any, Final, Literal, Union

import msgspec

from .json_type import Json

#: `TypedDict` as an untyped function, so that type checkers accept dynamic arguments.
typed_dict: Final[Any] = typing.TypedDict

SCALARS: Final[dict[str, Any]] = {
    "None": None,
    "bool": bool,
    "int": int,
    "float": float,
    "str": str,
    "bytes": bytes,
    "datetime": datetime.datetime,
    "date": datetime.date,
    "time": datetime.time,
    "timedelta": datetime.timedelta,
    "Decimal": decimal.Decimal,
    "UUID": uuid.UUID,
}
_COLLECTION_BY_NAME: Final[dict[str, Any]] = {
    "list": list,
    "set": set,
    "frozenset": frozenset,
    "dict": dict,
    "tuple": tuple,
}
_WORD: Final = re.compile(r"\w+")
_value_at: Final = json.JSONDecoder().raw_decode


class _Reader:
    """A recursive descent parser for the text of a type."""

    def __init__(self, text: str, exact_keys: bool) -> None:
        self.text = text
        self.exact_keys = exact_keys
        self.at = 0

    def next_is(self, part: str) -> bool:
        """Consumes `part` if it comes next, and returns whether it did."""
        found = self.text.startswith(part, self.at)
        self.at += len(part) if found else 0
        return found

    def expect(self, part: str) -> None:
        if not self.next_is(part):
            raise ValueError(f"{self.text!r} is not a valid type: expected {part!r} at position {self.at}")

    def word(self) -> str:
        found = _WORD.match(self.text, self.at)
        self.at += len(found[0]) if found else 0
        return found[0] if found else ""

    def value(self) -> Any:
        value, self.at = _value_at(self.text, self.at)
        return value

    # ---- types -----------------------------------------------------------------------------------------

    def union(self) -> Any:
        parts = [self.one()]
        while self.next_is(" | "):
            parts.append(self.one())
        return Union[tuple(parts)]  # noqa: UP007  (their number is not known here)

    def one(self) -> Any:
        following = self.text[self.at : self.at + 1]
        if following == '"' or following == "-" or following.isdigit():
            return Literal[self.value()]
        if self.next_is("{"):
            return self.record("}")
        if self.next_is("("):
            return self.record(")")
        name = self.word()
        if name == "Json":
            return Json
        if name in SCALARS:
            return self.parse_constraints(SCALARS[name])
        if name not in _COLLECTION_BY_NAME:
            raise ValueError(f"{self.text!r} contains a type that this release does not support: {name!r}")
        return self.parse_constraints(self.collection(_COLLECTION_BY_NAME[name]))

    def collection(self, kind: Any) -> Any:
        self.expect("[")
        items: list[Any] = []
        while not self.next_is("]"):
            if items:
                self.expect(", ")
            items.append(... if self.next_is("...") else self.union())
        return kind[tuple(items)]

    def parse_constraints(self, kind: Any) -> Any:
        if not self.next_is("("):
            return kind
        limits: dict[str, Any] = {}
        while not self.next_is(")"):
            if limits:
                self.expect(", ")
            name = self.word()
            self.expect("=")
            limits[name] = self.value()
        return Annotated[kind, msgspec.Meta(**limits)]

    def record(self, end: str) -> Any:
        """Parses the fields of a class. Fields in parentheses are encoded by position, without their names."""
        fields: dict[str, Any] = {}
        optional: set[str] = set()
        tag: tuple[str, Any] | None = None
        while not self.next_is(end):
            if fields or tag:
                self.expect(", ")
            start = self.at
            self.at = min(at for mark in (": ", "?: ", "=") if (at := self.text.find(mark, start)) >= 0)
            name = self.text[start : self.at]
            if self.next_is("="):
                tag = name, self.value()
                continue
            if self.next_is("?"):
                optional.add(name)
            self.expect(": ")
            fields[name] = self.union()
        if tag is not None or (self.exact_keys and end == "}"):
            return _struct(fields, optional, tag, ordered=end == ")")
        if end == ")":
            return tuple[tuple(fields.values())]  # type: ignore[misc]
        kind = typed_dict("Record", fields)
        kind.__required_keys__ = frozenset(fields.keys() - optional)
        return kind


def _struct(fields: dict[str, Any], optional: set[str], tag: tuple[str, Any] | None, *, ordered: bool) -> Any:
    tag_field, value = tag or (None, None)
    names = {f"field_{number}": name for number, name in enumerate(fields)}
    return msgspec.defstruct(
        "Record",
        [(one, fields[name], msgspec.UNSET if name in optional else msgspec.NODEFAULT) for one, name in names.items()],
        rename=names,
        tag_field=tag_field,
        tag=value,
        kw_only=True,
        array_like=ordered,
        forbid_unknown_fields=True,
    )


def type_of(text: str, *, exact_keys: bool = False) -> Any:
    """Returns a msgspec type with the same encoding as the type that `text` describes. Raises `ValueError` if this
    release cannot parse the text. With `exact_keys`, records reject unknown keys instead of dropping them.
    """
    reader = _Reader(text, exact_keys)
    kind = reader.union()
    if reader.at != len(text):
        raise ValueError(f"{text!r} is not a valid type: unexpected text at position {reader.at}")
    return kind
