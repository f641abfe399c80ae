"""Finds the stored values that a command has replaced by defaults, because its caller's release lacks their fields.

It compares each row before and after the command. A record continues the one at the same place: under the same key, or in
the same field. Items of a list or a set have no such place, and neither has a record that has moved. They continue one that
is equal in every field that the caller knows. If that leaves a doubt, the command must be refused.
"""

import annotationlib
from collections import Counter, defaultdict
from collections.abc import Container, Hashable, Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple

from ..rows.row_conversion import Part, StoredRecord, StoredType
from .call_conversion import PartialRecord


class UsedRow(NamedTuple):
    type: StoredType
    before: bytes | None
    after: bytes | None
    value: Any


class UnplacedValue(Exception):
    """No record of the call certainly continues the one with this value."""

    def __init__(self, record: StoredRecord, name: str) -> None:
        super().__init__()
        self.field = f"{record.cls.__name__}.{name}"


@dataclass
class Loss:
    """The stored value for one field of a partial record."""

    record: StoredRecord
    data: bytes
    #: Whether the command has stored the argument's own object. Otherwise it may have reset the field on purpose.
    is_certain: bool
    #: How many records have lost the value.
    count: int = 0


class _Record(NamedTuple):
    type: StoredRecord
    fields: dict[str, bytes]
    value: Any

    def inner(self, name: str) -> Part | None:
        if name not in self.fields or not self.type.fields[name].all_records:
            return None
        return Part(self.type.fields[name], self.fields[name], self.type.field_of(self.value, name))


class ReplacedValues:
    """Examines one run of a command. `lacked` has the classes and fields that the caller certainly lacks."""

    def __init__(self, partial_records: list[PartialRecord], lacked: Container[tuple[type | None, str]]) -> None:
        self._lacked = lacked
        self._by_object = {id(one.value): one for one in partial_records if one.value is not None}
        #: Grouped by their place in the arguments, and by the name of a field that they lack.
        self._partial: dict[str, dict[str, list[PartialRecord]]] = defaultdict(lambda: defaultdict(list))
        for one in partial_records:
            for name in one.defaults:
                self._partial[name][one.record.place].append(one)

        self._sources: dict[StoredRecord, dict[str, list[list[PartialRecord]]]] = {}
        self._by_contents: dict[tuple[StoredRecord, str], dict[Hashable, list[PartialRecord]]] = {}
        self._removed: list[Part] = []
        self._added: list[Part] = []
        self._losses: dict[tuple[int, str], Loss] = {}
        #: Where a partial record must keep its default, because it is new there, or has replaced that default.
        self._defaults: set[tuple[int, str, StoredRecord]] = set()

    def concerns(self, stored_type: StoredType) -> bool:
        return any(map(self._sources_of, stored_type.all_records))

    def find(self, rows: Iterable[UsedRow]) -> dict[tuple[int, str], Loss]:
        """Returns the losses by the number of the partial record and the field's name. Raises `UnplacedValue`."""
        for row in rows:
            if row.before != row.after or id(row.value) in self._by_object:
                before = None if row.before is None else Part(row.type, row.before)
                self._compare(before, None if row.after is None else Part(row.type, row.after, row.value))

        if self._added:
            removed, added, self._removed, self._added = self._removed, self._added, [], []
            self._match(removed, added)
            self._check_unmatched()

        for (number, name), loss in self._losses.items():
            if (number, name, loss.record) in self._defaults:
                raise UnplacedValue(loss.record, name)
        return self._losses

    # ---- which record continues which --------------------------------------------------------------------------------

    def _compare(self, old: Part | None, new: Part | None) -> None:
        before, after = old and _record_in(old), new and _record_in(new)
        if before and after and before.type.cls is after.type.cls:
            self._compare_records(before, after)
            return

        self._removed += [old] if old and before else []
        self._added += [new] if new and after else []
        old_parts = old.type.parts_of(old.data, None) if old and not before else []
        new_parts = new.type.parts_of(new.data, new.value) if new and not after else []

        old_keyed, new_keyed = ({one.key: one for one in parts} for parts in (old_parts, new_parts))
        for key in old_keyed | new_keyed:
            if key is not None:
                self._compare(old_keyed.get(key), new_keyed.get(key))
        self._match(*([one for one in parts if one.key is None] for parts in (old_parts, new_parts)))

    def _compare_records(self, before: _Record, after: _Record) -> None:
        lost = [name for name in self._sources_of(after.type) if self._note_loss(before, after, name)]
        for name in after.type.fields:
            if name not in lost:
                self._compare(before.inner(name), after.inner(name))

    def _match(self, removed: list[Part], added: list[Part]) -> None:
        # An unchanged item that has such values is its own original, so only the others are left to match.
        unchanged = Counter(one.data for one in removed) & Counter(
            one.data for one in added if any(self._values_in(one))
        )
        groups: dict[Hashable, tuple[list[Part], list[Part]]] = defaultdict(lambda: ([], []))
        for side, parts in enumerate((removed, added)):
            to_skip = unchanged.copy()
            for part in parts:
                to_skip[part.data] -= 1
                if to_skip[part.data] < 0:
                    groups[self._known_contents(part)][side].append(part)

        for old, new in groups.values():
            is_unambiguous = len(old) == len(new) or len({one.data for one in old}) == 1
            matched = min(len(old), len(new)) if is_unambiguous else 0
            for pair in zip(old[:matched], new):
                self._compare(*pair)
            for part in old[matched:]:
                self._compare(part, None)
            for part in new[matched:]:
                self._compare(None, part)

    def _known_contents(self, part: Part) -> Hashable:
        """Returns what the caller can see of a value."""
        record = _record_in(part)
        if record is None:
            inner = part.type.parts_of(part.data, None)
            return tuple((one.key, self._known_contents(one)) for one in inner) or part.data

        contents = []
        for name in sorted(record.type.fields.keys() - self._sources_of(record.type).keys()):
            field = record.inner(name)
            contents.append(record.fields.get(name) if field is None else self._known_contents(field))
        return record.type.cls, *contents

    def _values_in(self, part: Part) -> Iterator[tuple[StoredRecord, str]]:
        """Yields the fields that the caller may lack, and that do not have their defaults."""
        for record in _all_records_in(part):
            for name, sources in self._sources_of(record.type).items():
                if not sources[0][0].is_default(name, record.fields.get(name)):
                    yield record.type, name

    def _check_unmatched(self) -> None:
        """A new record may be an edited copy of one that is gone."""
        gone = {(record.cls, name) for part in self._removed for record, name in self._values_in(part)}
        for part in self._added:
            for record in _all_records_in(part):
                for name in self._sources_of(record.type):
                    stored = self._by_object.get(id(record.value))
                    if stored is not None:
                        self._defaults.add((stored.number, name, record.type))
                    if (record.type.cls, name) in gone and self._may_come_from_call(record, name):
                        raise UnplacedValue(record.type, name)

    # ---- which record of the call a stored one comes from ------------------------------------------------------------

    def _sources_of(self, record: StoredRecord) -> dict[str, list[list[PartialRecord]]]:
        """Returns the groups of partial records from which each field could get a default."""
        if record not in self._sources:
            found = self._sources[record] = {}
            for name in record.fields.keys() & self._partial.keys():
                default = record.recorded_defaults.get(name)
                groups = self._partial[name].values()
                if usable := [
                    one for one in groups if self._is_lacked(record, name, one[0]) or one[0].is_default(name, default)
                ]:
                    found[name] = usable
        return self._sources[record]

    def _is_lacked(self, record: StoredRecord, name: str, partial: PartialRecord) -> bool:
        """Whether the caller certainly lacks the stored field. Otherwise the argument may only have gained an option."""
        attribute = partial.record.fields[name].attribute
        sent_class: Any = partial.record.cls
        return (record.cls, name) in self._lacked or _share_declaration(record.cls, sent_class, attribute)

    def _may_come_from_call(self, record: _Record, name: str) -> bool:
        data = record.fields.get(name)
        stored = self._by_object.get(id(record.value))
        if stored is not None:
            return name in stored.defaults and stored.is_default(name, data)
        return any(group[0].is_default(name, data) for group in self._sources_of(record.type)[name])

    def _note_loss(self, before: _Record, after: _Record, name: str) -> bool:
        """Returns whether the field has lost a value."""
        if not self._may_come_from_call(after, name):
            return False
        stored, previous = self._by_object.get(id(after.value)), before.fields.get(name)
        if previous is None or self._sources_of(after.type)[name][0][0].is_default(name, previous):
            if stored is not None:
                self._defaults.add((stored.number, name, after.type))
            return False
        if previous == after.fields.get(name):
            return False

        source = stored or self._original_of(after, name)
        data = before.type.fields[name].to_own(previous)
        loss = self._losses.setdefault((source.number, name), Loss(after.type, data, is_certain=False))
        if loss.data != data:
            raise UnplacedValue(after.type, name)
        loss.is_certain |= stored is not None
        loss.count += 1
        return True

    def _original_of(self, record: _Record, name: str) -> PartialRecord:
        """For a record that the command has copied, or changed in place."""
        groups = [one for one in self._sources_of(record.type)[name] if self._is_lacked(record.type, name, one[0])]
        if sum(map(len, groups)) == 1:
            return groups[0][0]

        equal = [one for group in groups for one in self._equal_records(record, group)]
        if len(equal) != 1:
            raise UnplacedValue(record.type, name)
        return equal[0]

    def _equal_records(self, record: _Record, group: list[PartialRecord]) -> list[PartialRecord]:
        names = [name for name in record.type.plain_fields if name in group[0].given]
        key = record.type, group[0].record.place
        if key not in self._by_contents:
            by_contents = self._by_contents[key] = defaultdict(list)
            for one in group:
                by_contents[tuple(map(one.given.get, names))].append(one)
        return self._by_contents[key][tuple(map(record.fields.get, names))]


def _record_in(part: Part) -> _Record | None:
    record = part.type.record_of(part.data)
    return None if record is None else _Record(record, record.read_stored(part.data).values, part.value)


def _all_records_in(part: Part) -> Iterator[_Record]:
    record = _record_in(part)
    if record is not None:
        yield record
    inner = part.type.parts_of(part.data, part.value) if record is None else map(record.inner, record.type.fields)
    for one in filter(None, inner):
        yield from _all_records_in(one)


@lru_cache(maxsize=256)
def _share_declaration(first: Any, second: Any, attribute: str) -> bool:
    shared = set(first.__mro__) & set(second.__mro__)
    format = annotationlib.Format.FORWARDREF
    return first is second or any(attribute in annotationlib.get_annotations(base, format=format) for base in shared)
