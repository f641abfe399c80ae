"""Checks encoded keys and rows against a schema, and fills in the defaults that the leader's classes have today.

MessagePack has several spellings of most values, but indexes and the conversions between releases compare bytes. So a
check returns the value as a command would have encoded it, apart from the order of a set's items.
"""

import re
from collections.abc import Callable, Iterable
from datetime import datetime, time
from functools import cached_property
from itertools import batched, chain, cycle, zip_longest
from typing import Any, Final

import msgspec
from msgspec import NODEFAULT, Raw, msgpack
from msgspec import inspect as seen

from ..._tables.keys import key_codec_for_text
from ..._util.canonical import encode, ordered
from ..._util.models import MODEL_KEY, UNSET_KEY
from ..._util.wrapped_values import URL_NAMES, normalized_url
from ..._values.codec.zones import EXACT_TIMES, decode_with_zones
from ..._values.json.untyped import OMITTED
from ..._values.types.additions import map_as_array
from ..._values.types.annotations import analyze_type
from ..._values.types.any_as_json import with_any_as_json
from ..._values.types.json_type import Json
from ..._values.types.stored_types import NONE, RECORD, VALUES, Field, Member, type_text
from ..._values.types.type_info import annotation_of
from ..._values.types.type_text import SCALARS, WRAPPED_TYPES
from ..rows.encoders import DatastoreRowEncoder
from ..rows.row_conversion import part_infos, record_info

#: What decoding raises for arbitrary bytes. The name of a time zone is looked up as a file.
_DECODING_ERRORS: Final = (
    ArithmeticError,
    LookupError,
    OSError,
    RecursionError,
    TypeError,
    ValueError,
    msgspec.MsgspecError,
)
_MAX_TYPE_CHARS: Final = 200

#: What an encoded value is, by its first byte.
_CATEGORIES: Final = {
    0xC0: "None",
    **dict.fromkeys([0xC2, 0xC3], "bool"),
    **dict.fromkeys([*range(0x80), *range(0xCC, 0xD4), *range(0xE0, 0x100)], "int"),
    **dict.fromkeys([0xCA, 0xCB], "float"),
    **dict.fromkeys([*range(0xA0, 0xC0), 0xD9, 0xDA, 0xDB], "str"),
    **dict.fromkeys([0xC4, 0xC5, 0xC6], "bytes"),
    **dict.fromkeys([*range(0x90, 0xA0), 0xDC, 0xDD], "array"),
    **dict.fromkeys([*range(0x80, 0x90), 0xDE, 0xDF], "map"),
    **dict.fromkeys([0xC7, 0xC8, 0xC9, *range(0xD4, 0xD9)], "extension"),
}
_JSON_CATEGORIES: Final = (NONE, "bool", "int", "float", "str", "array", "map")
_DIGITS: Final = re.compile(r"-?[1-9][0-9]*")

_read_raw: Final = msgpack.Decoder(Raw).decode
_read_array: Final = msgpack.Decoder(list[Raw]).decode
_read_map: Final = msgpack.Decoder(dict[str, Raw]).decode
_read_names: Final = msgpack.Decoder(list[str]).decode
_read_json: Final = msgpack.Decoder(Json).decode
_read_digits: Final = msgpack.Decoder(int, strict=False).decode

_Convert = Callable[[bytes], bytes]


class InvalidValue(Exception):
    """The text names the place within the row, and the reason."""


class _OtherMember(Exception):
    """The value may belong to another member of its union."""


class KeyCheck:
    def __init__(self, where: str, members: list[Member]) -> None:
        self._where = where
        self._text = type_text(members)
        self._codec = key_codec_for_text(self._text)

    def check(self, data: bytes) -> None:
        """Raises `InvalidValue` unless this is the one encoding of a key."""
        try:
            key = self._codec.decode(data)
            is_valid = self._codec.encode(key) == data
            if is_valid and self._codec.check is not None:
                self._codec.check(key, None)
        except _DECODING_ERRORS:
            is_valid = False
        if not is_valid:
            raise InvalidValue(f"a key of {self._where} must be {self._text:.{_MAX_TYPE_CHARS}}")


class ValueCheck:
    """The type at one place in a row. Its methods raise `InvalidValue`.

    `info` is that type in the leader's release. Without it, a missing field keeps its recorded default.
    """

    def __init__(self, where: str, members: list[Member], info: seen.Type | None = None) -> None:
        self._where = where
        self._members = members
        #: What may accept a value, by its category. An exact match comes first.
        self._converters: dict[str, list[_Convert]] = {}
        self._records: list[_RecordCheck] = []

        for member in members:
            self._add_member(member, info)
        kinds = {member.kind for member in members}
        if "int" in kinds:
            self._add(["str"], _large_int)
        if "float" in kinds:
            self._add(["int"], _scalar_converter(float))

    def _add(self, categories: Iterable[str], convert: _Convert) -> None:
        for category in categories:
            self._converters.setdefault(category, []).append(convert)

    def _add_member(self, member: Member, info: seen.Type | None) -> None:
        kind = member.kind
        if kind == RECORD:
            self._records.append(record := _RecordCheck(self._where, member, record_info(info, member)))
            self._add([record.category], record.convert)
        elif kind == VALUES:
            self._add(_JSON_CATEGORIES, _choice_converter(member.values))
        elif kind == "Json":
            self._add(_JSON_CATEGORIES, _json)
        elif kind in URL_NAMES:
            self._add(["str"], lambda data: encode(normalized_url(kind, msgpack.decode(data))))
        elif kind in WRAPPED_TYPES:
            self._add([WRAPPED_TYPES[kind].__name__], _scalar_converter(WRAPPED_TYPES[kind]))
        elif kind in SCALARS:
            self._add([kind if kind in _CATEGORIES.values() else "str"], _scalar_converter(SCALARS[kind]))
            if SCALARS[kind] in (datetime, time):
                self._add(["extension"], _extension_converter(SCALARS[kind]))
        else:
            category = "map" if kind == "dict" else "array"
            self._add([category], _ContainerCheck(self._where, member, part_infos(info, category)).convert)

    def checked(self, data: bytes) -> bytes:
        """Returns the value as it is to be stored."""
        self._check_whole(data)
        return self.convert(data)

    def _check_whole(self, data: bytes) -> None:
        try:
            is_whole = len(_read_raw(data)) == len(data)
        except _DECODING_ERRORS:
            is_whole = False
        if not is_whole:
            raise InvalidValue(f"{self._where} is not one MessagePack value")

    def convert(self, data: bytes) -> bytes:
        """Like `checked`, for a part of a value that is known to be MessagePack."""
        category = _CATEGORIES[data[0]]
        reason = "" if category in self._converters else f", not {category}"
        for convert in self._converters.get(category, ()):
            try:
                return convert(data)
            except _OtherMember:
                pass
            except _DECODING_ERRORS as error:
                reason = f": {error}"
        raise InvalidValue(f"{self._where} must be {type_text(self._members):.{_MAX_TYPE_CHARS}}{reason}")

    def merged(self, stored: bytes, fields: dict[str, bytes]) -> bytes:
        """Replaces some fields of a stored record. All others keep their bytes."""
        for record in self._records:
            if record.category == _CATEGORIES[stored[0]] and (values := record.read(stored)) is not None:
                return record.merged(values, fields)
        raise InvalidValue(f"this value of {self._where} has no named fields")

    def overlaid(self, stored: bytes, data: bytes) -> bytes:
        """Like `checked`, but a stored record of the same kind, or a stored dict, supplies what the value lacks."""
        self._check_whole(data)
        category = _CATEGORIES[data[0]]
        if category != _CATEGORIES[stored[0]]:
            return self.convert(data)

        for record in self._records:
            try:
                given = record.read(data) if record.category == category else None
            except _DECODING_ERRORS:  # `convert` explains it
                continue
            if given is not None:
                values = record.read(stored)
                return self.convert(data) if values is None else record.overlaid(values, given)

        data = self.convert(data)
        return _joined_maps(stored, data) if category == "map" else data


class _ContainerCheck:
    def __init__(self, where: str, member: Member, infos: list[seen.Type]) -> None:
        self._kind = member.kind
        self._parts = [ValueCheck(f"{where}[…]", *types) for types in zip_longest(member.items, infos)]

    def convert(self, data: bytes) -> bytes:
        items = map_as_array(data)[1] if self._kind == "dict" else _read_array(data)
        if self._kind == "tuple" and len(items) != len(self._parts):
            raise ValueError(f"it has {len(items)} items")
        parts = [part.convert(bytes(item)) for part, item in zip(cycle(self._parts), items)]

        if self._kind == "dict":
            return b"".join([_map_header(len(parts) // 2), *parts])
        return encode(list(map(Raw, parts)))


class _Default:
    """The default of a field in the leader's class."""

    def __init__(self, where: str, field: seen.Field) -> None:
        self._where, self._field = where, field

    def encoded(self) -> bytes:
        try:
            factory = self._field.default_factory
            return self._constant if factory is NODEFAULT else self._encode(factory())
        except (TypeError, ValueError, msgspec.MsgspecError) as error:
            raise InvalidValue(f"{self._where} is missing, and its default cannot be stored: {error}") from None

    @cached_property
    def _constant(self) -> bytes:
        return self._encode(self._field.default)

    @cached_property
    def _encode(self) -> Callable[[Any], bytes]:
        return DatastoreRowEncoder(analyze_type(with_any_as_json(annotation_of(self._field.type)))).encode


class _RecordCheck:
    def __init__(self, where: str, member: Member, info: Any) -> None:
        self._where = where
        self._member = member
        self.category = "array" if member.is_array else "map"

        declared: dict[str, seen.Field] = {one.encode_name: one for one in getattr(info, "fields", ())}
        types = {name: field.type for name, field in declared.items()}
        self._fields = {
            one.name: ValueCheck(f"{where}.{one.name}", one.type, types.get(one.name)) for one in member.fields
        }
        self._defaults = {name: _Default(f"{where}.{name}", one) for name, one in declared.items() if _has_default(one)}
        self._required = [one.name for one in member.fields if _is_required(one, declared.get(one.name))]
        #: The order in which a command writes the fields.
        self._order = sorted(declared) if member.is_model else list(declared)

    def convert(self, data: bytes) -> bytes:
        values = self.read(data)
        if values is None:
            raise _OtherMember

        unset = self._take_unset(values)
        values = {name: self._field(name).convert(value) for name, value in values.items() if value != OMITTED}
        for name in self._defaults.keys() - values.keys():
            values[name] = self._defaults[name].encoded()
            if self._member.is_model:
                unset.add(name)

        for name in self._required:
            if name not in values:
                raise InvalidValue(f"{self._where}.{name} is missing, and has no default")
        return self._write({name: values[name] for name in self._order if name in values} | values, unset)

    def merged(self, values: dict[str, bytes], fields: dict[str, bytes]) -> bytes:
        unset = self._take_unset(values) - fields.keys()
        values |= {name: self._field(name).checked(value) for name, value in fields.items()}
        return self._write(values, unset)

    def overlaid(self, values: dict[str, bytes], given: dict[str, bytes]) -> bytes:
        """Like `merged`, with the fields of another record."""
        unset = self._take_unset(given)
        given = {name: self._field(name).convert(value) for name, value in given.items() if value != OMITTED}
        unset |= self._take_unset(values) - given.keys()
        return self._write(values | given, unset)

    def read(self, data: bytes) -> dict[str, bytes] | None:
        """Returns the encoded fields, or None if the record has another tag."""
        tag_field, tag = self._member.tag or (None, None)
        if self._member.is_array:
            items = _read_array(data)
            found = items.pop(0) if items and tag_field is not None else None
            values = dict(zip(self._fields, items))
        else:
            values = _read_map(data)
            found = None if tag_field is None else values.get(tag_field)
            for key in {tag_field, MODEL_KEY if self._member.is_model else None} - self._fields.keys():
                values.pop(key, None)  # type: ignore[arg-type]
            items = []

        if tag_field is not None and (found is None or encode(msgpack.decode(found)) != encode(tag)):
            return None
        if len(items) > len(self._fields):
            raise InvalidValue(f"{self._where} has {len(items)} items, but only {len(self._fields)} fields")
        return {name: bytes(value) for name, value in values.items()}

    def _field(self, name: str) -> ValueCheck:
        if name not in self._fields:
            raise InvalidValue(f"{self._where} has no field {name!r:.100} (it has: {', '.join(self._fields)})")
        return self._fields[name]

    def _take_unset(self, values: dict[str, bytes]) -> set[str]:
        """Removes and returns the names that are not in a model's `model_fields_set`."""
        if not self._member.is_model or UNSET_KEY not in values:
            return set()
        names = _read_names(values.pop(UNSET_KEY))
        for name in names:
            self._field(name)
        return set(names)

    def _write(self, values: dict[str, bytes], unset: set[str]) -> bytes:
        member = self._member
        if member.is_array:
            length = max((number + 1 for number, name in enumerate(self._fields) if name in values), default=0)
            items = [Raw(values.get(field.name) or field.default or b"") for field in member.fields[:length]]
            return encode(items if member.tag is None else [member.tag[1], *items])

        fields: dict[str, Any] = {} if member.tag is None else dict([member.tag])
        fields |= {name: Raw(value) for name, value in values.items()}
        if unset:
            fields[UNSET_KEY] = sorted(unset)
        return encode(fields)


def _has_default(field: seen.Field) -> bool:
    return field.default is not NODEFAULT or field.default_factory is not NODEFAULT


def _is_required(stored: Field, declared: seen.Field | None) -> bool:
    """The recorded default is for old rows, so it does not count once the class has removed its own."""
    return stored.default is None and not stored.is_optional if declared is None else declared.required


def _joined_maps(*maps: bytes) -> bytes:
    """The last value of a key wins."""
    entries = {bytes(key): value for data in maps for key, value in batched(map_as_array(data)[1], 2, strict=True)}
    return b"".join([_map_header(len(entries)), *chain.from_iterable(entries.items())])


def _map_header(length: int) -> bytes:
    if length < 16:
        return bytes((0x80 + length,))
    return b"\xde" + length.to_bytes(2, "big") if length < 1 << 16 else b"\xdf" + length.to_bytes(4, "big")


# ---- values without parts --------------------------------------------------------------------------------------------


def _stored(value: Any) -> bytes:
    return encode(ordered(value, digits=True, offsets=True, times=EXACT_TIMES.replace))


def _scalar_converter(cls: Any) -> _Convert:
    decode = msgpack.Decoder(cls).decode
    write: Callable[[Any], bytes] = _stored if cls is datetime else encode
    return lambda data: write(decode(data))


def _extension_converter(cls: type[Any]) -> _Convert:
    def convert(data: bytes) -> bytes:
        value = decode_with_zones(data)
        if type(value) is not cls:
            raise _OtherMember
        return _stored(value)

    return convert


def _choice_converter(values: list[Any]) -> _Convert:
    choices = set(map(_stored, values))

    def convert(data: bytes) -> bytes:
        if (choice := encode(msgpack.decode(data))) not in choices:
            raise _OtherMember
        return choice

    return convert


def _large_int(data: bytes) -> bytes:
    """Only an int beyond 64 bits is stored as text."""
    text = msgpack.decode(data)
    if not _DIGITS.fullmatch(text) or (stored := _stored(_read_digits(data))) != encode(text):
        raise _OtherMember
    return stored


def _json(data: bytes) -> bytes:
    return encode(_read_json(data))
