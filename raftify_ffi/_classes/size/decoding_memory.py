"""The memory for decoding arguments that have many pydantic models or dataclasses.

Both are encoded like a dict, but need up to twice its memory. So the encoded arguments are read along their declared
types, and only the maps that will become such records cost more.
"""

import functools
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec
from msgspec import inspect as seen

from ..._capacity.object_sizes import CONTAINER_BYTES, FORMATS, FORMATS_WITH_SETS
from ..._util.models import UNSET_KEY
from ..._values.types.additions import steps_to_fields
from ..._values.types.annotations import Kind
from ..._values.types.records import class_of
from ..._values.types.type_info import ModelType, all_types, bare, repeats
from ..definition.signature import Signature

#: The most memory that one encoded byte can need: a record without fields.
MAX_RECORD_EXPANSION: Final = 512
#: The most that records can need, as a multiple of the estimate for dicts.
MAX_RECORD_FACTOR: Final = 4

_POINTER_BYTES: Final = 8
#: An object apart from its fields, and a model, which has four slots.
_OBJECT_BYTES: Final = 56
_MODEL_BYTES: Final = 80
#: The smallest `__dict__` of a decoded dataclass.
_INSTANCE_DICT_BYTES: Final = 64
#: The arguments are checked while they are in memory (`_values/codec/complete.py`). That builds a stand-in for each record, with a
#: `msgspec.Raw` for each field.
_STAND_IN_BYTES: Final = 32
_RAW_BYTES: Final = 64

_MAP_BYTES: Final = CONTAINER_BYTES[dict].own
_UNSET_KEY: Final = UNSET_KEY.encode()


@dataclass
class _Layout:
    """Says where the records are in an encoded value. The members of a union share one layout."""

    #: If a map here is a record: the memory of its object, and what checking it needs. Neither includes its values.
    record_bytes: int = 0
    check_bytes: int = 0
    #: The values that may have records: by their key in a map or their index in an array, and any value of either.
    fields: dict[bytes | int, _Layout] = field(default_factory=dict)
    values: _Layout | None = None
    items: _Layout | None = None


@functools.lru_cache(maxsize=1024)
def repeats_records(signature: Signature) -> bool:
    """Returns whether a call can have any number of models or dataclasses."""
    return any(repeats(kind.info, seen.DataclassType) for kind in signature.kinds.values())


def takes_sets(signature: Signature) -> bool:
    return any("set[" in kind.text for kind in signature.kinds.values())


def decoding_memory(signature: Signature, arguments: bytes | msgspec.Raw, has_sets: bool) -> int:
    """Returns the most memory that a node uses while it decodes and checks these well-formed arguments."""
    return _Reader(bytes(arguments), has_sets).read(_layout_of(signature))


def value_meter(kind: Kind) -> Callable[[bytes], int]:
    """Returns a function like `decoding_memory`, for one value of this type."""
    layout = _Layout()
    _add_type(layout, kind.stored)
    return lambda data: _Reader(data, kind.sets).read(layout)


def _has_records(info: seen.Type) -> bool:
    return any(isinstance(one, seen.DataclassType) for one in all_types(info))


@functools.lru_cache(maxsize=256)
def _layout_of(signature: Signature) -> _Layout:
    layout = _Layout()
    for name, kind in signature.kinds.items():
        _add_field(layout, signature.stored_names[name].encode(), kind.stored)
    return layout


def _add_field(layout: _Layout, key: bytes | int, info: seen.Type) -> None:
    if _has_records(info):
        _add_type(layout.fields.setdefault(key, _Layout()), info)


def _add_type(layout: _Layout, info: Any) -> None:
    info = bare(info)
    if not _has_records(info):
        return

    if isinstance(info, seen.UnionType):
        for member in info.types:
            _add_type(layout, member)
    elif isinstance(info, seen.CollectionType):
        layout.items = layout.items or _Layout()
        _add_type(layout.items, info.item_type)
    elif isinstance(info, seen.DictType):
        layout.values = layout.values or _Layout()
        _add_type(layout.values, info.value_type)
    elif isinstance(info, seen.TupleType):
        for index, item in enumerate(info.item_types):
            _add_field(layout, index, item)
    else:
        for one, (step, at) in steps_to_fields(info):
            _add_field(layout, at.encode() if step == "key" else at, one.type)

    if isinstance(info, seen.DataclassType):
        layout.record_bytes = _record_bytes(info)
        layout.check_bytes = _STAND_IN_BYTES + len(info.fields) * _RAW_BYTES


def _record_bytes(info: seen.DataclassType) -> int:
    if isinstance(info, ModelType):
        attributes = {one.name: None for one in info.fields}
        fields_set = attributes.keys() - ()  # its size depends on how it is built
        return _MODEL_BYTES + sys.getsizeof(attributes) + sys.getsizeof(fields_set)
    if class_of(info).__dictoffset__:
        return _OBJECT_BYTES + max(_INSTANCE_DICT_BYTES, len(info.fields) * CONTAINER_BYTES[dict].decoded_slot)
    return _OBJECT_BYTES + len(info.fields) * _POINTER_BYTES


class _Reader:
    """Each method consumes encoded values, and returns their memory. It recurses only as deep as the declared types."""

    def __init__(self, data: bytes, has_sets: bool) -> None:
        self._data = data
        self._at = 0
        self._has_sets = has_sets
        self._formats = FORMATS_WITH_SETS if has_sets else FORMATS

    def read(self, layout: _Layout | None) -> int:
        header, length_bytes, length, memory, item_memory = self._formats[self._data[self._at]]
        if layout is None or not item_memory:
            return self._read_plain(self._formats)

        if length_bytes:
            length = int.from_bytes(self._data[self._at + 1 : self._at + header], "big")
        self._at += header

        is_map = memory == _MAP_BYTES
        if is_map and layout.record_bytes:
            return self._read_record(layout, length)

        memory += length * item_memory
        for index in range(length):
            if is_map:
                start = self._at
                memory += self._read_plain(self._formats)
                memory += self.read(layout.fields.get(self._key_since(start), layout.values))
            else:
                memory += self.read(layout.fields.get(index, layout.items))
        return memory

    def _read_record(self, layout: _Layout, length: int) -> int:
        memory = layout.record_bytes
        temporary = layout.check_bytes

        for _ in range(length):
            start = self._at
            self._read_plain(FORMATS)
            key = self._key_since(start)
            if key == _UNSET_KEY:  # these names are freed before the check begins
                temporary = max(temporary, _STAND_IN_BYTES + self._read_plain(FORMATS))
            elif key in layout.fields:
                memory += self.read(layout.fields[key])
            else:
                memory += self._read_field()
        return memory + temporary

    def _read_field(self) -> int:
        start = self._at
        memory = self._read_plain(self._formats)
        if self._has_sets:  # their order differs from the caller's, so the check decodes the values once more
            self._at = start
            memory += self._read_plain(FORMATS)
        return memory

    def _key_since(self, start: int) -> bytes:
        return self._data[start + FORMATS[self._data[start]].header : self._at]

    def _read_plain(self, formats: list[Any]) -> int:
        data, at = self._data, self._at
        memory, values_left = 0, 1
        while values_left:
            header, length_bytes, length, own_memory, item_memory = formats[data[at]]
            if length_bytes:
                length = int.from_bytes(data[at + 1 : at + 1 + length_bytes], "big")
            values_left -= 1
            if item_memory:
                at += header
                values_left += 2 * length if own_memory == _MAP_BYTES else length
                memory += own_memory + length * item_memory
            else:
                at += header + length
                memory += own_memory + length
        self._at = at
        return memory
