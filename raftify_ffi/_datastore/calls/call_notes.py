"""What a caller tells the node about its own release, beside the arguments (docs/reference/call-format.md).

It travels with every call. If the node had to ask for it, later commands of the session would pass the one that is resent.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import msgpack

from ..._values.codec.zones import without_zones
from .call_shapes import Record, Shape


class CallerNote(msgspec.Struct, omit_defaults=True):
    """Each attribute is keyed by place."""

    #: The encodings of each constant default.
    defaults: dict[str, list[msgspec.Raw]] = {}
    #: The names of the fields of each record that is encoded as an array.
    positions: dict[str, list[str]] = {}
    #: The members of enums whose values are integers, because `auto()` renumbers them.
    members: dict[str, dict[str, int]] = {}
    #: The fields of each record.
    fields: dict[str, list[str]] = {}
    #: The retired fields of the records in the arguments, whose stored values the caller gives up.
    retired: dict[str, list[str]] = {}

    def is_default(self, place: str, data: bytes | msgspec.Raw) -> bool:
        return any(is_same_value(data, default) for default in self.defaults.get(place, ()))

    def lacks(self, record: Record, name: str) -> bool:
        """Whether the caller's release lacks a field that its call omits, and has not retired it."""
        if name in self.retired.get(record.place, ()):
            return False
        declared = self.fields.get(record.place)
        return not record.may_omit(name) if declared is None else name not in declared

    def further_fields(self, record: Record) -> list[str]:
        """Returns the fields that only the caller's release has."""
        return [name for name in self.fields.get(record.place, ()) if name not in record.fields]

    def conflicts(self, other: CallerNote) -> Iterator[str]:
        """Describes where the same bytes mean different things to the caller and to the node, which has `other`."""
        for place, names in self.positions.items():
            for ours, theirs in zip(names, other.positions.get(place, ())):
                if ours != theirs:
                    yield f"has `{place}.{theirs}` in the position of the caller's `{place}.{ours}`"

        for place, members in self.members.items():
            for name, value in other.members.get(place, {}).items():
                if members.get(name, value) != value:
                    yield f"gives the member {name} in `{place}` the value {value}, and the caller {members[name]}"


def is_same_value(first: bytes | msgspec.Raw, second: bytes | msgspec.Raw) -> bool:
    """Only the first may have time zones."""
    if bytes(first) == bytes(second):
        return True
    with suppress(TypeError, ValueError, RecursionError, msgspec.MsgspecError):
        return bool(msgpack.decode(without_zones(first)) == msgpack.decode(second))
    return False


def _names_in(record: Record) -> list[str]:
    """Releases that only order their fields differently get the same list."""
    return list(record.fields) if record.is_array else sorted(record.fields)


def note_of(arguments: Shape, result: Shape, retired: Collection[str]) -> CallerNote:
    note = CallerNote()
    for record in (*arguments.all_records, *result.all_records):
        for one in record.fields.values():
            if one.has_constant_default:
                note.defaults[one.shape.place] = list(map(msgspec.Raw, one.spellings_of_default))
        if record.cls is not None:
            note.fields[record.place] = _names_in(record)

    for record in arguments.all_records:
        prefix = record.entry_for("")
        given_up = sorted(entry.removeprefix(prefix) for entry in retired if entry.startswith(prefix))
        if record.cls is not None and given_up:
            note.retired[record.place] = given_up

    for shape in (*arguments.within(), *result.within()):
        note.positions |= {record.place: list(record.fields) for record in shape.records if record.is_array}
        members: dict[str, Any] = {name: one.value for cls in shape.enums for name, one in cls.__members__.items()}
        if numbered := {name: value for name, value in members.items() if isinstance(value, int)}:
            note.members[shape.place] = numbered
    return note
