"""Builds types from the text that `annotations.py` produces, for clients that do not have the class."""

import dataclasses
import datetime
import decimal
import re
import typing
import uuid
from typing import Annotated, Any, Final, Literal, Union

import msgspec

from ..._old_data.slow_patterns import is_slow
from ..._util.wrapped_values import PATH_NAME, URL_NAMES
from .json_type import Json
from .type_syntax import Member, Named, Record, TypeSyntax, Value, parse_type

#: These are untyped functions, so that type checkers accept dynamic arguments.
typed_dict: Final[Any] = typing.TypedDict
named_tuple: Final[Any] = typing.NamedTuple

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
FLAG_NAME: Final = "Flag"
#: What is stored for each of the types in `converted_types.py`, by its name.
WRAPPED_TYPES: Final[dict[str, type]] = {
    **dict.fromkeys((*URL_NAMES, PATH_NAME, "SecretStr"), str),
    "SecretBytes": bytes,
    FLAG_NAME: int,
}
_LITERAL_BY_NAME: Final[dict[str, Any]] = {"true": Literal[True], "false": Literal[False], "null": None}
_COLLECTION_BY_NAME: Final[dict[str, Any]] = {
    "list": list,
    "set": set,
    "frozenset": frozenset,
    "dict": dict,
    "frozendict": dict,
    "tuple": tuple,
}
_NEEDS_ESCAPE: Final = re.compile(r'["\\\x00-\x1f]')


@dataclasses.dataclass
class _Builder:
    """Builds the msgspec type for a parsed text."""

    _text: str
    _exact_keys: bool
    _optional_keys: bool
    _slow_patterns: bool
    #: Whether the type is within a set's item or a dict's key.
    _is_hashable: bool = False

    def union(self, syntax: TypeSyntax) -> Any:
        if not syntax.text:
            return _NoValue

        has_tags = any(isinstance(member, Record) and member.tag is not None for member in syntax.members)
        members = tuple(self._member(member, has_tags) for member in syntax.members)
        if len(members) > 1:
            members = tuple(map(_without_fixed_tuple, members))
        return Union[members]  # noqa: UP007  (their number is not known here)

    def _member(self, member: Member, union_has_tags: bool) -> Any:
        if isinstance(member, Value):
            return Literal[member.value]
        if isinstance(member, Record):
            return self._record(member, union_has_tags)
        kind = self._named(member)
        limits = dict(member.constraints)
        if not self._slow_patterns and is_slow(limits.get("pattern", "")):
            del limits["pattern"]
        return Annotated[kind, msgspec.Meta(**limits)] if limits else kind

    def _named(self, named: Named) -> Any:
        if named.text == "Json":
            return Json
        if named.text in _LITERAL_BY_NAME:
            return _LITERAL_BY_NAME[named.text]
        if named.items is None and named.name in SCALARS:
            return SCALARS[named.name]
        if named.name in WRAPPED_TYPES:
            return WRAPPED_TYPES[named.name]
        if named.items is None or named.name not in _COLLECTION_BY_NAME:
            raise ValueError(f"{self._text!r} contains a type that this release does not support: {named.name!r}")
        if not named.items and named.name != "tuple":
            return _COLLECTION_BY_NAME[named.name][_NoValue]

        items = []
        for number, item in enumerate(named.items):
            is_key = number == 0 and named.name in ("set", "frozenset", "dict", "frozendict")
            builder = dataclasses.replace(self, _is_hashable=True) if is_key else self
            items.append(... if item.text == "..." else builder.union(item))

        if named.name == "list" and self._is_hashable:  # the unset fields of a frozen model
            return tuple[items[0], ...]  # type: ignore[valid-type]
        return _COLLECTION_BY_NAME[named.name][tuple(items)]

    def _record(self, record: Record, union_has_tags: bool) -> Any:
        fields = {name.removesuffix("?"): self.union(syntax) for name, syntax in record.fields.items()}
        optional = {name.removesuffix("?") for name in record.fields if name.endswith("?")}
        if self._optional_keys and not record.is_ordered:
            optional = set(fields)
        if record.tag is None and record.is_ordered:
            return tuple[tuple(fields.values())]  # type: ignore[misc]

        # msgspec rejects an untagged Struct beside a tagged one, and a Struct's field name that JSON must escape.
        allows_struct = not union_has_tags and not any(map(_NEEDS_ESCAPE.search, fields))
        prefers_struct = self._exact_keys or self._is_hashable
        if record.tag is not None or (allows_struct and prefers_struct):
            return _struct(fields, optional, record.tag, ordered=record.is_ordered)

        kind = typed_dict("Record", fields)
        kind.__required_keys__ = frozenset(fields.keys() - optional)
        return kind


class _NoValue:
    """An enum or a `Literal` whose values all belong to later versions. Its text is empty, and nothing decodes to it."""


def _without_fixed_tuple(member: Any) -> Any:
    """msgspec corrupts memory if a union has a fixed-length tuple and a type with limits. It handles a NamedTuple."""
    items = typing.get_args(member)
    if typing.get_origin(member) is not tuple or ... in items:
        return member
    return named_tuple("Record", [(f"field_{number}", item) for number, item in enumerate(items) if item != ()])


def _struct(fields: dict[str, Any], optional: set[str], tag: tuple[str, Any] | None, *, ordered: bool) -> Any:
    tag_field, value = tag or (None, None)
    names = {f"field_{number}": name for number, name in enumerate(fields) if name != tag_field}
    return msgspec.defstruct(
        "Record",
        [(one, fields[name], msgspec.UNSET if name in optional else msgspec.NODEFAULT) for one, name in names.items()],
        rename=names,
        tag_field=tag_field,
        tag=value,
        kw_only=True,
        frozen=True,
        array_like=ordered,
        forbid_unknown_fields=True,
    )


def type_of(text: str, *, exact_keys: bool = False, optional_keys: bool = False, slow_patterns: bool = False) -> Any:
    """Returns a msgspec type with the same encoding as the type that `text` describes. Raises `ValueError` if this
    release cannot parse the text. With `exact_keys`, records reject unknown keys instead of dropping them. With
    `optional_keys`, they may lack any key. Without `slow_patterns`, it leaves those to `patterns.check_slow_patterns`.
    """
    return _Builder(text, exact_keys, optional_keys, slow_patterns).union(parse_type(text))
