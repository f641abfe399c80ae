"""Hashes the state of a datastore, for comparison with the other nodes (S25, state digests)."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from ..._machine.digest.state_walk import Fetch
from ..._tables.byte_table import ByteTable
from ..._tables.keys import key_codec_for_text
from ..._values.types.stored_types import Field, type_text
from ..._values.types.table_types import TableBacked
from .contents import Contents

_ALARM_FIELDS: Final = ("fresh", "passed", "shortest", "term", "times", "told")
_ATTEMPT_FIELDS: Final = ("failures", "running")


def places_of(name: str, contents: Contents) -> dict[str, Fetch]:
    """Returns everything that nodes compare, by its place in the class with this name."""
    fields: dict[str, Fetch] = {f"the schema of {name}": lambda: contents.encoded_schema}
    for field in contents.schema.fields:
        if field.is_table:
            fields[f"{name}.{field.name}"] = _LabelledTable(contents.tables[field.name], field).fetch
        else:
            fields[f"{name}.{field.name}"] = partial(contents.fields.get, field.name)
    for attribute in _ALARM_FIELDS:
        fields[f"{name}.alarms.{attribute}"] = partial(getattr, contents.alarms, attribute)
    for attribute in _ATTEMPT_FIELDS:
        if getattr(contents.attempts, attribute):  # a digest in an earlier format must not have this place
            fields[f"{name}.alarms.{attribute}"] = partial(getattr, contents.attempts, attribute)
    return fields


class _LabelledTable(TableBacked):
    """Names a row that differs by its decoded key."""

    def __init__(self, rows: ByteTable, field: Field) -> None:
        self._rows = rows
        self._decode_key = key_codec_for_text(type_text(field.type[0].items[0])).decode

    def fetch(self) -> _LabelledTable:
        return self

    def __len__(self) -> int:
        return len(self._rows)

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._rows.scan(start)

    def label(self, key: bytes) -> str:
        return f"[{self._decode_key(key)!r}]"
