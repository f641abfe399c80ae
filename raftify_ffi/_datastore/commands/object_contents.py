"""`SavedContents`: what the mutable objects within some values refer to, so that a change can be found or undone in place."""

import dataclasses
import functools
from collections import OrderedDict, deque
from collections.abc import Iterable
from operator import is_
from typing import Any, Final, NamedTuple

from ..._classes.definition.replicated import Replicated
from ..._util.models import FIELDS_SET_SLOT
from ..._values.codec.compare import difference, field_names, is_immutable, is_model_class

_MISSING: Final[Any] = dataclasses.MISSING
#: Subclasses come first. Their base's methods would corrupt them.
_CONTAINERS: Final = (OrderedDict, dict, list, set, deque, bytearray, tuple, frozenset)


class _Container(NamedTuple):
    base: Any

    def contents(self, container: Any) -> list[Any]:
        if issubclass(self.base, dict):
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


@functools.lru_cache(maxsize=1024)
def _kind_of(cls: type[Any]) -> _Container | _Record | None:
    """Returns None for scalars, and for the classes that no row can contain."""
    for base in _CONTAINERS:
        if issubclass(cls, base):
            return _Container(base)

    names = field_names(cls)
    if names is None or issubclass(cls, Replicated):
        return None
    return _Record((*names, FIELDS_SET_SLOT) if is_model_class(cls) else names)


class SavedContents:
    """An object that is added again keeps its first contents."""

    def __init__(self) -> None:
        #: Each object and its contents, by its id.
        self._saved: dict[int, tuple[Any, _Container | _Record, list[Any]]] = {}
        #: Each record's `__dict__`, which may also have cached values.
        self._attributes: list[tuple[Any, dict[str, Any]]] = []

    def add(self, values: Iterable[Any]) -> None:
        pending = list(values)
        while pending:
            value = pending.pop()
            cls: type = type(value)
            kind = _kind_of(cls)
            if kind is None or id(value) in self._saved:
                continue

            contents = kind.contents(value)
            self._saved[id(value)] = value, kind, contents
            if type(kind) is _Record and cls.__dictoffset__:
                self._attributes.append((value, vars(value).copy()))
            if any(map(_kind_of, set(map(type, contents)))):
                pending += contents

    def changed_ids(self) -> set[int]:
        """Replacing an immutable value with an identical one is no change."""
        changed = set()
        for value, kind, before in self._saved.values():
            now = kind.contents(value)
            if not _are_same(now, before) and (len(now) != len(before) or any(map(_differs, now, before))):
                changed.add(id(value))
        return changed

    def restore(self) -> None:
        for record, attributes in self._attributes:
            vars(record).clear()
            vars(record).update(attributes)

        for value, kind, before in self._saved.values():
            if not _are_same(kind.contents(value), before):
                kind.restore(value, before)


def ids_within(value: Any) -> Iterable[int]:
    """Returns the ids of the records and containers in a value."""
    objects = SavedContents()
    objects.add([value])
    return objects._saved.keys()


def _are_same(now: list[Any], before: list[Any]) -> bool:
    return len(now) == len(before) and all(map(is_, now, before))


def _differs(value: Any, before: Any) -> bool:
    return value is not before and (not is_immutable(before) or bool(difference(value, before)))
