"""Shows what a datastore's log entry has changed, as JSON."""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from .._classes.snapshot.framing import DATASTORE_KEY, head_if_any
from .._datastore.state.log_entries import ENTRY_PREFIX, Entry, decode_entry
from .._datastore.state.schema import Schema, decode_schema
from .._datastore.state.snapshots import first_schema
from .._values.json.json_form import show_untyped
from .._values.json.json_scalars import as_base64
from .._values.json.untyped import decode_untyped
from .stored_field import StoredField

Fields = Mapping[str, StoredField]


def datastore_entry(data: bytes) -> Entry | None:
    """Returns None unless this is the entry of a datastore."""
    try:
        return decode_entry(data) if data.startswith(ENTRY_PREFIX) else None
    except msgspec.MsgspecError:
        return None


def fields_in_state(chunks: Iterator[bytes]) -> Fields:
    """Returns nothing unless the chunks are the state of a datastore."""
    start = next(chunks, b"")
    head = head_if_any(start)
    return _fields_of(first_schema(start, chunks)) if head and head.get(DATASTORE_KEY) else {}


def fields_after(data: bytes, fields: Fields) -> Fields:
    """Returns the fields after a command, which may be the initial state, or extend the schema."""
    if (entry := datastore_entry(data)) is None:
        return fields or fields_in_state(iter([data]))
    return fields if entry.schema is None else _fields_of(decode_schema(entry.schema))


def _fields_of(schema: Schema) -> Fields:
    return {one.name: StoredField(one.name, one.type) for one in schema.fields}


def changes_as_json(entry: Entry, fields: Fields) -> Iterator[dict[str, Any]]:
    """Yields the changes in the form of an export's lines. Without its table's type, a key stays encoded."""
    for change in entry.tables:
        if change.is_cleared:
            yield {"table": change.table, "cleared": True}

        table = fields.get(change.table)
        for key, data in change.rows.items():
            shown = {"encoded_key": as_base64(key)} if table is None else {"key": table.key.to_json(key)}
            outcome = {"deleted": True} if data is None else {"value": _value(data, table)}
            yield {"table": change.table, **shown, **outcome}

    for name, data in entry.fields.items():
        yield {"field": name, "value": _value(data, fields.get(name))}
    for alarm in entry.alarms:
        yield {"alarm": show_untyped(msgspec.to_builtins(alarm))}


def _value(data: bytes, field: StoredField | None) -> Any:
    return show_untyped(decode_untyped(data)) if field is None else field.value.to_json(data)
