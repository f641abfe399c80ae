"""Records what objects refer to, so that a failed activation can be undone in place (S49, activations).

Nothing is encoded or duplicated. The log has one reference for each item or field of a mutable
object, and for each page of a table. So it also restores an invalid value, and an object that
several fields share.
"""

import types
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from itertools import chain, compress, islice, repeat
from operator import attrgetter, is_, is_not
from typing import Any, Final, NamedTuple

from .._capacity.ledger import Measured
from .._classes.definition.replicated import Replicated
from .._classes.snapshot.columns import with_dict
from .._context.moment import attributes_of
from .._tables.byte_table import ByteTable
from .._util.collector import untracked
from .._util.models import EXTRA_FIELD, FIELDS_SET_SLOT, allows_extra
from .._values.codec.compare import extra_slots, field_names, is_model_class
from .._values.stepwise import Steps
from .._values.types.records import FieldWrapper, is_plain_record
from .._values.types.table_types import TableBacked
from .derived_attributes import derive_again, keep_derived
from .saved_objects import Column, Saved, SavedItems, SavedRecords, SavedSlot, SavedTable, items_of, slot_values

#: The number of objects that one step saves, and the number of their items.
_BATCH_OBJECTS: Final = 1024
_BATCH_ITEMS: Final = 16 * _BATCH_OBJECTS
#: Remembering every object would take more memory than the log. A cycle leads to this depth.
_REMEMBERED_DEPTH: Final = 10

#: Subclasses come first. Their base's methods would corrupt them.
_CONTAINERS: Final = (OrderedDict, dict, list, set, deque, bytearray, tuple, frozenset)

#: The attributes that lead from the root, through parts, to a value.
Path = tuple[str, ...]


class _Attributes(NamedTuple):
    """The attributes that some parts had when they were saved."""

    path: Path
    distinct_names: set[str]
    names: Column
    values: Column
    #: Each part's `__dict__`, and how many of the attributes it had.
    owners: list[dict[str, Any]]
    lengths: list[int]

    def values_of(self, wanted: set[str]) -> list[tuple[Path, Iterator[Any]]]:
        names = wanted & self.distinct_names
        return [((*self.path, name), compress(self.values, map(name.__eq__, self.names))) for name in names]

    def reassigned_names(self) -> Iterator[str]:
        owners = chain.from_iterable(map(repeat, self.owners, self.lengths))
        current = map(dict.get, owners, self.names)
        return compress(self.names, map(is_not, current, self.values))


class UndoLog:
    """The saved attributes of one state. An attribute's name stands for it in all saved parts."""

    def __init__(self, state: Replicated) -> None:
        #: They are restored in reverse, so an object ends as it was first saved.
        self._entries: list[tuple[Path, Saved]] = []
        #: The path of the batch that is being saved.
        self._path: Path = ()
        #: The attributes of the root, and of the parts that the saved attributes hold, in batches.
        self._owners: list[_Attributes] = []
        self._names: set[str] = set()
        #: The values that have yet to be saved, with their depth.
        self._pending: list[tuple[Path, Iterator[Any], int]] = []
        #: The ids of the deep objects, and of the containers that had a batch of their own, by the names in
        #: their path. So an object that several attributes share is saved for each, in whatever order they are used.
        self._deep: dict[frozenset[str], set[int]] = {}
        self._lone: dict[frozenset[str], set[int]] = {}
        #: The records that may have other attributes than their fields, outer ones first.
        self._deriving: list[Any] = []
        self._save_owners([state])

    def save(self, names: Iterable[str]) -> Iterator[None]:
        """Saves everything that these attributes hold, apart from the other attributes of parts."""
        new = set(names) - self._names
        self._names |= new
        for attributes in self._owners:
            self._pending += [(path, values, 0) for path, values in attributes.values_of(new)]

        while self._pending:
            self._path, values, depth = self._pending[-1]
            batch = list(islice(values, _BATCH_OBJECTS))
            if len(batch) < _BATCH_OBJECTS:
                self._pending.pop()
            for kind, objects in _by_type(batch):
                for path, column in self._save_objects(kind, objects, depth):
                    self._pending.append((path, iter(column), depth + 1))
                    yield
            yield

    def changed_objects(self, names: set[str], apart_from: set[str]) -> Steps:
        """Returns the ids of the changed objects that the attributes `names` hold, and `apart_from` do not."""
        changed: set[int] = set()
        for path, saved in self._entries:
            if names.issuperset(path) and not apart_from.issuperset(path):
                changed.update(map(id, saved.changed()))
            yield

        for path, saved in self._entries if changed else ():
            if apart_from.issuperset(path):
                changed.difference_update(map(id, saved.objects))
            yield
        return changed

    def names_holding(self, ids: set[int]) -> Steps:
        """Returns the saved attributes that lead to one of these objects."""
        names: set[str] = set()
        for path, saved in self._entries:
            if not ids.isdisjoint(map(id, saved.objects)):
                names.update(path)
            yield
        return names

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
        for _, saved in reversed(self._entries):
            saved.restore()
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

    def _save_objects(self, kind: type[Any], objects: Column, depth: int) -> Iterator[tuple[Path, Iterable[Any]]]:
        """Saves objects of one class, and yields what they refer to."""
        if kind is frozendict:
            yield self._path, [item for one in objects for item in one.values()]
            return

        container = next((base for base in _CONTAINERS if issubclass(kind, base)), None)
        is_record = field_names(kind) is not None
        if not (container or is_record or issubclass(kind, (Replicated, Measured, TableBacked))):
            return

        distinct = dict(zip(map(id, objects), objects))
        objects = list(distinct.values())
        if depth >= _REMEMBERED_DEPTH:
            objects = [one for one in objects if self._add_new(self._deep, one)]
        if issubclass(kind, Replicated):
            yield from self._save_owners(objects)
        else:
            yield from zip(repeat(self._path), self._save_values(kind, container, objects))

    def _save_values(self, kind: type[Any], container: Any, objects: Column) -> Iterator[Column]:
        is_record = field_names(kind) is not None
        if issubclass(kind, ByteTable):
            for table in objects:  # in one entry, so that a stale read never finds half a table
                self._add(SavedTable(table, table.__getstate__()))
                yield ()
            return

        if is_model_class(kind):
            yield from self._save_containers(set, list(map(attrgetter(FIELDS_SET_SLOT), objects)))
            if allows_extra(kind):
                yield from self._save_containers(dict, list(map(attrgetter(EXTRA_FIELD), objects)))
        if container is not None:
            yield from self._save_containers(container, objects)
        elif is_record and kind.__dictoffset__ and is_plain_record(kind):
            yield from self._save_records(kind, objects)
            return
        elif is_record and (kind.__dictoffset__ or extra_slots(kind)):
            self._deriving += objects
        for slot in _slots_of(kind):
            column = slot_values(slot, objects)
            self._add(SavedSlot(slot, objects, column))
            yield column
        if kind.__dictoffset__:
            yield from self._save_containers(dict, list(map(vars, objects)), kind)

    def _save_owners(self, objects: Column) -> list[tuple[Path, Iterator[Any]]]:
        owners = list(map(attributes_of, objects))
        names, values = self._save_items(dict, owners)
        self._owners.append(_Attributes(self._path, set(names), names, values, owners, list(map(len, owners))))
        return self._owners[-1].values_of(self._names)

    def _save_records(self, kind: type[Any], records: Column) -> Iterator[Column]:
        """Avoids `vars`, which would permanently give each dataclass a `__dict__`."""
        names = field_names(kind) or ()
        try:
            columns = {name: untracked(map(attrgetter(name), records)) for name in names}
        except AttributeError:
            self._deriving += records
            yield from self._save_containers(dict, list(map(vars, records)), kind)
            return

        fields = set(names)
        unusual = [one for one in with_dict(kind, records, len(names)) if vars(one).keys() != fields]
        self._deriving += unusual
        yield from self._save_containers(dict, list(map(vars, unusual)), kind)
        self._add(SavedRecords(kind, records, columns, unusual))
        if len(unusual) < len(records):
            yield from columns.values()

    def _save_containers(
        self, base: Any, containers: Column, record_class: type[Any] | None = None
    ) -> Iterator[Column]:
        if len(containers) == 1:
            if self._add_new(self._lone, containers[0]):
                yield from self._save_items(base, containers, record_class)
        elif sum(map(base.__len__, containers)) > _BATCH_ITEMS:
            middle = len(containers) // 2
            yield from self._save_containers(base, containers[:middle], record_class)
            yield from self._save_containers(base, containers[middle:], record_class)
        elif containers:
            yield from self._save_items(base, containers, record_class)

    def _save_items(self, base: Any, containers: Column, record_class: type[Any] | None = None) -> list[Column]:
        columns = [untracked(items) for items in items_of(base, containers)]
        if base not in (tuple, frozenset):
            lengths = list(map(base.__len__, containers))
            self._add(SavedItems(base, containers, lengths, columns, record_class))
        return columns

    def _add(self, saved: Saved) -> None:
        self._entries.append((self._path, saved))

    def _add_new(self, seen: dict[frozenset[str], set[int]], value: Any) -> bool:
        ids = seen.setdefault(frozenset(self._path), set())
        is_new = id(value) not in ids
        ids.add(id(value))
        return is_new


def _by_type(values: Column) -> Iterator[tuple[type[Any], Column]]:
    kinds = set(map(type, values))
    for kind in kinds:
        is_selected = map(is_, map(type, values), repeat(kind))
        yield kind, values if len(kinds) == 1 else list(compress(values, is_selected))


def _slots_of(kind: type[Any]) -> Iterator[Any]:
    for base in kind.__mro__:
        for member in list(vars(base).values()):
            slot = member.replaced if isinstance(member, FieldWrapper) else member
            if isinstance(slot, types.MemberDescriptorType) and not slot.__name__.startswith("__"):
                yield slot
