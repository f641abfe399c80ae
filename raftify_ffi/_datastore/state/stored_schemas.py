"""Finds the last schema in a snapshot and its log, without loading the state."""

from collections.abc import Iterable

import msgspec

from ..._bridge.recording import Recording
from ..._classes.snapshot.framing import DATASTORE_KEY, head_if_any
from .log_entries import ENTRY_PREFIX, decode_entry
from .schema import Schema, decode_schema
from .snapshots import first_schema


class StoredSchema(msgspec.Struct):
    """What decides whether a release may start on a state."""

    #: The name of the class in the log.
    name: str
    version: int
    #: None unless the state is a datastore's.
    schema: Schema | None


def stored_schema(recording: Recording) -> StoredSchema | None:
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
        return StoredSchema(head["class"], head["version"], None)

    last = first_schema(data, chunks)
    for data, _ in entries:
        if data.startswith(ENTRY_PREFIX) and (schema := decode_entry(data).schema) is not None:
            last = decode_schema(schema)
    return StoredSchema(head["class"], head["version"], last)
