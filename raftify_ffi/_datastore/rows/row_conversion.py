"""Pairs a release's type of a row with the stored one, and converts encoded rows between the two.

A stored record may lack fields, which then have their recorded defaults, and may have fields that the release does not
declare. The conversions leave all other bytes as they are, so time zones and large ints pass through unchanged.
"""

from collections.abc import Callable, Iterator
from functools import cached_property
from itertools import cycle
from typing import Any, Final, NamedTuple

from msgspec import NODEFAULT, Raw, msgpack
from msgspec import inspect as seen

from ..._util.models import UNSET_KEY
from ..._values.codec.compare import is_immutable
from ..._values.codec.row_codec import unconstrained_decoder
from ..._values.types.additions import map_as_array
from ..._values.types.annotations import analyze_type
from ..._values.types.defaults import encode_default
from ..._values.types.records import class_of
from ..._values.types.renamed_types import declared_key
from ..._values.types.stored_types import NONE, RECORD, VALUES, Field, Member
from ..._values.types.type_info import annotation_of, flattened
from .unknown_value import absent_value, unreadable_value

_encode: Final = msgpack.Encoder().encode
_read_map: Final = msgpack.Decoder(dict[str, Raw]).decode
_read_array: Final = msgpack.Decoder(list[Raw]).decode
_read_names: Final = msgpack.Decoder(list[str]).decode

_ARRAY: Final = "array"
_MAP: Final = "map"
#: What an encoded value is, by its first byte.
_CATEGORIES: Final = {
    **dict.fromkeys([*range(0x80, 0x90), 0xDE, 0xDF], _MAP),
    **dict.fromkeys([*range(0x90, 0xA0), 0xDC, 0xDD], _ARRAY),
}
_SETS: Final = ("set", "frozenset")


class Entries(NamedTuple):
    """Some encoded fields of one record."""

    values: dict[str, bytes]
    #: The fields of a model that are not in its `model_fields_set`.
    unset: set[str]


class FoundRecord(NamedTuple):
    """One record within an encoded row."""

    type: StoredRecord
    #: Its object, or None if that cannot be identified.
    value: Any
    #: The fields that this release does not declare.
    unknown: Entries
    #: The other fields, apart from those that can contain records.
    plain: dict[str, bytes]
    #: The number of the record that has it as a field, -1 for the row itself, and None within a container.
    parent: int | None


class Part(NamedTuple):
    """An encoded value at one place in a row."""

    type: StoredType
    data: bytes
    #: Its object, or None if that cannot be identified.
    value: Any = None
    #: What says which thing it describes: the key of a dict's value, or the position in a tuple of fixed length.
    key: bytes | int | None = None


class StoredType:
    """A type at one place in a row. `info` has the stored names. Without it, there are no classes, only bytes."""

    def __init__(self, where: str, own: list[Member], stored: list[Member], info: seen.Type | None = None) -> None:
        self._where = where
        self._own, self._stored, self._info = own, stored, info
        self._unknown_values = _values_only_in(stored, own)
        self._records: dict[str, list[StoredRecord]] = {}
        #: The types of a container's parts, which repeat. A dict's parts are its keys and values in turn.
        self._parts: dict[str, list[StoredType]] = {}
        self._is_set = False

        counterparts = {one.identity: one for one in stored}
        for member in own:
            if member.kind == RECORD:
                record = StoredRecord(where, member, counterparts[member.identity], record_info(info, member))
                self._records.setdefault(_ARRAY if member.is_array else _MAP, []).append(record)
            elif member.items:
                self._add_container(member, counterparts[member.identity])

        records = [record for group in self._records.values() for record in group]
        inner = [part for parts in self._parts.values() for part in parts]
        inner += [field for record in records for field in record.fields.values()]
        #: The records, and the encoded values that this release lacks, at this place and within it.
        self.all_records: list[StoredRecord] = records + [record for one in inner for record in one.all_records]
        self.all_unknown_values: set[bytes] = set(self._unknown_values).union(
            *(one.all_unknown_values for one in inner)
        )
        #: The classes of all these records, and of the nested ones only.
        self.classes = frozenset(record.cls for record in self.all_records)
        self.inner_classes = frozenset(record.cls for record in self.all_records[len(records) :])

        # Without classes, it also sorts the fields of each record, so that equal values get equal bytes.
        converts_records = any(info is None or record.has_optional_fields for record in self.all_records)
        self._needs_conversion = converts_records or bool(self.all_unknown_values)

    def _add_container(self, own: Member, stored: Member) -> None:
        category = _MAP if own.kind == "dict" else _ARRAY
        infos = part_infos(self._info, category) or [None] * len(own.items)
        self._is_set |= own.kind in _SETS
        self._parts[category] = [
            StoredType(f"{self._where}[…]", *types) for types in zip(own.items, stored.items, infos, strict=True)
        ]

    @cached_property
    def without_classes(self) -> StoredType:
        """It writes fields in the order of the schema, and not in that of their declaration."""
        return StoredType(self._where, self._own, self._stored)

    # ---- converting --------------------------------------------------------------------------------------------------

    def to_own(self, data: bytes) -> bytes:
        """Returns a stored value with exactly this release's fields. Raises `Refused` for one that it lacks."""
        if not self._needs_conversion:
            return data
        if self._unknown_values and data in self._unknown_values:
            raise unreadable_value(self._where, self._unknown_values[data])

        if (record := self.record_of(data)) is None:
            return self._with_parts(data, StoredType.to_own)
        entries = record.read_stored(data)
        record.take_unknown(entries)
        record.check_required(entries)
        record.convert_fields(entries, StoredType.to_own)
        return record.write_own(entries)

    def to_stored(self, data: bytes) -> bytes:
        """Converts what this release has encoded."""
        if not self.all_records:
            return data

        if (record := self.record_of(data)) is None:
            return self._with_parts(data, StoredType.to_stored)
        entries = record.read_own(data)
        record.convert_fields(entries, StoredType.to_stored)
        return record.write_stored(entries)

    def with_unknown(self, data: bytes, unknown: Iterator[Entries | None]) -> bytes:
        """Replaces the unknown fields of each record in a stored value. `unknown` is in the order of `find_records`."""
        if not self.all_records:
            return data

        def convert(part: StoredType, encoded: bytes) -> bytes:
            return part.with_unknown(encoded, unknown)

        if (record := self.record_of(data)) is None:
            return self._with_parts(data, convert)
        entries = record.read_stored(data)
        record.take_unknown(entries)
        if (added := next(unknown)) is not None:
            entries.values.update(added.values)
            entries.unset.update(added.unset)
        record.convert_fields(entries, convert)
        return record.write_stored(entries)

    def record_of(self, data: bytes) -> StoredRecord | None:
        records = self._records.get(_CATEGORIES.get(data[0], ""), ())
        if len(records) == 1:
            return records[0]
        return next((record for record in records if record.has_tag_of(data)), None)

    def _split(self, data: bytes) -> tuple[bytes, list[tuple[StoredType, bytes]]]:
        """Returns the header of a container and its parts. Any other value is all header."""
        category = _CATEGORIES.get(data[0], "")
        if category not in self._parts:
            return data, []

        parts = list(map(bytes, map_as_array(data)[1] if category == _MAP else _read_array(data)))
        header = data[: len(data) - sum(map(len, parts))]
        return header, list(zip(cycle(self._parts[category]), parts))

    def _with_parts(self, data: bytes, convert: Callable[[StoredType, bytes], bytes]) -> bytes:
        header, parts = self._split(data)
        return b"".join([header, *(convert(*part) for part in parts)])

    # ---- finding the records -----------------------------------------------------------------------------------------

    def find_records(self, data: bytes, value: Any = None) -> list[FoundRecord]:
        """Lists the records in a stored row, outer ones first. `value` is the row's object, if there is one."""
        found: list[FoundRecord] = []
        self._find(data, value, -1, found)
        return found

    def _find(self, data: bytes, value: Any, parent: int | None, found: list[FoundRecord]) -> None:
        if not self.all_records:
            return

        if (record := self.record_of(data)) is None:
            for part in self.parts_of(data, value):
                part.type._find(part.data, part.value, None, found)
            return

        entries, number = record.read_stored(data), len(found)
        unknown = record.take_unknown(entries)
        plain = {name: entries.values[name] for name in record.plain_fields if name in entries.values}
        found.append(FoundRecord(record, value, unknown, plain, parent))
        for name, field in record.fields.items():
            if field.all_records and name in entries.values:
                field._find(entries.values[name], record.field_of(value, name), number, found)

    def parts_of(self, data: bytes, container: Any) -> list[Part]:
        """Returns the parts of a container that can have records. Any other value has none."""
        _, parts = self._split(data)
        category = _CATEGORIES.get(data[0], "")
        keys: list[bytes | int | None] = [None] * len(parts)
        if category == _MAP and parts and not self._parts[_MAP][0].all_records:
            keys[1::2] = [key for _, key in parts[::2]]
        elif category == _ARRAY and len(self._parts.get(_ARRAY, ())) > 1:
            keys[:] = range(len(parts))

        described = zip(parts, self._objects_of(parts, container), keys)
        return [Part(*part, value, key) for part, value, key in described if part[0].all_records]

    def _objects_of(self, parts: list[tuple[StoredType, bytes]], container: Any) -> list[Any]:
        """Returns a container's object for each encoded part. None has one if some differ only in unknown fields."""
        objects: list[Any] = []
        if isinstance(container, dict):
            objects = [one for entry in container.items() for one in entry]
        elif isinstance(container, (list, tuple)) and not self._is_set:
            objects = list(container)
        elif isinstance(container, (set, frozenset)) and len(container) == len(parts):
            by_value = {one: one for one in container}  # a set is encoded in another order
            objects = [by_value.get(part._decode(part.to_own(encoded))) for part, encoded in parts]
        return objects if len(objects) == len(parts) else [None] * len(parts)

    @cached_property
    def _decode(self) -> Callable[[bytes], Any]:
        return unconstrained_decoder(self._where, analyze_type(annotation_of(self._info)))


class StoredRecord:
    """A record type at one place in a row."""

    def __init__(self, where: str, own: Member, stored: Member, info: Any) -> None:
        self.where = where
        self.cls: Any = None if info is None else class_of(info)
        self._own, self._stored = own, stored
        self._recorded = {one.name: one for one in stored.fields}
        self._declared: dict[str, seen.Field] = {one.encode_name: one for one in getattr(info, "fields", ())}

        self.fields: dict[str, StoredType] = {}
        for field in own.fields:
            declared = self._declared.get(field.name)
            place = f"{where}.{field.name if declared is None else declared_key(declared)}"
            stored_type, field_info = self._recorded[field.name].type, None if declared is None else declared.type
            self.fields[field.name] = StoredType(place, field.type, stored_type, field_info)
        self.unknown = {name: field for name, field in self._recorded.items() if name not in self.fields}
        #: The fields that this release requires, although a stored record may lack them.
        self.newly_required = [
            one.name for one in own.fields if self._recorded[one.name].is_optional and not one.is_optional
        ]
        self.plain_fields = [name for name, field in self.fields.items() if not field.all_records]

        #: The order in which its encoder writes the fields.
        self._order = list(self.fields if own.is_model or info is None else self._declared)
        self._own_defaults = {one.name: one.default for one in own.fields if one.default}
        self.recorded_defaults = {one.name: one.default for one in stored.fields if one.default}

    @property
    def has_other_order(self) -> bool:
        """Whether a field of this release is at another position of the stored array."""
        return self._own.is_array and list(self._recorded)[: len(self.fields)] != list(self.fields)

    @property
    def has_other_defaults(self) -> bool:
        """Whether the class's own decoder could give a missing field anything but a copy of its recorded default."""
        if any(self._own_defaults.get(name) != self.recorded_defaults.get(name) for name in self.fields):
            return True
        shared = [] if self._own.is_model else [one.default for one in self._declared.values()]
        return not all(one is NODEFAULT or is_immutable(one) for one in shared)

    @property
    def has_optional_fields(self) -> bool:
        return bool(self.recorded_defaults or self.unknown or self.newly_required)

    def has_tag_of(self, data: bytes) -> bool:
        assert self._own.tag is not None  # otherwise it would be the only record of its union
        name, tag = self._own.tag
        encoded = _read_array(data)[0] if self._own.is_array else _read_map(data)[name]
        return bytes(encoded) == _encode(tag)

    def field_of(self, value: Any, name: str) -> Any:
        """A command may also assign a dict or a tuple with the record's fields."""
        if isinstance(value, dict):
            return value.get(declared_key(self._declared[name]))
        if isinstance(value, (list, tuple)):
            return dict(zip(self._order, value[self._own.tag is not None :])).get(name)
        return getattr(value, self._declared[name].name, None)

    # ---- its fields --------------------------------------------------------------------------------------------------

    def read_stored(self, data: bytes) -> Entries:
        return self._read(data, self._recorded, self.recorded_defaults)

    def read_own(self, data: bytes) -> Entries:
        """The encoder omits a default that only a dataclass holds, and not its instance."""
        return self._read(data, self.fields, self._own_defaults)

    def _read(self, data: bytes, names: dict[str, Any], defaults: dict[str, bytes]) -> Entries:
        if self._own.is_array:
            items = _read_array(data)[self._own.tag is not None :]
            values = dict(zip(names, map(bytes, items)))
        else:
            values = {name: bytes(value) for name, value in _read_map(data).items()}
        unset = set(_read_names(values.pop(UNSET_KEY))) if self._own.is_model and UNSET_KEY in values else set()

        for name in self.fields:
            if name not in values and name in defaults:
                values[name] = defaults[name]
                unset.add(name)
        return Entries(values, unset)

    def check_required(self, entries: Entries) -> None:
        for name in self.newly_required:
            if name not in entries.values:
                raise absent_value(self.fields[name]._where)

    def take_unknown(self, entries: Entries) -> Entries:
        """Removes and returns the fields that this release does not declare."""
        values = {name: entries.values.pop(name) for name in self.unknown if name in entries.values}
        unset = entries.unset & values.keys()
        entries.unset.difference_update(unset)
        return Entries(values, unset)

    def convert_fields(self, entries: Entries, convert: Callable[[StoredType, bytes], bytes]) -> None:
        for name, field in self.fields.items():
            if name in entries.values:
                entries.values[name] = convert(field, entries.values[name])

    def write_own(self, entries: Entries) -> bytes:
        return self._write(entries, self._order)

    def write_stored(self, entries: Entries) -> bytes:
        if self._own.is_array or self._own.is_model:
            return self._write(entries, list(self._recorded))
        return self._write(entries, [*self._order, *self.unknown])

    def _write(self, entries: Entries, order: list[str]) -> bytes:
        values, tag = entries.values, self._own.tag
        if self._own.is_array:
            length = max((number + 1 for number, name in enumerate(order) if name in values), default=0)
            items = [Raw(values.get(name) or self.recorded_defaults[name]) for name in order[:length]]
            return _encode(items if tag is None else [tag[1], *items])

        fields: dict[str, Any] = {} if tag is None else {tag[0]: tag[1]}
        fields |= {name: Raw(values[name]) for name in order if name in values}
        if self._own.is_model and entries.unset:
            fields[UNSET_KEY] = sorted(entries.unset)
        return _encode(fields)

    # ---- the fields that this release does not declare ---------------------------------------------------------------

    def fields_with_values(self, unknown: Entries) -> list[Field]:
        """Returns the unknown fields that do not have their recorded default."""
        return [self.unknown[name] for name, data in unknown.values.items() if not self._is_default(name, data)]

    def field_to_keep(self, unknown: Entries) -> str | None:
        """Returns a name such as `User.nick` if one of these values must not be lost."""
        kept = (one for one in self.fields_with_values(unknown) if not one.is_retired)
        return next((f"{self.cls.__name__}.{one.name}" for one in kept), None)

    def _is_default(self, name: str, data: bytes) -> bool:
        default = self.unknown[name].default
        if default is None or data == default:
            return data == default
        complete = self._unknown_types[name].to_own  # a record in the default may have gained fields since
        return complete(data) == complete(default)

    @cached_property
    def _unknown_types(self) -> dict[str, StoredType]:
        return {name: StoredType(name, field.type, field.type) for name, field in self.unknown.items()}


def _values_only_in(stored: list[Member], own: list[Member]) -> dict[bytes, Any]:
    """Returns the enum members, `Literal` values and None that only the stored union has, by their encodings."""
    kinds = {one.kind for one in own}
    if "Json" in kinds:
        return {}
    known = _values_of(own)
    added = {data: value for data, value in _values_of(stored).items() if data not in known}
    return {data: value for data, value in added.items() if type(value).__name__ not in kinds}  # as in `Color | str`


def _values_of(members: list[Member]) -> dict[bytes, Any]:
    values = [value for one in members if one.kind == VALUES for value in one.values]
    values += [None for one in members if one.kind == NONE]
    return {encode_default(value) or b"": value for value in values}


def record_info(info: seen.Type | None, member: Member) -> Any:
    tag = None if member.tag is None else member.tag[1]
    for one in [] if info is None else flattened(info):
        is_array = isinstance(one, seen.NamedTupleType) or getattr(one, "array_like", False)
        if hasattr(one, "fields") and is_array == member.is_array and getattr(one, "tag", None) == tag:
            return one
    return None


def part_infos(info: seen.Type | None, category: str) -> list[Any]:
    """A union has at most one container of each category."""
    for one in [] if info is None else flattened(info):
        if isinstance(one, seen.DictType) and category == _MAP:
            return [one.key_type, one.value_type]
        if isinstance(one, seen.TupleType) and category == _ARRAY:
            return list(one.item_types)
        if isinstance(one, seen.CollectionType) and category == _ARRAY:
            return [one.item_type]
    return []
