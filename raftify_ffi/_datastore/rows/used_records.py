"""`UsedRecords`: the values that one call has met in fields which this release neither declares nor has retired."""

from collections.abc import Iterator

from .row_conversion import FoundRecord, StoredRecord, StoredType


class UsedRecords:
    def __init__(self) -> None:
        #: Up to two different values of each field, because further ones would change no decision. None is an absent key.
        self._values: dict[tuple[StoredRecord, str], set[bytes | None]] = {}
        #: The names of the fields that hold anything but their recorded default, by class.
        self.needed: dict[type, set[str]] = {}

    def add(self, stored_type: StoredType, data: bytes) -> None:
        """Called with a row that the call has read or written."""
        if any(not field.is_retired for record in stored_type.all_records for field in record.unknown.values()):
            for found in stored_type.find_records(data):
                self._add_record(found)

    def _add_record(self, found: FoundRecord) -> None:
        for field in found.type.fields_with_values(found.unknown):
            if not field.is_retired:
                self.needed.setdefault(found.type.cls, set()).add(field.name)

        for name, field in found.type.unknown.items():
            if not field.is_retired and len(values := self._values.setdefault((found.type, name), set())) < 2:
                values.add(found.unknown.values.get(name, field.default))

    def values_of(self, name: str) -> Iterator[tuple[type, bytes]]:
        """Yields the values of all fields with this name, each with the class of its record."""
        for (record, field), values in self._values.items():
            if field == name:
                yield from ((record.cls, value) for value in values if value is not None)
