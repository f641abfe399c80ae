"""Decides which unknown fields a written record gets, from what one command has read (S54, datastores).

An *unknown field* is stored, but this release does not declare it. Its value is *needed* unless it equals the recorded
default, or the field is retired. The objects of the application have no place for it, so it is remembered beside them:

- An object that was decoded keeps its unknown fields, anywhere in its row. It cannot take a needed one to another row.
- A new object may be a copy, as from `dataclasses.replace`. It inherits from the row whose key it takes, if no other record
  could be its original. Within a row, no key says which thing a record describes. So there it must take the place of an
  equal record, outside of any container.
- Any other new object is rejected if it could be the copy of a record with a needed value, unless all of those are in
  the same row, and stay there.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from ..._errors import Refused
from ..._values.codec.validation import contents
from .row_conversion import Entries, FoundRecord, StoredRecord
from .row_type import RowType
from .unknown_value import endangered_field

_CHANGE_IN_PLACE: Final = "change records in place, or use one command for each row"


@dataclass(eq=False, slots=True)
class Origin:
    """A row, or the value of another field, since the command has read or assigned it."""

    #: Such as `Desk.users['ann']`.
    name: Any
    #: Its objects of the classes with unknown fields, and what each of its records holds, as they were last stored.
    objects: list[Any] = field(default_factory=list)
    records: list[_Record | None] = field(default_factory=list)
    #: The records that are not within a container, by their parent and type.
    places: dict[tuple[_Record | None, str], _Record] = field(default_factory=dict)
    #: Whether it has needed values in a record that has no object of its own.
    unidentified_field: str | None = None
    #: The classes of the new objects that have been stored in it.
    new_classes: set[type] = field(default_factory=set)


@dataclass(eq=False, slots=True)
class _Record:
    """A record as it was stored before the command."""

    type: StoredRecord
    unknown: Entries
    plain: dict[str, bytes]
    origin: Origin
    #: The name of a field with a needed value.
    needed: str | None
    #: Whether its row has other records of its class.
    has_siblings: bool


class _Object(NamedTuple):
    #: This keeps its id in use.
    value: Any
    origin: Origin
    record: _Record | None


class UnknownFields:
    """`classes` lists each record class with unknown fields anywhere in the state."""

    def __init__(self, command: str, classes: frozenset[type]) -> None:
        self._command = command
        self._classes = classes
        #: The classes of their instances.
        self._types = frozenset(dict if issubclass(cls, dict) else cls for cls in classes)
        self._objects: dict[int, _Object] = {}
        #: The records with needed values that the command has read, and the rows that could hold any record, by class.
        self._needed: dict[type, list[_Record]] = {}
        self._rows_read: Counter[type] = Counter()
        self._has_unknown_values = False

    @property
    def has_needed_values(self) -> bool:
        return bool(self._needed)

    def concerns(self, declared: RowType) -> bool:
        return not self._classes.isdisjoint(declared.stored_type.classes)

    # ---- reading -----------------------------------------------------------------------------------------------------

    def after_read(self, name: Any, declared: RowType, data: bytes, value: Any) -> Origin:
        self._note_read(declared)
        origin = Origin(name, self._objects_in(declared, value))
        if declared.has_unknown_fields and not declared.has_own_fields(data):
            self._add_records(origin, declared.stored_type.find_records(data, value))
        self._add_objects(origin)
        return origin

    def after_untracked_read(self, declared: RowType, data: bytes) -> None:
        """For a row whose objects are not kept. They then count as new ones."""
        self._note_read(declared)
        if not declared.has_unknown_fields or declared.has_own_fields(data):
            return
        for found in declared.stored_type.find_records(data):
            if len(self._needed.get(found.type.cls, ())) < 2:  # further ones would change no decision
                self._count(found, Origin(declared.where), has_siblings=False)

    def _note_read(self, declared: RowType) -> None:
        for cls in declared.stored_type.classes:
            self._rows_read[cls] += 1

    def _add_records(self, origin: Origin, records: list[FoundRecord]) -> None:
        counts = Counter(found.type.cls for found in records)
        for found in records:
            record = self._count(found, origin, has_siblings=counts[found.type.cls] > 1)
            origin.records.append(record)
            if found.value is None:
                origin.unidentified_field = origin.unidentified_field or record.needed
            else:
                self._objects[id(found.value)] = _Object(found.value, origin, record)
        _note_places(origin, records)

    def _count(self, found: FoundRecord, origin: Origin, has_siblings: bool) -> _Record:
        cls = found.type.cls
        needed = found.type.field_to_keep(found.unknown)
        record = _Record(found.type, found.unknown, found.plain, origin, needed, has_siblings)
        if record.needed:
            self._needed.setdefault(cls, []).append(record)
        self._has_unknown_values |= bool(found.unknown.values)
        return record

    def _objects_in(self, declared: RowType, value: Any) -> list[Any]:
        if self._classes.isdisjoint(declared.stored_type.inner_classes):
            return [value]
        return [one for cls, found in contents(value) if cls in self._types for one in found]

    def _add_objects(self, origin: Origin) -> None:
        for one in origin.objects:
            if id(one) not in self._objects and type(one) in self._types:
                self._objects[id(one)] = _Object(one, origin, None)

    # ---- writing -----------------------------------------------------------------------------------------------------

    def has_same_objects(self, origin: Origin, declared: RowType, value: Any) -> bool:
        """Records that look equal to this release may differ in their unknown fields."""
        return list(map(id, self._objects_in(declared, value))) == list(map(id, origin.objects))

    def check_overwrite(self, name: Any, declared: RowType, previous: bytes) -> None:
        """Called before a row that the command has not read is assigned."""
        if needed := declared.field_to_keep(previous):
            raise self._error(needed, f"overwrites {name} without reading it", "read it first, or delete it first")

    def check_conversion(self, name: Any, value: Any, placed: frozenset[int] = frozenset()) -> None:
        """A record could also be stored as another type, such as `Json`. `placed` has the ids that are stored as records."""
        for cls, found in contents(value):
            for one in found if cls in self._types else ():
                known = self._objects.get(id(one))
                if known and known.record and known.record.needed and id(one) not in placed:
                    raise self._moved(known.record, name)

    def check_job(self, outbox: str, classes: Iterable[type]) -> None:
        """A job has only the declared fields of its `classes`, so the worker of a newer release would see defaults."""
        for cls in classes:
            if cls in self._needed:
                raise self._copied(self._needed[cls][0], f"a job of {outbox}", "put a job with its key instead")

    def before_write(self, origin: Origin, declared: RowType, data: bytes, value: Any) -> bytes:
        """Returns the bytes to store for a value that this release has encoded as `data`."""
        if origin.unidentified_field:
            problem = f"changes {origin.name}, in which some items or keys look equal to this release"
            raise self._error(origin.unidentified_field, problem, "leave that row as it is")

        if self._has_unknown_values:
            found = declared.stored_type.find_records(data, value)
            records = self._match(origin, found)
            if self._needed:
                self.check_conversion(origin.name, value, frozenset(id(one.value) for one in found))
            if any(record and record.unknown.values for record in records):
                data = declared.stored_type.with_unknown(data, map(_unknown_for, found, records))

            origin.records = records if any(records) else []
            _note_places(origin, found)
            for one, record in zip(found, records):
                if one.value is not None:
                    self._objects.setdefault(id(one.value), _Object(one.value, origin, record))

        origin.objects = self._objects_in(declared, value)
        self._add_objects(origin)
        return data

    def _match(self, origin: Origin, found: list[FoundRecord]) -> list[_Record | None]:
        """Returns the stored record that each written one continues."""
        known = [self._objects.get(id(one.value)) for one in found]
        records = [None if one is None else one.record for one in known]
        for one, record in zip(found, records):
            if record and record.needed and not (record.origin is origin and _fits(record, one.type)):
                raise self._moved(record, origin.name)

        placed = set(records)
        new, inheriting = set(), set()
        for number, one in enumerate(found):
            if known[number] is not None:
                continue
            previous = _record_at(origin, one, records)
            if previous is not None and previous not in placed and self._is_only_original(previous):
                records[number] = previous
                inheriting.add(one.type.cls)
            else:
                new.add(one.type.cls)

        placed.update(records)
        for cls in new:
            for record in self._needed.get(cls, ()):
                if record.origin is not origin or record not in placed or cls in inheriting:
                    raise self._copied(record, origin.name)

        origin.new_classes |= new
        for record in origin.records:  # an earlier write may have stored its copy
            if record and record.needed and record not in placed and record.type.cls in origin.new_classes:
                raise self._copied(record, origin.name)

        self._check_row_itself(origin, found, placed)
        return records

    def _is_only_original(self, record: _Record) -> bool:
        """Whether a new object in its place can only be a copy of this record, as far as unknown values are concerned."""
        cls = record.type.cls
        if record.needed:
            return len(self._needed[cls]) == 1 and not record.has_siblings
        if cls in self._needed:
            return False
        if record.type.fields_with_values(record.unknown):  # a swap is not rejected for these, so it must drop them
            return self._rows_read[cls] == 1 and not record.has_siblings
        return True

    def _check_row_itself(self, origin: Origin, found: list[FoundRecord], placed: set[_Record | None]) -> None:
        """Assigning the object of another row would drop this one's values."""
        previous = _record_at(origin, found[0], []) if found else None
        if previous is not None and previous.needed and previous not in placed:
            problem = f"overwrites {origin.name} with another row"
            raise self._error(previous.needed, problem, "change it in place, or delete it first")

    def _moved(self, record: _Record, target: Any) -> Refused:
        assert record.needed is not None
        problem = f"moves or copies a {record.type.cls.__name__} from {record.origin.name} to {target}"
        return self._error(record.needed, problem, "leave that record where it is")

    def _copied(self, record: _Record, target: Any, alternative: str = _CHANGE_IN_PLACE) -> Refused:
        assert record.needed is not None
        kind = record.type.cls.__name__
        problem = (
            f"stores a new {kind} in {target}, which may be a copy of one that it has read in {record.origin.name}"
        )
        return self._error(record.needed, problem, alternative)

    def _error(self, needed: str, problem: str, alternative: str) -> Refused:
        return endangered_field(needed, f"{self._command} was undone, because it {problem}", alternative)


def _note_places(origin: Origin, found: list[FoundRecord]) -> None:
    origin.places = {}
    for one, record in zip(found, origin.records):
        if record is not None and (place := _place_of(one, origin.records)) is not None:
            origin.places[place] = record


def _place_of(found: FoundRecord, records: list[_Record | None]) -> tuple[_Record | None, str] | None:
    """Returns None within a container, and within a record that is new."""
    if found.parent is None:
        return None
    if found.parent < 0:
        return None, ""
    parent = records[found.parent]
    return None if parent is None else (parent, found.type.where.rpartition(".")[2])


def _record_at(origin: Origin, found: FoundRecord, records: list[_Record | None]) -> _Record | None:
    """Returns the record of the same class whose place a written one takes. Within a row, they must be equal."""
    place = _place_of(found, records)
    record = None if place is None else origin.places.get(place)
    if record is None or record.type.cls is not found.type.cls:
        return None
    return record if found.parent == -1 or found.plain == record.plain else None


def _fits(record: _Record, target: StoredRecord) -> bool:
    """A newer release may use other classes at the two places."""
    return target is record.type or (target.cls is record.type.cls and target.unknown == record.type.unknown)


def _unknown_for(found: FoundRecord, record: _Record | None) -> Entries | None:
    return record.unknown if record is not None and _fits(record, found.type) else None
