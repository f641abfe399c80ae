"""The entries of an undo log: what a batch of objects referred to when it was saved (S49, activations)."""

import inspect
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import chain, islice
from operator import is_
from typing import Any, Final, NamedTuple

from .._classes.snapshot.columns import with_dict
from .._context.moment import attributes_of
from .._util.collector import untracked
from .._values.types.table_types import TableBacked

Column = Sequence[Any]

_MISSING: Final[Any] = object()


class SavedItems(NamedTuple):
    """The items of containers of one type."""

    base: Any
    objects: Column
    lengths: list[int]
    #: The items of all containers, or their keys and their values.
    columns: list[Column]
    #: The class of the records, if each container is a record's `__dict__`.
    record_class: type[Any] | None

    def restore(self) -> None:
        if self._is_intact():
            return

        items = zip(*self.columns) if issubclass(self.base, dict) else iter(self.columns[0])
        add = self.base.update if issubclass(self.base, (dict, set)) else self.base.extend
        for container, length in zip(self.objects, self.lengths):
            self.base.clear(container)
            add(container, islice(items, length))

    def changed(self) -> Iterator[Any]:
        if self._is_intact():
            return

        rows = zip(*self.columns)
        for container, length in zip(self.objects, self.lengths):
            saved = self._stored(islice(rows, length))
            current = self._stored(zip(*map(list, items_of(self.base, [container]))))
            if len(saved) != len(current) or not all(map(is_, saved, current)):
                yield container

    def _is_intact(self) -> bool:
        if self.lengths != list(map(self.base.__len__, self.objects)):
            return False
        with suppress(RuntimeError):  # another thread has added an item
            return all(map(is_, chain(*items_of(self.base, self.objects)), chain(*self.columns)))
        return False

    def _stored(self, rows: Iterable[tuple[Any, ...]]) -> list[Any]:
        """Flattens the rows of one container, without the values that a record has cached."""
        if self.record_class is not None:
            rows = [row for row in rows if not _is_cached(self.record_class, row[0])]
        return list(chain.from_iterable(rows))


class SavedRecords(NamedTuple):
    """The fields of plain records of one class."""

    kind: type[Any]
    objects: Column
    columns: dict[str, Column]
    #: The records that had other attributes than their fields. Their `__dict__` is saved too.
    unusual: Column

    def restore(self) -> None:
        for name, column in self.columns.items():
            for record, value in zip(self.objects, column):
                object.__setattr__(record, name, value)

        for attributes in map(attributes_of, with_dict(self.kind, self.objects, len(self.columns))):
            for name in attributes.keys() - self.columns.keys():
                del attributes[name]

    def changed(self) -> Iterator[Any]:
        for name, column in self.columns.items():
            for record, value in zip(self.objects, column):
                if getattr(record, name, _MISSING) is not value:
                    yield record

        unusual = set(map(id, self.unusual))
        for record in with_dict(self.kind, self.objects, len(self.columns)):
            added = attributes_of(record).keys() - self.columns.keys()
            if id(record) not in unusual and not all(_is_cached(self.kind, name) for name in added):
                yield record


class SavedSlot(NamedTuple):
    """One slot of objects of one class."""

    slot: Any
    objects: Column
    column: Column

    def restore(self) -> None:
        for one, saved in self._differences():
            if saved is _MISSING:
                self.slot.__delete__(one)
            else:
                self.slot.__set__(one, saved)

    def changed(self) -> Iterator[Any]:
        # A table caches its unpacked form in a slot when it is read. Its rows have an entry of their own.
        return (one for one, _ in self._differences() if not isinstance(one, TableBacked))

    def _differences(self) -> Iterator[tuple[Any, Any]]:
        for one, value, saved in zip(self.objects, slot_values(self.slot, self.objects), self.column):
            if value is not saved:
                yield one, saved


class SavedTable(NamedTuple):
    """The pages of one table."""

    table: Any
    state: tuple[Any, ...]

    @property
    def objects(self) -> Column:
        return (self.table,)

    def restore(self) -> None:
        self.table.__setstate__(self.state)

    def changed(self) -> Iterator[Any]:
        if self.table.__getstate__() != self.state:
            yield self.table


Saved = SavedItems | SavedRecords | SavedSlot | SavedTable


def items_of(base: Any, containers: Column) -> list[Iterator[Any]]:
    """Returns the items of all containers, or their keys and their values."""
    views = (base.keys, base.values) if issubclass(base, dict) else (base.__iter__,)
    return [chain.from_iterable(map(view, containers)) for view in views]


def slot_values(slot: Any, objects: Column) -> Column:
    with suppress(AttributeError):
        return untracked(map(slot.__get__, objects))
    if len(objects) == 1:
        return [_MISSING]
    return [slot_values(slot, [one])[0] for one in objects]


def _is_cached(kind: type[Any], name: str) -> bool:
    """Whether merely reading this attribute of a record stores it."""
    return isinstance(inspect.getattr_static(kind, name, None), cached_property)
