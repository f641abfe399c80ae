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


class RowReader:
    """`row` is the stored type of the rows, whose records must all have fields with these stored names.

    The codecs come from this release's types, because another release may widen a field to one that has no order.
    """

    def __init__(self, row: list[Member], names: Sequence[str], codecs: Sequence[ValueCodec]) -> None:
        records = [member for member in row if member.kind == RECORD]
        self.codecs = codecs
        self._encoders = [(_attribute(number), codec.encode_stored) for number, codec in enumerate(self.codecs)]

        structs = [_struct_for(record, names) for record in records]
        self._decode = msgpack.Decoder(functools.reduce(operator.or_, structs) | None).decode
        self._get_values = operator.attrgetter(*map(_attribute, range(len(names))))

    def read(self, row: bytes) -> tuple[bytes, bool]:
        """Returns the encoded values, and whether any is None. A missing one is its recorded default."""
        record = self._decode(row)
        encoded, has_none = b"", False
        for attribute, encode in self._encoders:
            value = getattr(record, attribute, None)  # the whole row may be None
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


def _attribute(number: int) -> str:
    return f"value{number}"


def _struct_for(record: Member, names: Sequence[str]) -> Any:
    """Returns a class that decodes these fields of a record."""
    fields: list[tuple[str, Any, Any]] = []
    for position, field in enumerate(record.fields):
        if field.name in names:
            fields.append((_attribute(names.index(field.name)), Any, _struct_field(field, record.is_array)))
        elif record.is_array:
            fields.append((f"skipped{position}", msgspec.Raw, None))

    tag_field, tag = record.tag or (None, None)
    return msgspec.defstruct(
        "Row", fields, array_like=record.is_array, tag_field=tag_field, tag=tag, kw_only=True, gc=False
    )


def _struct_field(field: Field, is_in_array: bool) -> Any:
    name = None if is_in_array else field.name
    if field.default is None:  # a `TypedDict` may lack it, and a Struct may leave it unset
        return msgspec.field(name=name, default=None)
    return msgspec.field(name=name, default_factory=functools.partial(msgpack.decode, field.default))
