"""Reads the fields of one index from a stored row. It skips the other fields, and runs no code of the application."""

import functools
import operator
from collections.abc import Sequence
from typing import Any, Final

import msgspec
from msgspec import msgpack

from ..._values.types.stored_types import RECORD, Field, Member
from .sort_keys import ENCODED_NONE, ValueCodec

#: What reading a row raises if this release lacks one of its values, or this machine its time zone.
ROW_ERRORS: Final = (TypeError, ValueError, AttributeError, ArithmeticError, msgspec.MsgspecError)

#: The names that lead from a row to a field, which may belong to a nested record.
type FieldPath = tuple[str, ...]


class RowReader:
    """`row` is the stored type of the rows, whose records must all have the fields at these paths of stored names.

    The codecs come from this release's types, because another release may widen a field to one that has no order.
    """

    def __init__(self, row: list[Member], paths: Sequence[FieldPath], codecs: Sequence[ValueCodec]) -> None:
        self.codecs = codecs
        attributes = [[_attribute(name) for name in path] for path in paths]
        self._encoders = [(path, codec.encode_stored) for path, codec in zip(attributes, codecs)]

        self._decode = msgpack.Decoder(_type_for(row, paths)).decode
        self._get_values = operator.attrgetter(*(path[0] for path in attributes))

    def read(self, row: bytes) -> tuple[bytes, bool]:
        """Returns the encoded values, and whether any is None. A missing one is its recorded default."""
        record = self._decode(row)
        encoded, has_none = b"", False
        for attributes, encode in self._encoders:
            value = record
            for attribute in attributes:
                value = getattr(value, attribute, None)  # a whole record may be None
            if value is None:
                encoded, has_none = encoded + ENCODED_NONE, True
            else:
                encoded += encode(value)
        return encoded, has_none

    def have_same_values(self, row: bytes, other: bytes) -> bool:
        """This is faster than `read`, but may return False for equal values."""
        try:
            return bool(self._get_values(self._decode(row)) == self._get_values(self._decode(other)))
        except ROW_ERRORS:
            return False


def _attribute(name: str) -> str:
    """A stored name need not be an identifier."""
    return f"value_{name.encode().hex()}"


def _type_for(members: list[Member], paths: Sequence[FieldPath]) -> Any:
    """Returns a type that decodes only what lies at these paths."""
    if () in paths:
        return Any
    structs = [_struct_for(member, paths) for member in members if member.kind == RECORD]
    return functools.reduce(operator.or_, structs) | None


def _struct_for(record: Member, paths: Sequence[FieldPath]) -> Any:
    fields: list[tuple[str, Any, Any]] = []
    for position, field in enumerate(record.fields):
        inner_paths = [path[1:] for path in paths if path[0] == field.name]
        if inner_paths and record.tag is not None and field.name == record.tag[0]:  # msgspec consumes a model's tag
            fields.append((_attribute(field.name), Any, record.tag[1]))
        elif inner_paths:
            annotation = _type_for(field.type, inner_paths)
            fields.append((_attribute(field.name), annotation, _struct_field(field, annotation, record.is_array)))
        elif record.is_array:
            fields.append((f"skipped{position}", msgspec.Raw, None))

    tag_field, tag = record.tag or (None, None)
    return msgspec.defstruct(
        "Row", fields, array_like=record.is_array, tag_field=tag_field, tag=tag, kw_only=True, gc=False
    )


def _struct_field(field: Field, annotation: Any, is_in_array: bool) -> Any:
    name = None if is_in_array else field.name
    if field.default is None:  # a `TypedDict` may lack it, and a Struct may leave it unset
        return msgspec.field(name=name, default=None)
    decode_default = functools.partial(msgpack.Decoder(annotation).decode, field.default)
    return msgspec.field(name=name, default_factory=decode_default)
