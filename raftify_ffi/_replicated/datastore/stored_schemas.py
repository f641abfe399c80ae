"""Finds the schemas in a snapshot and its log, without loading the state."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from ..._bridge.recording import Recording
from ..snapshot.rows import DATASTORE_KEY
from .entries import ENTRY_PREFIX, decode_entry
from .schema import Schema, decode_schema
from .snapshots import first_schema, head_if_any


class StoredSchemas(NamedTuple):
    #: The head of the state with which a replay begins.
    head: dict[str, Any]
    #: The schemas from there on, each with its index. Empty unless the state is a datastore's.
    by_index: dict[int, Schema]


def stored_schemas(recording: Recording) -> StoredSchemas | None:
    """Returns None if there is no state yet, or if the log has a migration. Blocks on disk I/O."""
    entries = recording.entries()
    start: Iterable[bytes] = recording.state() if recording.snapshot >= 0 else ()
    index, chunks = recording.index, iter(start)
    data = next(chunks, b"")
    while (head := head_if_any(data)) is None:
        if (entry := next(entries, None)) is None:
            return None
        data, index = entry[0], entry[1].index

    if any(change.index > index for change in recording.changes):
        return None
    if not head.get(DATASTORE_KEY):
        return StoredSchemas(head, {})

    by_index = {index: first_schema(data, chunks)}
    for data, applied in entries:
        if data.startswith(ENTRY_PREFIX) and (schema := decode_entry(data).schema) is not None:
            by_index[applied.index] = decode_schema(schema)
    return StoredSchemas(head, by_index)
