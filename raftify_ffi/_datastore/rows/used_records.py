"""`UsedRecords`: the values that one call has met in fields which this release does not declare."""

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Any, Final

from .row_conversion import FoundRecord, StoredRecord, StoredType

#: The objects are kept, so that their ids stay in use. This limits their memory in a call that scans a large table.
_MAX_KEPT_BYTES: Final = 32 << 20
_BYTES_PER_RECORD: Final = 1500


def unknown_value(found: FoundRecord, name: str) -> bytes | None:
    """Returns None for an optional key that is absent."""
    return found.unknown.values.get(name, found.type.unknown[name].default)


class UsedRecords:
    def __init__(self, *, includes_retired: bool) -> None:
        self._includes_retired = includes_retired
        #: By the id of the object.
        self._records: dict[int, FoundRecord] = {}
        self._kept_bytes = 0
        #: Up to two different values of each field that is not retired. Further ones would change no decision.
        self._values: dict[tuple[StoredRecord, str], set[bytes | None]] = {}
        #: The names of the fields that hold anything but their recorded default, by class.
        self.needed: dict[type, set[str]] = {}
        self.types: dict[type, StoredRecord] = {}

    def names_in(self, record: StoredRecord) -> list[str]:
        return [name for name, field in record.unknown.items() if self._includes_retired or not field.is_retired]

    def add(self, stored_type: StoredType, data: bytes, value: Any) -> None:
        """Called with a row that the call has read or written."""
        if not any(map(self.names_in, stored_type.all_records)):
            return

        self._kept_bytes += len(data)
        for found in stored_type.find_records(data, value):
            if found.type.unknown:
                self._add_record(found)

    def _add_record(self, found: FoundRecord) -> None:
        self.types[found.type.cls] = found.type
        self._kept_bytes += _BYTES_PER_RECORD
        if self._kept_bytes <= _MAX_KEPT_BYTES:
            self._records[id(found if found.value is None else found.value)] = found

        for field in found.type.fields_with_values(found.unknown):
            if not field.is_retired:
                self.needed.setdefault(found.type.cls, set()).add(field.name)
        for name, field in found.type.unknown.items():
            if not field.is_retired and len(values := self._values.setdefault((found.type, name), set())) < 2:
                values.add(unknown_value(found, name))

    def values_of(self, name: str) -> Iterator[tuple[type, bytes | None]]:
        """Yields the values of all fields with this name, each with the class of its record."""
        for (record, field), values in self._values.items():
            if field == name:
                yield from ((record.cls, value) for value in values)

    def find(self, cls: type, value: Any, fields: Mapping[str, Any]) -> FoundRecord | None:
        """Returns the stored record that an object is, or is an exact copy of. `fields` is its encoding."""
        if (found := self._records.get(id(value))) is not None:
            return found
        if cls not in self.types or self._kept_bytes > _MAX_KEPT_BYTES:
            return None
        plain = {name: bytes(fields[name]) for name in self.types[cls].plain_fields if name in fields}
        return self._by_contents.get((cls, frozendict(plain)))

    @cached_property
    def _by_contents(self) -> dict[tuple[type, Mapping[str, bytes]], FoundRecord | None]:
        """None stands for several records that differ only in their unknown fields."""
        records: dict[tuple[type, Mapping[str, bytes]], FoundRecord | None] = {}
        for found in self._records.values():
            key = found.type.cls, frozendict(found.plain)
            first = records.setdefault(key, found)
            if first is not None and any(
                unknown_value(first, name) != unknown_value(found, name)
                for name in first.type.unknown.keys() & found.type.unknown.keys()
            ):
                records[key] = None
        return records
