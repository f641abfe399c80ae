"""What a caller tells the node about its own release, beside the arguments (docs/reference/call-format.md).

It travels with every call. If the node had to ask for it, later commands of the session would pass the one that is resent.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import msgpack

from ..._values.codec.zones import without_zones
from .call_shapes import Shape


class CallerNote(msgspec.Struct, omit_defaults=True):
    """Each attribute is keyed by place."""

    #: The encodings of each constant default in the arguments.
    defaults: dict[str, list[msgspec.Raw]] = {}
    #: The names of the fields of each record that is encoded as an array.
    positions: dict[str, list[str]] = {}
    #: The members of enums whose values are integers, because `auto()` renumbers them.
    members: dict[str, dict[str, int]] = {}

    def is_default(self, place: str, data: msgspec.Raw) -> bool:
        return any(_is_equal(data, default) for default in self.defaults.get(place, ()))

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


def _is_equal(first: msgspec.Raw, second: msgspec.Raw) -> bool:
    if first == second:
        return True
    with suppress(TypeError, ValueError, RecursionError, msgspec.MsgspecError):
        return bool(msgpack.decode(without_zones(first)) == msgpack.decode(second))
    return False


def note_of(arguments: Shape, result: Shape) -> CallerNote:
    note = CallerNote()
    for shape in arguments.within():
        for record in shape.records:
            for one in record.fields.values():
                if one.has_constant_default:
                    note.defaults[one.shape.place] = list(map(msgspec.Raw, one.spellings_of_default()))

    for shape in (*arguments.within(), *result.within()):
        note.positions |= {record.place: list(record.fields) for record in shape.records if record.is_array}
        members: dict[str, Any] = {name: one.value for cls in shape.enums for name, one in cls.__members__.items()}
        if numbered := {name: value for name, value in members.items() if isinstance(value, int)}:
            note.members[shape.place] = numbered
    return note
