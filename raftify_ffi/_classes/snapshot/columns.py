"""Copies a batch of values into columns, from which equal values can be built later.

A column is a sequence with the same field of many objects, or with the items of many containers. Copying into columns
runs in C, allocates nothing for each value, and measures the batch on the way.
"""

import enum
import gc
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import accumulate, chain, compress, islice, repeat
from operator import attrgetter, getitem, is_, itemgetter, ne
from typing import Any, Final
from uuid import UUID

import msgspec

from ..._util.collector import untracked
from ..._util.models import FIELDS_SET_SLOT, model_builder
from ..._util.wrapped_values import wrapper_name
from ..._values.codec.compare import field_names, has_extra_attributes, is_frozen, is_model_class
from .parts import PartValues

_SCALARS: Final = frozenset(
    (type(None), bool, int, float, str, bytes, datetime, date, time, timedelta, Decimal, UUID, msgspec.UnsetType)
)
#: Tuples of up to this length are copied by position, so that each column has one type.
_MAX_TUPLE_COLUMNS: Final = 16

#: Returns the values of a column.
Build = Callable[[], Sequence[Any]]


class TooLarge(Exception):
    """The batch exceeds a limit."""


class Unchanged:
    """A column that is kept by reference."""

    def __init__(self, values: Sequence[Any]) -> None:
        self._values = untracked(values)

    def __call__(self) -> Sequence[Any]:
        return self._values


class Columns:
    """Copies one batch. `path` arguments identify a column within the values."""

    #: Whether a mutable container is kept by reference if all its items are.
    _KEEPS_CONTAINERS = False

    def __init__(self, max_objects: int, max_bytes: int) -> None:
        self._max_objects, self._max_bytes = max_objects, max_bytes
        self._objects = self._bytes = 0
        #: False if an object could not be copied. The result then refers to the original, which may change.
        self.is_complete = True

    @property
    def load(self) -> float:
        """The fraction of the limits that the batch uses."""
        return max(self._objects / self._max_objects, self._bytes / self._max_bytes)

    def copy(self, values: Sequence[Any], path: str = "") -> Build:
        """Copies the values. Raises `TooLarge`, after a bounded amount of work, if they exceed the limits."""
        self._reserve(len(values))
        self._objects += len(values)
        kinds = set(map(type, values))
        if len(kinds) == 1:
            return self._of_type(kinds.pop(), values, path)
        types = untracked(map(type, values))
        builds = {
            kind: self._of_type(kind, tuple(compress(values, map(is_, types, repeat(kind)))), path) for kind in kinds
        }
        if all(isinstance(build, Unchanged) for build in builds.values()):
            return Unchanged(values)

        def merge() -> Sequence[Any]:
            sources = {kind: iter(build()) for kind, build in builds.items()}
            return tuple(map(next, map(sources.__getitem__, types)))

        return merge

    def _reserve(self, objects: int) -> None:
        if self._objects + objects > self._max_objects or self._bytes > self._max_bytes:
            raise TooLarge

    def _of_type(self, kind: Any, values: Sequence[Any], path: str) -> Build:
        if kind in _SCALARS or issubclass(kind, enum.Enum) or wrapper_name(kind) is not None:
            return self._scalars(kind, values, path)
        if kind is tuple or (issubclass(kind, tuple) and hasattr(kind, "_fields") and not kind.__dictoffset__):
            lengths = set(map(len, values))
            if len(lengths) == 1 and 0 < (length := lengths.pop()) <= _MAX_TUPLE_COLUMNS:
                return self._records(kind, values, [itemgetter(at) for at in range(length)], path)
            return self._containers(kind, values, path)
        if kind is frozendict:
            thawed = self._containers(dict, tuple(map(dict, values)), path)
            return lambda: tuple(map(frozendict, thawed()))
        if kind in (dict, PartValues, list, set, frozenset):
            return self._containers(kind, values, path)
        if is_model_class(kind):
            with suppress(AttributeError):  # the read-back check reports it
                build = self._models(kind, values, path)
                if self._can_rebuild(kind, values, 0):
                    return build
        elif names := field_names(kind):
            try:
                build = self._records(kind, values, list(map(attrgetter, names)), path)
                if self._can_rebuild(kind, values, len(names)):
                    return build
            except AttributeError:
                pass  # the read-back check reports it
        elif issubclass(kind, (dict, list, tuple, set, frozenset)):
            self._containers(dict if issubclass(kind, dict) else list, values, path)  # only for its size
        self.is_complete = False
        return Unchanged(values)

    def _scalars(self, kind: type, values: Sequence[Any], path: str) -> Build:
        if kind is str or kind is bytes:
            self._bytes += sum(map(len, values))
            self._reserve(0)
        return Unchanged(values)

    def _containers(self, kind: Any, values: Sequence[Any], path: str) -> Build:
        lengths = untracked(map(len, values))
        self._reserve(sum(lengths))
        items = self.copy(_flattened(values), f"{path}[]")
        if kind is dict or kind is PartValues:
            mapped = self.copy(_flattened(tuple(map(kind.values, values))), f"{path}{{}}")
            if self._KEEPS_CONTAINERS and isinstance(items, Unchanged) and isinstance(mapped, Unchanged):
                return Unchanged(values)
            return lambda: tuple(map(dict, map(islice, repeat(zip(items(), mapped())), lengths)))
        if isinstance(items, Unchanged) and (self._KEEPS_CONTAINERS or issubclass(kind, (tuple, frozenset))):
            return Unchanged(values)

        def build() -> Sequence[Any]:
            spans = map(slice, accumulate(lengths, initial=0), accumulate(lengths))
            if kind is list:
                return tuple(map(getitem, repeat(list(items())), spans))
            contents = map(tuple(items()).__getitem__, spans)
            return tuple(map(tuple.__new__, repeat(kind), contents) if issubclass(kind, tuple) else map(kind, contents))

        return build

    def _records(self, kind: Any, values: Sequence[Any], getters: Sequence[Callable[[Any], Any]], path: str) -> Build:
        fields = [self.copy(tuple(map(get, values)), f"{path}.{at}") for at, get in enumerate(getters)]
        # Encoding an object creates its `__dict__`, which would then use memory permanently. So even frozen objects
        # that can have one are copied.
        if is_frozen(kind) and not kind.__dictoffset__ and all(isinstance(one, Unchanged) for one in fields):
            return Unchanged(values)
        return lambda: self._build_records(kind, [build() for build in fields])

    def _models(self, kind: Any, models: Sequence[Any], path: str) -> Build:
        names = field_names(kind) or ()
        fields = [self.copy(tuple(map(attrgetter(name), models)), f"{path}.{at}") for at, name in enumerate(names)]
        # Most models of a column have one of a few sets.
        distinct: dict[frozenset[str], frozenset[str]] = {}
        sets: Sequence[Any] = tuple(map(frozenset, map(attrgetter(FIELDS_SET_SLOT), models)))
        sets = untracked(map(distinct.setdefault, sets, sets))

        new_model = model_builder(kind)

        def build() -> Sequence[Any]:
            rows = zip(sets, *(column() for column in fields))
            return tuple(new_model(kind, dict(zip(names, row)), set(fields_set)) for fields_set, *row in rows)

        return build

    def _can_rebuild(self, kind: Any, records: Sequence[Any], fields: int) -> bool:
        """Whether the fields are all there is to these records, and building one runs no code of the application."""
        if issubclass(kind, msgspec.Struct):
            return not hasattr(kind, "__post_init__") and not kind.__struct_config__.dict
        if kind.__new__ is not object.__new__ or hasattr(kind, "__del__"):
            return False
        return not has_extra_attributes(kind, list(with_dict(kind, records, fields)))

    def _build_records(self, kind: Any, fields: list[Sequence[Any]]) -> Sequence[Any]:
        if issubclass(kind, tuple):
            return tuple(zip(*fields) if kind is tuple else map(tuple.__new__, repeat(kind), zip(*fields)))
        names = field_names(kind) or ()
        if issubclass(kind, msgspec.Struct):
            return tuple(kind(**dict(zip(names, row))) for row in zip(*fields))
        records = tuple(map(object.__new__, repeat(kind, len(fields[0]))))
        # Where the two do the same, `setattr` is several times faster.
        assign = setattr if kind.__setattr__ is object.__setattr__ else object.__setattr__
        for name, column in zip(names, fields):
            deque(map(assign, records, repeat(name), column), maxlen=0)
        return records


def _flattened(collections: Sequence[Any]) -> Sequence[Any]:
    return tuple(collections[0] if len(collections) == 1 else chain.from_iterable(collections))


def with_dict(kind: Any, records: Sequence[Any], fields: int) -> Iterator[Any]:
    """Leaves out the records that store exactly their fields inline, because `vars` would create their `__dict__`."""
    if not kind.__dictoffset__ or is_model_class(kind):
        return iter(records)
    if not all(field.init for field in kind.__dataclass_fields__.values()):
        return iter(records)
    # Such a record refers to its fields and its class. Any other refers to more, or to its `__dict__` and its class.
    if fields > 1:
        counts = map(len, map(gc.get_referents, records))
        return compress(records, map(ne, counts, repeat(fields + 1)))
    return (
        record
        for record, referents in zip(records, map(gc.get_referents, records))
        if len(referents) != 2 or dict in map(type, referents)
    )
