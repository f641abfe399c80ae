"""Sends the arguments of a method, and the fields of the records in them, under the names that `StoredAs` gives them."""

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec import inspect as seen

from ..._values.codec.renaming import Renaming
from ..._values.types.annotations import Kind
from ..._values.types.renamed_types import renamed
from .arguments import Arguments


def with_stored_names(codec: Arguments, kinds: Mapping[str, Kind], stored_names: Mapping[str, str]) -> Arguments:
    """Arguments without a marker keep their codec."""
    fields = tuple(renamed(seen.Field(name, name, kind.stored), stored_names[name]) for name, kind in kinds.items())
    renaming = Renaming(seen.StructType(msgspec.Struct, fields))
    return _RenamedArguments(codec, renaming) if renaming.is_needed else codec


class _RenamedArguments:
    def __init__(self, codec: Arguments, renaming: Renaming) -> None:
        self._codec = codec
        self._renaming = renaming
        self.keyword_only, self.is_ambiguous, self.note = codec.keyword_only, codec.is_ambiguous, codec.note

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        return self._renaming.to_stored(self._codec.write(arguments, named))

    def peek(self, data: msgspec.Raw) -> tuple[Any, ...]:
        return self._codec.peek(self._renaming.to_declared(data))

    def read(
        self, data: bytes | memoryview | msgspec.Raw, state: object, may_have_zones: bool = False
    ) -> tuple[Any, ...]:
        return self._codec.read(self._renaming.to_declared(data), state, may_have_zones)
