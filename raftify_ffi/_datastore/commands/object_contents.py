"""`SavedContents`: what the mutable objects within some values refer to, so that a change can be found or undone in place."""

import dataclasses
import enum
import functools
from collections import OrderedDict, deque
from collections.abc import Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from operator import is_
from typing import Any, Final, NamedTuple
from uuid import UUID

from ..._classes.definition.replicated import Replicated
from ..._tables.typed import Table
from ..._util.models import FIELDS_SET_SLOT
from ..._util.wrapped_values import wrapper_name
from ..._values.codec.compare import difference, field_names, is_immutable, is_model_class

_MISSING: Final[Any] = dataclasses.MISSING
_COMMON_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes, Decimal, UUID, datetime))
_PLAIN_TYPES: Final = (*_COMMON_SCALARS, date, time, timedelta, enum.Enum, Replicated, Table)
#: Subclasses come first. Their base's methods would corrupt them.
_CONTAINERS: Final = (OrderedDict, dict, frozendict, list, set, deque, bytearray, tuple, frozenset)


class _Container(NamedTuple):
    base: Any

    def contents(self, container: Any) -> list[Any]:
        if issubclass(self.base, (dict, frozendict)):
            return [*self.base.keys(container), *self.base.values(container)]
        return list(self.base.__iter__(container))

    def restore(self, container: Any, contents: list[Any]) -> None:
        self.base.clear(container)
        if issubclass(self.base, dict):
            middle = len(contents) // 2
            self.base.update(container, zip(contents[:middle], contents[middle:]))
        elif self.base is set:
            set.update(container, contents)
        else:
            self.base.extend(container, contents)


class _Record(NamedTuple):
    names: tuple[str, ...]

    def contents(self, record: Any) -> list[Any]:
        return [getattr(record, name, _MISSING) for name in self.names]

    def restore(self, record: Any, contents: list[Any]) -> None:
        for name, value in zip(self.names, contents):
            if value is getattr(record, name, _MISSING):
                continue
            if value is _MISSING:
                object.__delattr__(record, name)
            else:
                object.__setattr__(record, name, value)


class _Leaf(enum.Enum):
    #: It cannot lead to a held row, other than through its table.
    PLAIN = enum.auto()
    OPAQUE = enum.auto()


@functools.lru_cache(maxsize=1024)
def _kind_of(cls: type) -> _Container | _Record | _Leaf:
    if issubclass(cls, _PLAIN_TYPES) or wrapper_name(cls) is not None:
        return _Leaf.PLAIN
    for base in _CONTAINERS:
        if issubclass(cls, base):
            return _Container(base)

    if (names := field_names(cls)) is None:
        return _Leaf.OPAQUE
    return _Record((*names, FIELDS_SET_SLOT) if is_model_class(cls) else names)


class SavedContents:
    """An object that is added again keeps its first contents."""

    def __init__(self) -> None:
        #: Each object and its contents, by its id.
        self._saved: dict[int, tuple[Any, _Container | _Record, list[Any]]] = {}
        #: Each record's `__dict__`, which may also have cached values.
        self._attributes: list[tuple[Any, dict[str, Any]]] = []
        #: Whether a value refers to an object whose contents are unknown.
        self.has_opaque_value = False

    def __len__(self) -> int:
        return len(self._saved)

    def has(self, value: Any) -> bool:
        return id(value) in self._saved

    def has_any(self, ids: Iterable[int]) -> bool:
        return not self._saved.keys().isdisjoint(ids)

    def add(self, values: Iterable[Any]) -> int:
        """Returns the number of items that it has saved."""
        pending, items = [value for value in values if type(value) not in _COMMON_SCALARS], 0
        while pending:
            value = pending.pop()
            cls: type = type(value)
            kind = _kind_of(cls)
            if isinstance(kind, _Leaf):
                self.has_opaque_value |= kind is _Leaf.OPAQUE
            elif id(value) not in self._saved:
                contents = kind.contents(value)
                self._saved[id(value)] = value, kind, contents
                if type(kind) is _Record and cls.__dictoffset__:
                    self._attributes.append((value, vars(value).copy()))
                pending += [one for one in contents if type(one) not in _COMMON_SCALARS]
                items += 1 + len(contents)
        return items

    def changed(self) -> dict[int, int]:
        """Returns the id of each changed object, and how many were saved before it.

        Replacing an immutable value with an identical one is no change.
        """
        changed = {}
        for position, (value, kind, before) in enumerate(self._saved.values()):
            now = kind.contents(value)
            if not _are_same(now, before) and (len(now) != len(before) or any(map(_differs, now, before))):
                changed[id(value)] = position
        return changed

    def restore(self) -> None:
        for record, attributes in self._attributes:
            vars(record).clear()
            vars(record).update(attributes)

        for value, kind, before in self._saved.values():
            if not _are_same(kind.contents(value), before):
                kind.restore(value, before)


def _are_same(now: list[Any], before: list[Any]) -> bool:
    return len(now) == len(before) and all(map(is_, now, before))


def _differs(value: Any, before: Any) -> bool:
    return value is not before and (not is_immutable(before) or bool(difference(value, before)))
