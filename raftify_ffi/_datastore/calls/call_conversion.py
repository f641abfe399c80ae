"""Converts the encoded arguments or result of another release to the types of this one.

It validates nothing. Whatever it does not recognize stays as it is, and the decoder then rejects it.
"""

import reprlib
from abc import ABC, abstractmethod
from collections.abc import Container, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Raw, msgpack

from ..._util.models import MODEL_KEY, UNSET_KEY
from ..._values.types.additions import map_as_array
from .call_notes import CallerNote, is_same_value
from .call_shapes import Record, RecordField, Shape

_encode: Final = msgpack.Encoder().encode
_read_map: Final = msgpack.Decoder(dict[str, Raw]).decode
_read_array: Final = msgpack.Decoder(list[Raw]).decode
_read_names: Final = msgpack.Decoder(list[str]).decode

#: The first bytes of MessagePack's values.
_NIL: Final = 0xC0
_MAPS: Final = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))
_ARRAYS: Final = frozenset((*range(0x90, 0xA0), 0xDC, 0xDD))


class Mismatch(Exception):
    """The data cannot be converted without a loss. The text continues a sentence about the reader's release."""


class _Conversion(ABC):
    """The walk that both directions share. The subclasses decide about each difference.

    `value` is the object that the data stands for, or None if that is not known.
    """

    def convert(self, data: Raw, shape: Shape, value: Any = None) -> Raw:
        first = memoryview(data)[0]
        if shape.takes_anything:
            return data
        if first in _MAPS:
            return self._map(data, shape, value)
        if first in _ARRAYS:
            return self._array(data, shape, value)

        if first == _NIL and not shape.takes_none:
            raise Mismatch(f"does not allow None for `{shape.place}`")
        if shape.values:
            self._check_choice(msgpack.decode(data), shape)
        return data

    def _check_choice(self, value: Any, shape: Shape) -> None:
        is_limited_string = type(value) is str and not shape.takes_strings
        is_limited_integer = type(value) is int and not shape.takes_integers
        if (is_limited_string or is_limited_integer) and not self._knows(value, shape):
            raise _unknown_value(value, shape)

    def _map(self, data: Raw, shape: Shape, value: Any) -> Raw:
        if shape.key_and_value is not None:
            header, entries = map_as_array(bytes(data))
            shapes = shape.key_and_value * (len(entries) // 2)
            return Raw(b"".join([header, *map(self.convert, entries, shapes, _parts_of(value, len(entries)))]))

        records = [record for record in shape.records if not record.is_array]
        if not records:
            return data
        fields = _read_map(data)
        record = records[0]
        if record.tag is not None:
            if record.tag[0] not in fields:
                return data
            record = _tagged(records, fields[record.tag[0]], shape)
        return Raw(_encode(self.convert_fields(fields, record, value)))

    def _array(self, data: Raw, shape: Shape, value: Any) -> Raw:
        items = _read_array(data)
        shapes = shape.items if shape.item is None else [shape.item] * len(items)
        if shapes is not None and len(shapes) == len(items):
            return Raw(_encode(list(map(self.convert, items, shapes, _parts_of(value, len(items))))))

        records = [record for record in shape.records if record.is_array]
        if not records:
            return data
        tag = [] if records[0].tag is None else items[:1]
        record = _tagged(records, tag[0], shape) if tag else records[0]
        values = items[len(tag) :]

        names = [*record.fields, *self._names_in(record)[len(record.fields) :]]
        names += map(str, range(len(names), len(values)))
        return Raw(_encode([*tag, *self.convert_fields(dict(zip(names, values)), record, value).values()]))

    def convert_fields(self, given: dict[str, Raw], record: Record, value: Any = None) -> dict[str, Any]:
        """Returns the fields in the order of their declaration. It consumes `given`."""
        converted: dict[str, Any] = {}
        if record.tag is not None and not record.is_array and record.tag[0] not in record.fields:
            converted[record.tag[0]] = given.pop(record.tag[0])
        if record.is_model:
            given.pop(MODEL_KEY, None)  # its class may be in a union elsewhere
        unset = set(_read_names(given.pop(UNSET_KEY))) if record.is_model and UNSET_KEY in given else set()

        unknown = [name for name in given if name not in record.fields]
        for name in unknown:
            self._drop(record, name, given, is_set=record.is_model and name not in unset)
            unset.discard(name)

        for name, one in record.fields.items():
            if name in given:
                part = value.get(one.attribute) if isinstance(value, dict) else getattr(value, one.attribute, None)
                converted[name] = self.convert(given[name], one.shape, part)
            elif not one.is_optional:
                converted[name] = Raw(self._fill(record, one, unknown))
                unset.add(name)

        if record.is_model and unset:
            converted[UNSET_KEY] = sorted(unset)
        return converted

    def _names_in(self, record: Record) -> list[str]:
        """Returns the writer's names for the items of a record that is an array, if they are known."""
        return []

    @abstractmethod
    def _knows(self, value: int | str, shape: Shape) -> bool:
        """Returns whether the value belongs to an enum or a `Literal` of the shape."""

    @abstractmethod
    def _drop(self, record: Record, name: str, given: dict[str, Raw], *, is_set: bool) -> None:
        """Raises `Mismatch` unless an unknown field may be dropped. `is_set` is about a model's `model_fields_set`."""

    @abstractmethod
    def _fill(self, record: Record, field: RecordField, unknown: list[str]) -> bytes:
        """Returns the value of a missing field, or raises `Mismatch`. `unknown` are the record's dropped fields."""


def _parts_of(container: Any, count: int) -> list[Any]:
    """Returns the objects for a container's encoded parts. A set is encoded in another order, so it has none."""
    parts = []
    if isinstance(container, Mapping):
        parts = [one for entry in container.items() for one in entry]
    elif isinstance(container, (list, tuple)):
        parts = list(container)
    return parts if len(parts) == count else [None] * count


def _tagged(records: list[Record], data: Raw, shape: Shape) -> Record:
    tag = msgpack.decode(data)
    for record in records:
        if record.tag is not None and record.tag[1] == tag:
            return record
    raise _unknown_value(tag, shape)


def _unknown_value(value: Any, shape: Shape) -> Mismatch:
    return Mismatch(f"does not know the value {reprlib.repr(value)} of `{shape.place}`")


@dataclass(eq=False)
class PartialRecord:
    """A record in the arguments, of which the caller's release lacks some fields."""

    #: Its position among the call's partial records.
    number: int
    record: Record
    value: Any
    #: The fields that the caller has sent, and the node's defaults for the others. None is an absent key.
    given: dict[str, bytes]
    defaults: dict[str, bytes | None]

    def is_default(self, name: str, stored: bytes | None) -> bool:
        default, declared = self.defaults[name], self.record.fields[name]
        if stored is None or default is None:
            return stored is default
        spellings = declared.spellings_of_default if declared.has_constant_default else []
        return any(is_same_value(stored, one) for one in (default, *spellings))


class DroppedField(NamedTuple):
    """An argument or a field that only the caller's release has, and that the call leaves at its default."""

    record: Record
    name: str


#: Stored values for the fields of partial records, by the record's number and the field's name.
type KeptValues = Mapping[tuple[int, str], bytes]


class ArgumentConversion(_Conversion):
    """Drops only what holds the caller's own default, or is `retired`. It fills in `kept`, and then the node's defaults."""

    def __init__(self, note: CallerNote, retired: Container[str], kept: KeptValues = frozendict()) -> None:
        self._note = note
        self._retired = retired
        self._kept = kept
        self.partial_records: list[PartialRecord] = []
        #: By place.
        self.dropped: dict[str, DroppedField] = {}

    def convert_fields(self, given: dict[str, Raw], record: Record, value: Any = None) -> dict[str, Any]:
        for name in self._note.further_fields(record):  # the call may also omit them
            self.dropped[record.place_of(name)] = DroppedField(record, name)
        lacking = self._lacking(record, given)
        if not lacking:
            return super().convert_fields(given, record, value)

        partial = PartialRecord(len(self.partial_records), record, value, {}, {})
        self.partial_records.append(partial)
        converted = super().convert_fields(given, record, value)
        partial.given = {name: bytes(converted[name]) for name in record.fields if name in given}
        partial.defaults = {name: bytes(converted[name]) if name in converted else None for name in lacking}

        kept = {name: Raw(data) for name in lacking if (data := self._kept.get((partial.number, name)))}
        if unset := [name for name in converted.pop(UNSET_KEY, ()) if name not in kept]:
            converted[UNSET_KEY] = unset
        return converted | kept

    def _lacking(self, record: Record, given: dict[str, Raw]) -> list[str]:
        """The default of an added argument is what the method means for older callers, so only records count."""
        omitted = [] if record.cls is None else [name for name in record.fields if name not in given]
        return [name for name in omitted if self._note.lacks(record, name)]

    def _names_in(self, record: Record) -> list[str]:
        return self._note.positions.get(record.place, [])

    def _knows(self, value: int | str, shape: Shape) -> bool:
        return value in shape.values  # an enum's `_missing_` would replace the caller's value

    def _drop(self, record: Record, name: str, given: dict[str, Raw], *, is_set: bool) -> None:
        # A caller that lacks the replacement of a retired field has no other place for the value.
        if record.cls is not None and record.entry_for(name) in self._retired and not self._lacking(record, given):
            return

        # A field that is set to its default may be meant to reset a stored value.
        place = record.place_of(name)
        if is_set or not self._note.is_default(place, given[name]):
            what = "field" if record.place else "argument"
            raise Mismatch(f"does not know the {what} `{place}`, which the call sets")
        self.dropped[place] = DroppedField(record, name)

    def _fill(self, record: Record, field: RecordField, unknown: list[str]) -> bytes:
        if field.make_default is not None:
            with suppress(TypeError, ValueError, msgspec.MsgspecError):  # a model's factory may need the other fields
                return field.encode_default()
        raise Mismatch(f"requires `{field.shape.place}`, which the call lacks")


class ResultConversion(_Conversion):
    """Drops all unknown fields, and fills in constant defaults. The schema rules out renames in the `stored` classes."""

    def __init__(self, stored: Container[type[Any] | None]) -> None:
        self._stored = stored

    def _knows(self, value: int | str, shape: Shape) -> bool:
        for cls in shape.enums:
            with suppress(ValueError):
                cls(value)  # its `_missing_` may accept values of later releases
                return True
        return value in shape.values

    def _drop(self, record: Record, name: str, given: dict[str, Raw], *, is_set: bool) -> None:
        pass

    def _fill(self, record: Record, field: RecordField, unknown: list[str]) -> bytes:
        if not field.has_constant_default:
            raise Mismatch(f"requires `{field.shape.place}`, which the result lacks")
        if unknown and record.cls not in self._stored:
            renamed = record.place_of(unknown[0])
            raise Mismatch(f"expects `{field.shape.place}`, which may have been renamed to `{renamed}`")
        return field.encode_default()
