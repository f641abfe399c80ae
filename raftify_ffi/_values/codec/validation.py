"""Traverses values, and checks that an untrusted call has exactly the fields that its types declare.

msgspec ignores unknown fields of a dataclass, and lets the class supply defaults for missing ones. Without this check,
a call and the state that it produces would change their meaning when the application changes a default.
"""

import dataclasses
import gc
from collections import Counter
from collections.abc import Hashable, Iterator
from itertools import chain
from operator import attrgetter
from typing import Any, Final

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._context.moment import replays_format_before
from ..._formats import OBJECT_TYPES_FORMAT
from ..._util.stored_objects import Objects
from ..types.added_values import types_within
from ..types.records import class_of, is_plain_record, slot_fields
from ..types.type_info import bare
from .compare import field_names, is_model_class

#: The containers whose contents Python can list without running their code.
_CONTAINERS: Final = (dict, list, tuple, set, frozenset)


def contents(value: Any, enters_models: Objects = True) -> Iterator[tuple[type, list[Any]]]:
    """Yields the value and everything in it, breadth first, grouped by type."""
    level = [value]
    while level:
        below: list[Any] = []
        for kind, ones in _by_type(level).items():
            if issubclass(kind, type):
                continue  # an object refers to its class, too
            yield kind, ones
            if issubclass(kind, _CONTAINERS) or (kind is frozendict and not replays_format_before(OBJECT_TYPES_FORMAT)):
                # For a dict these are its values, and its keys unless it has only ever had str keys.
                below += gc.get_referents(*ones)
            elif is_model_class(kind):
                below += [item for one in ones if enters_models for item in _values_of_model(one)]
            elif names := field_names(kind):
                values = map(attrgetter(*names), ones)
                below += values if len(names) == 1 else chain.from_iterable(values)
        level = below


def _values_of_model(model: Any) -> list[Any]:
    """A model from `model_construct` may lack fields."""
    values = list(map(model.__dict__.get, field_names(type(model)) or ()))
    return [*values, model.model_extra] if model.__pydantic_extra__ else values


def _by_type(values: list[Any]) -> dict[type, list[Any]]:
    kinds = dict.fromkeys(map(type, values))
    if len(kinds) == 1:
        return dict.fromkeys(kinds, values)

    groups: dict[type, list[Any]] = {kind: [] for kind in kinds}
    for value in values:
        groups[type(value)].append(value)
    return groups


def _check_defaults(read: Any, accepts_slots: bool) -> None:
    """Raises `ValueError` if a dataclass field was not sent, in which case the instance lacks that attribute."""
    for kind, ones in contents(read):
        if dataclasses.is_dataclass(kind) and hasattr(ones[0], "__dict__"):
            names = {field.name for field in dataclasses.fields(kind)}
            if accepts_slots:
                names -= slot_fields(kind)  # decoding fills these in, so `compare_shapes` notices their absence
            for one in ones:
                if not names <= one.__dict__.keys():
                    raise ValueError(f"unknown or missing: {', '.join(sorted(names - one.__dict__.keys()))}")


def _shape(data: bytes) -> Counter[Hashable]:
    """Counts the keys and length of each map, and the length of each list. Order is ignored, because the order of a set
    differs between nodes.
    """
    found: Counter[Hashable] = Counter()
    level: list[Any] = [msgpack.decode(data)]
    while level:
        below: list[Any] = []
        for one in level:
            if isinstance(one, dict):
                found[frozenset(key for key in one if isinstance(key, str)), len(one)] += 1
                below += one.keys()
                below += one.values()
            elif isinstance(one, (list, tuple)):
                found[len(one)] += 1
                below += one
        level = below
    return found


def keeps_shape(info: seen.Type) -> bool:
    """Whether all complete data of this type (`complete.py`) passes `check_shape`."""
    return all(_keeps_shape(one) for one, _, _ in types_within(info))


def _keeps_shape(info: seen.Type) -> bool:
    if isinstance(info, (seen.SetType, seen.FrozenSetType)):
        return False  # the data may repeat an item
    if isinstance(info, seen.DictType):
        return isinstance(bare(info.key_type), (seen.StrType, seen.IntType))  # others have several spellings
    if isinstance(info, (seen.DataclassType, seen.StructType, seen.NamedTupleType)):
        cls = class_of(info)
        return is_plain_record(cls) and not hasattr(cls, "__post_init__")
    return True


def check_shape(sent: bytes | memoryview | msgspec.Raw, read: Any, again: bytes, accepts_slots: bool = False) -> None:
    """Raises `ValueError` if the arguments that were sent have unknown or missing fields. `again` is the decoded value,
    re-encoded. Without `accepts_slots`, the slots of a dataclass that also has a `__dict__` count as missing.
    """
    _check_defaults(read, accepts_slots)
    compare_shapes(sent, again)


def compare_shapes(sent: bytes | memoryview | msgspec.Raw, again: bytes) -> None:
    """Like `check_shape`, for a decoded value whose dataclasses are known to have all their fields."""
    if (data := bytes(sent)) == again:
        return
    theirs, ours = _shape(data), _shape(again)
    if theirs != ours:
        names = [
            {name for one in shape if isinstance(one, tuple) for name in one[0]}
            for shape in (theirs - ours, ours - theirs)
        ]
        raise ValueError(f"unknown or missing: {', '.join(sorted(names[0] ^ names[1])) or 'an item of a list'}")
