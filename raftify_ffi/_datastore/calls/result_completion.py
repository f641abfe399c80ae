"""Adds the stored fields that only the caller's release declares to a result, so that it does not see their defaults."""

from collections.abc import Container
from typing import Any

from msgspec import Raw

from ..._util.models import UNSET_KEY
from ..._values.codec.zones import without_zones
from ..rows.row_conversion import FoundRecord
from ..rows.used_records import UsedRecords, unknown_value
from .call_conversion import ResultConversion
from .call_notes import CallerNote
from .call_shapes import Record


class HiddenValue(Exception):
    """The result has a record that may be derived from this stored field, which this release does not declare."""

    def __init__(self, field: str, place: str) -> None:
        super().__init__()
        self.field, self.place = field, place


class ResultCompletion(ResultConversion):
    """Converts the node's own result, which must come with its objects."""

    def __init__(
        self, stored: Container[type[Any] | None], note: CallerNote, used: UsedRecords, *, keeps_zones: bool
    ) -> None:
        super().__init__(stored)
        self._note = note
        self._used = used
        self._keeps_zones = keeps_zones

    def convert_fields(self, given: dict[str, Raw], record: Record, value: Any = None) -> dict[str, Any]:
        assert record.cls is not None
        converted = super().convert_fields(given, record, value)
        wanted = self._note.further_fields(record)
        lists_fields = record.place in self._note.fields
        if lists_fields and not wanted:
            return converted

        found = self._used.find(record.cls, value, converted)
        if found is None:
            found = self._with_defaults(record, wanted)
        elif not lists_fields and found.type.cls is record.cls:
            wanted = self._used.names_in(found.type)  # a caller ignores unknown fields

        if found is not None:
            self._add(converted, record, found, wanted)
        return converted

    def _with_defaults(self, record: Record, wanted: list[str]) -> FoundRecord | None:
        """For a record that the method has built. Raises `HiddenValue` if a stored value could affect it."""
        for cls, names in self._used.needed.items():
            # The caller's release may fill a field of an unstored record from any stored one.
            is_unrelated = record.cls in self._stored and names.isdisjoint(wanted)
            if wanted and not is_unrelated:
                name = min(names.intersection(wanted) or names)
                raise HiddenValue(f"{cls.__name__}.{name}", record.place_of(name if name in wanted else wanted[0]))

        assert record.cls is not None
        stored = self._used.types.get(record.cls)
        return None if stored is None else stored.with_defaults()

    def _add(self, converted: dict[str, Any], record: Record, found: FoundRecord, wanted: list[str]) -> None:
        unset = converted.pop(UNSET_KEY, [])
        for name in wanted:
            data = unknown_value(found, name) if name in found.type.unknown else None
            if data is None and record.is_array:
                break
            if data is not None and name not in converted:
                converted[name] = Raw(data if self._keeps_zones else without_zones(data))
                if name in found.unknown.unset or name not in found.unknown.values:
                    unset.append(name)

        if record.is_model and unset:
            converted[UNSET_KEY] = sorted(unset)
