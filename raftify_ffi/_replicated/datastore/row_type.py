"""How a datastore encodes and decodes its rows. Its other fields are stored in the same way."""

from __future__ import annotations

import functools
import typing
from contextlib import suppress
from typing import Any

import msgspec

from ..codec.any_as_json import with_any_as_json
from ..codec.rows import unconstrained_decoder
from ..context import without_node
from ..definition.layout import Layout
from ..table.field import TableType
from ..table.typed import Table
from .schema import Member


class RowType(TableType):
    """Reads `Any` as `Json`, always keeps named time zones, and decodes rows that break a constraint."""

    def __init__(self, where: str, annotation: Any) -> None:
        self._written = annotation
        if len(arguments := typing.get_args(annotation)) == 2:
            annotation = typing.get_origin(annotation)[arguments[0], with_any_as_json(arguments[1])]
        super().__init__(where, annotation)
        self.row = self._value
        self.decode = functools.partial(_decode, self.decode, unconstrained_decoder(where, self.row))
        if self.has_times:
            self._encode = functools.partial(without_node, self._encode)

    def __reduce__(self) -> tuple[Any, ...]:
        return RowType, (self.where, self._written)

    def for_stored(self, stored: list[Member]) -> RowType:
        """Returns the type for rows that have this type in the merged schema."""
        return self

    def encode_decoded(self, value: Any, data: bytes) -> bytes:
        try:
            return super().encode_decoded(value, data)
        except TypeError:  # it breaks a constraint, which matters only if it is changed
            return data


def _decode(decode: Any, decode_unconstrained: Any, data: bytes) -> Any:
    try:
        return decode(data)
    except msgspec.ValidationError:
        with suppress(msgspec.ValidationError):
            return decode_unconstrained(data)
        raise


@functools.lru_cache(maxsize=256)
def field_types(class_name: str, layout: Layout) -> dict[str, RowType]:
    """Returns the types of the fields that are not tables."""
    return {
        name: RowType(f"{class_name}.{name}", Table[str, kind.annotation])  # type: ignore[name-defined]
        for name, kind in layout.fields.items()
        if name not in layout.tables
    }
