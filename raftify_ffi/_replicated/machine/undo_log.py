"""Records what objects refer to, so that a failed activation can be undone in place (S49, activations).

Nothing is encoded or duplicated. The log has one reference for each item or field of a mutable
object, and for each page of a table. So it also restores an invalid value, and an object that
several fields share.
"""

from __future__ import annotations

import types
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, compress, islice, repeat
from operator import attrgetter, is_, is_not
from typing import Any, Final, NamedTuple

from ..._capacity.ledger import Measured
from ..._util.collector import untracked
from ..codec.compare import extra_slots, field_names
from ..codec.records import FieldWrapper, is_plain_record
from ..codec.stepwise import Steps
from ..codec.table_types import TableBacked
from ..context import attributes_of
from ..definition.replicated import Replicated
from ..snapshot.columns import with_dict
from ..table.byte_table import ByteTable
from .derived_attributes import derive_again, keep_derived

#: The number of objects that one step saves, and the number of their items.
_BATCH_OBJECTS: Final = 1024
_BATCH_ITEMS: Final = 16 * _BATCH_OBJECTS
#: Remembering every object would take more memory than the log. A cycle leads to this depth.
_REMEMBERED_DEPTH: Final = 10

#: Subclasses come first. Their base's methods would corrupt them.
_CONTAINERS: Final = (OrderedDict, dict, list, set, deque, bytearray, tuple, frozenset)
_MISSING: Final[Any] = object()

_Column = Sequence[Any]


class _Attributes(NamedTuple):
    """The attributes that some parts had when they were saved."""

    distinct_names: set[str]
    names: _Column
    values: _Column
    #: Each part's `__dict__`, and how many of the attributes it had.
    owners: list[dict[str, Any]]
    lengths: list[int]

    def values_of(self, wanted: set[str]) -> list[Iterator[Any]]:
        return [compress(self.values, map(name.__eq__, self.names)) for name in wanted & self.distinct_names]

    def reassigned_names(self) -> Iterator[str]:
        owners = chain.from_iterable(map(repeat, self.owners, self.lengths))
        current = map(dict.get, owners, self.names)
        return compress(self.names, map(is_not, current, self.values))


class UndoLog:
    """The saved attributes of one state. An attribute's name stands for it in all saved parts."""

    def __init__(self, state: Replicated) -> None:
        #: Each restores one batch. They run in reverse, so an object ends as it was first saved.
        self._entries: list[Callable[[], None]] = []
        #: The attributes of the root, and of the parts that the saved attributes hold, in batches.
        self._owners: list[_Attributes] = []
        self._names: set[str] = set()
        #: The values that have yet to be saved, with their depth.
        self._pending: list[tuple[Iterator[Any], int]] = []
        #: The ids of the deep objects, and of the containers that had a batch of their own.
        self._deep: set[int] = set()
        self._lone: set[int] = set()
        #: The records that may have other attributes than their fields, outer ones first.
        self._deriving: list[Any] = []
        self._save_owners([state])

    def save(self, names: Iterable[str]) -> Iterator[None]:
        """Saves everything that these attributes hold, apart from the other attributes of parts."""
        new = set(names) - self._names
        self._names |= new
        for attributes in self._owners:
            self._pending += [(values, 0) for values in attributes.values_of(new)]

        while self._pending:
            values, depth = self._pending[-1]
            batch = list(islice(values, _BATCH_OBJECTS))
            if len(batch) < _BATCH_OBJECTS:
                self._pending.pop()
            for kind, objects in _by_type(batch):
                for column in self._save_objects(kind, objects, depth):
                    self._pending.append((iter(column), depth + 1))
                    yield
            yield

    def reassigned_names(self) -> Steps:
        """Returns the attributes that hold another object than when their owner was saved."""
        names: set[str] = set()
        for attributes in self._owners:
            names.update(attributes.reassigned_names())
            yield
        return names

    def undo(self) -> Iterator[None]:
        yield from self._restore()
        if not self._deriving:
            return

        derived = []
        for record in reversed(self._deriving):
            derived.append(derive_again(record))
            yield
        yield from self._restore()
        for record, attributes in zip(reversed(self._deriving), derived):
            keep_derived(record, attributes)
            yield

    def _restore(self) -> Iterator[None]:
        for entry in reversed(self._entries):
            entry()
            yield

    def discard(self) -> Iterator[None]:
        """Frees the log in steps, and with it the values that the activation has replaced."""
        self._pending.clear()
        self._owners.clear()
        self._deriving.clear()
        self._entries.reverse()  # a container goes before its items
        while self._entries:
            self._entries.pop()
            yield

    def _save_objects(self, kind: type[Any], objects: _Column, depth: int) -> Iterator[Iterable[Any]]:
        """Saves objects of one class, and yields what they refer to."""
        container = next((base for base in _CONTAINERS if issubclass(kind, base)), None)
        is_record = field_names(kind) is not None
        if not (container or is_record or issubclass(kind, (Replicated, Measured, TableBacked))):
            return

        distinct = dict(zip(map(id, objects), objects))
        objects = list(distinct.values())
        if depth >= _REMEMBERED_DEPTH:
            objects = [one for one in objects if _add_new(self._deep, one)]
        if issubclass(kind, Replicated):
            yield from self._save_owners(objects)
            return

        if issubclass(kind, ByteTable):
            for table in objects:  # in one entry, so that a stale read never finds half a table
                self._entries.append(partial(table.__setstate__, table.__getstate__()))
                yield ()
            return

        if container is not None:
            yield from self._save_containers(container, objects)
        elif is_record and kind.__dictoffset__ and is_plain_record(kind):
            yield from self._save_records(kind, objects)
            return
        elif is_record and (kind.__dictoffset__ or extra_slots(kind)):
            self._deriving += objects
        for slot in _slots_of(kind):
            column = _slot_values(slot, objects)
            self._entries.append(partial(_restore_slot, slot, objects, column))
            yield column
        if kind.__dictoffset__:
            yield from self._save_containers(dict, list(map(vars, objects)))

    def _save_owners(self, objects: _Column) -> list[Iterator[Any]]:
        owners = list(map(attributes_of, objects))
        names, values = self._save_items(dict, owners)
        self._owners.append(_Attributes(set(names), names, values, owners, list(map(len, owners))))
        return self._owners[-1].values_of(self._names)

    def _save_records(self, kind: type[Any], records: _Column) -> Iterator[_Column]:
        """Avoids `vars`, which would permanently give each dataclass a `__dict__`."""
        names = field_names(kind) or ()
        try:
            columns = {name: untracked(map(attrgetter(name), records)) for name in names}
        except AttributeError:
            self._deriving += records
            yield from self._save_containers(dict, list(map(vars, records)))
            return

        fields = set(names)
        unusual = [one for one in with_dict(kind, records, len(names)) if vars(one).keys() != fields]
        self._deriving += unusual
        yield from self._save_containers(dict, list(map(vars, unusual)))
        self._entries.append(partial(_restore_records, kind, records, columns))
        if len(unusual) < len(records):
            yield from columns.values()

    def _save_containers(self, base: Any, containers: _Column) -> Iterator[_Column]:
        if len(containers) == 1:
            if _add_new(self._lone, containers[0]):
                yield from self._save_items(base, containers)
        elif sum(map(base.__len__, containers)) > _BATCH_ITEMS:
            middle = len(containers) // 2
            yield from self._save_containers(base, containers[:middle])
            yield from self._save_containers(base, containers[middle:])
        elif containers:
            yield from self._save_items(base, containers)

    def _save_items(self, base: Any, containers: _Column) -> list[_Column]:
        columns = [untracked(items) for items in _items_of(base, containers)]
        if base not in (tuple, frozenset):
            lengths = list(map(base.__len__, containers))
            self._entries.append(partial(_restore_items, base, containers, lengths, columns))
        return columns


def _by_type(values: _Column) -> Iterator[tuple[type[Any], _Column]]:
    kinds = set(map(type, values))
    for kind in kinds:
        is_selected = map(is_, map(type, values), repeat(kind))
        yield kind, values if len(kinds) == 1 else list(compress(values, is_selected))


def _add_new(ids: set[int], value: Any) -> bool:
    is_new = id(value) not in ids
    ids.add(id(value))
    return is_new


def _items_of(base: Any, containers: _Column) -> list[Iterator[Any]]:
    """Returns the items of all containers, or their keys and their values."""
    views = (base.keys, base.values) if issubclass(base, dict) else (base.__iter__,)
    return [chain.from_iterable(map(view, containers)) for view in views]


def _restore_items(base: Any, containers: _Column, lengths: list[int], columns: list[_Column]) -> None:
    has_same_lengths = lengths == list(map(base.__len__, containers))
    if has_same_lengths and all(map(is_, chain(*_items_of(base, containers)), chain(*columns))):
        return

    items = zip(*columns) if issubclass(base, dict) else iter(columns[0])
    add = base.update if issubclass(base, (dict, set)) else base.extend
    for container, length in zip(containers, lengths):
        base.clear(container)
        add(container, islice(items, length))


def _restore_records(kind: type[Any], records: _Column, columns: dict[str, _Column]) -> None:
    for name, column in columns.items():
        for record, value in zip(records, column):
            object.__setattr__(record, name, value)

    for attributes in map(attributes_of, with_dict(kind, records, len(columns))):
        for name in attributes.keys() - columns.keys():
            del attributes[name]


def _slots_of(kind: type[Any]) -> Iterator[Any]:
    for base in kind.__mro__:
        for member in list(vars(base).values()):
            slot = member.replaced if isinstance(member, FieldWrapper) else member
            if isinstance(slot, types.MemberDescriptorType) and not slot.__name__.startswith("__"):
                yield slot


def _slot_values(slot: Any, objects: _Column) -> _Column:
    with suppress(AttributeError):
        return untracked(map(slot.__get__, objects))
    if len(objects) == 1:
        return [_MISSING]
    return [_slot_values(slot, [one])[0] for one in objects]


def _restore_slot(slot: Any, objects: _Column, column: _Column) -> None:
    for one, value, saved in zip(objects, _slot_values(slot, objects), column):
        if value is saved:
            continue
        if saved is _MISSING:
            slot.__delete__(one)
        else:
            slot.__set__(one, saved)
