"""Converts encoded values between the keys that their classes declare, and the names that `StoredAs` gives them.

msgspec cannot rename the fields of most records. So the codecs work with the declared keys, and rows, calls and results are
converted where they enter or leave those. All other bytes stay as they are, including whatever does not fit the type.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec import Raw, msgpack
from msgspec import inspect as seen

from ..._util.large_values import SMALL_SIZE, check_room, safe_encode
from ..._util.models import MODEL_KEY, UNSET_KEY
from ..types.additions import map_as_array
from ..types.renamed_types import RenamedField, declared_key, types_around
from ..types.type_info import ModelType, flattened

_encode: Final = safe_encode(msgpack.Encoder())
_read_map: Final = msgpack.Decoder(dict[str, Raw]).decode
_read_array: Final = msgpack.Decoder(list[Raw]).decode
_read_names: Final = msgpack.Decoder(list[str]).decode

#: The first bytes of MessagePack's containers.
_MAPS: Final = (*range(0x80, 0x90), 0xDE, 0xDF)
_ARRAYS: Final = (*range(0x90, 0xA0), 0xDC, 0xDD)
#: The most copies of a value that exist during its conversion.
_COPIES: Final = 3

#: Converts the values of one member of a union. It returns None for a value with the tag of another one.
type _Convert = Callable[[Any], bytes | None]


class Renaming:
    """Takes a result of `as_stored`. Its methods raise msgspec's errors for malformed data."""

    def __init__(self, stored: seen.Type) -> None:
        affected = set(map(id, types_around(stored, _has_renamed_keys)))
        self.is_needed = bool(affected)
        self._to_stored = _Planner(affected, to_stored=True).place(stored)
        self._to_declared = _Planner(affected, to_stored=False).place(stored)

    def to_stored(self, data: bytes) -> bytes:
        return _converted(self._to_stored, data)

    def to_declared(self, data: Any) -> Any:
        return _converted(self._to_declared, data)

    def reading(self, decode: Callable[[Any], Any]) -> Callable[[Any], Any]:
        """Returns a decoder of stored values."""
        return (lambda data: decode(self.to_declared(data))) if self.is_needed else decode

    def writing(self, encode: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
        """Returns an encoder that writes the stored names."""
        return (lambda value: self.to_stored(encode(value))) if self.is_needed else encode


def _converted(place: _Place | None, data: bytes) -> bytes:
    if place is None or not data:
        return data
    if len(data) > SMALL_SIZE:
        check_room(_COPIES * len(data))
    return place.convert(data) or data


def _is_array(info: Any) -> bool:
    arrays = (seen.CollectionType, seen.TupleType, seen.NamedTupleType)
    return isinstance(info, arrays) or getattr(info, "array_like", False)


def _has_renamed_keys(info: Any) -> bool:
    return not _is_array(info) and any(isinstance(one, RenamedField) for one in getattr(info, "fields", ()))


class _Place:
    """A type at one place within a value."""

    def __init__(self) -> None:
        self.by_first_byte: dict[int, list[_Convert]] = {}

    def convert(self, data: Any) -> bytes | None:
        for convert in self.by_first_byte.get(memoryview(data)[0], ()):
            if (converted := convert(data)) is not None:
                return converted
        return None

    def part(self, data: Raw) -> Raw:
        converted = self.convert(data)
        return data if converted is None else Raw(converted)


class _Planner:
    """Builds the conversions of one direction. `affected` has the ids of the types that need one."""

    def __init__(self, affected: set[int], *, to_stored: bool) -> None:
        self._affected = affected
        self._to_stored = to_stored
        #: By the id of the type, because a type in the kit may be recursive.
        self._places: dict[int, _Place] = {}

    def place(self, info: seen.Type) -> _Place | None:
        if id(info) not in self._affected:
            return None
        if id(info) in self._places:
            return self._places[id(info)]

        place = self._places[id(info)] = _Place()
        for member in flattened(info):
            if id(member) in self._affected:
                convert = self._member(member)
                for first in _ARRAYS if _is_array(member) else _MAPS:
                    place.by_first_byte.setdefault(first, []).append(convert)
        return place

    def _member(self, info: Any) -> _Convert:
        if isinstance(info, seen.CollectionType):
            return self._collection(info)
        if isinstance(info, seen.TupleType):
            return self._array(info.item_types, None)
        if _is_array(info):
            return self._array([field.type for field in info.fields], getattr(info, "tag", None))
        return self._record(info) if hasattr(info, "fields") else self._dict(info)

    def _collection(self, info: seen.CollectionType) -> _Convert:
        item, is_set = self.place(info.item_type), isinstance(info, (seen.SetType, seen.FrozenSetType))
        assert item is not None

        def convert(data: Any) -> bytes:
            items = list(map(item.part, _read_array(data)))
            return _encode(sorted(items, key=bytes) if is_set else items)  # as in `canonical.ordered`

        return convert

    def _array(self, types: Sequence[seen.Type], tag: str | int | None) -> _Convert:
        places = [None] * (tag is not None) + list(map(self.place, types))

        def convert(data: Any) -> bytes | None:
            items = _read_array(data)
            if tag is not None and not (items and msgpack.decode(items[0]) == tag):
                return None
            for index, place in enumerate(places[: len(items)]):
                if place is not None:
                    items[index] = place.part(items[index])
            return _encode(items)

        return convert

    def _dict(self, info: Any) -> _Convert:
        places = self.place(info.key_type), self.place(info.value_type)

        def convert(data: Any) -> bytes:
            header, entries = map_as_array(bytes(data))
            for start, place in enumerate(places):
                if place is not None:
                    entries[start::2] = map(place.part, entries[start::2])
            return b"".join([header, *entries])

        return convert

    def _record(self, info: Any) -> _Convert:
        keys = _permutation({declared_key(field): field.encode_name for field in info.fields})
        inner = [(field.encode_name, self.place(field.type)) for field in info.fields]
        tag_key, tag = getattr(info, "tag_field", None), getattr(info, "tag", None)
        if self._to_stored:
            declared = _inverse(keys)
            tag_key = declared.get(tag_key, tag_key)
            inner = [(declared.get(key, key), place) for key, place in inner]
        else:
            keys = _inverse(keys)
        nested = [(key, place) for key, place in inner if place is not None]
        is_model = isinstance(info, ModelType)

        def convert(data: Any) -> bytes | None:
            entries = _read_map(data)
            if tag_key in entries and msgpack.decode(entries[tag_key]) != tag:
                return None
            for key, place in nested:
                if key in entries:
                    entries[key] = place.part(entries[key])

            entries = {keys.get(key, key): value for key, value in entries.items()}
            return _encode(_as_model(entries, keys) if is_model else entries)

        return convert


def _permutation(stored_names: dict[str, str]) -> dict[Any, Any]:
    """Returns the stored key for each declared key that differs from it.

    A stored record may have an unknown field with the declared key of a renamed one. It gets a key that only
    stored records use, so that it stays unknown to the decoder.
    """
    keys = {key: stored for key, stored in stored_names.items() if key != stored}
    only_stored, only_declared = set(keys.values()) - set(keys), set(keys) - set(keys.values())
    return keys | dict(zip(sorted(only_stored), sorted(only_declared), strict=True))


def _inverse(keys: dict[Any, Any]) -> dict[Any, Any]:
    return {new: old for old, new in keys.items()}


def _as_model(entries: dict[str, Raw], keys: dict[str, str]) -> dict[str, Any]:
    """Sorts the entries of a model as its encoder does (`_util/models.py`), and renames its unset fields."""
    unset = entries.pop(UNSET_KEY, None)
    model: dict[str, Any] = {MODEL_KEY: entries.pop(MODEL_KEY)} if MODEL_KEY in entries else {}
    model |= {key: entries[key] for key in sorted(entries)}
    if unset is not None:
        model[UNSET_KEY] = sorted(keys.get(name, name) for name in _read_names(unset))
    return model
