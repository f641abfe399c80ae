"""Builds types from the text that `annotations.py` produces, for clients that do not have the class."""

from __future__ import annotations

import datetime
import decimal
import typing
import uuid
from typing import Annotated, Any, Final, Literal, Union

import msgspec

from .json_type import Json
from .type_syntax import Member, Named, Record, TypeSyntax, Value, parse_type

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


class _Builder:
    """Builds the msgspec type for a parsed text."""

    def __init__(self, text: str, exact_keys: bool) -> None:
        self._text = text
        self._exact_keys = exact_keys

    def union(self, syntax: TypeSyntax) -> Any:
        members = tuple(map(self._member, syntax.members))
        return Union[members]  # noqa: UP007  (their number is not known here)

    def _member(self, member: Member) -> Any:
        if isinstance(member, Value):
            return Literal[member.value]
        if isinstance(member, Record):
            return self._record(member)
        kind = self._named(member)
        return Annotated[kind, msgspec.Meta(**member.constraints)] if member.constraints else kind

    def _named(self, named: Named) -> Any:
        if named.text == "Json":
            return Json
        if named.items is None and named.name in SCALARS:
            return SCALARS[named.name]
        if named.items is None or named.name not in _COLLECTION_BY_NAME:
            raise ValueError(f"{self._text!r} contains a type that this release does not support: {named.name!r}")
        items = tuple(... if item.text == "..." else self.union(item) for item in named.items)
        return _COLLECTION_BY_NAME[named.name][items]

    def _record(self, record: Record) -> Any:
        fields = {name.removesuffix("?"): self.union(syntax) for name, syntax in record.fields.items()}
        optional = {name.removesuffix("?") for name in record.fields if name.endswith("?")}
        if record.tag is not None or (self._exact_keys and not record.is_ordered):
            return _struct(fields, optional, record.tag, ordered=record.is_ordered)
        if record.is_ordered:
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
    return _Builder(text, exact_keys).union(parse_type(text))
