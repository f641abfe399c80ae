"""Decides which watched queries of a datastore must run again after a batch of entries."""

import struct
from collections import deque
from collections.abc import Callable
from typing import Any, Final, cast

from ..._context.moment import RESERVED_ATTRIBUTE
from ..._tables.byte_table import ByteTable
from ..indexes.index_entries import IndexEntries, TableIndexes
from ..state.binding import ALARMS
from ..state.contents import Contents
from ..state.log_entries import Entry, TableChange
from .frozen_state import FrozenState
from .read_index import ReadIndex, WatchedRun
from .read_set import ATTRIBUTES, ReadSet, entries_of, keys_of

#: More tokens than this count as all. It exceeds a node's limit on concurrent watches.
_MAX_CHANGED: Final = 20_000
_MOMENT: Final = RESERVED_ATTRIBUTE.encode()


class Watches:
    """The `WatchIndex` of a datastore. Only `run` may be called on another thread than the node's home loop."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._index = ReadIndex(max_bytes)
        #: The runs that have ended, but are not in the index yet.
        self._ended: deque[WatchedRun] = deque()
        self._has_forgotten = False

    def add(self, token: int, data: bytes) -> None:
        """A run that has not begun will see every change until then."""
        self._index_ended_runs()

    def run(self, token: int, data: bytes, frozen: FrozenState, answer: Callable[[], bytes]) -> bytes:
        """Calls `answer`, and records what it reads. The engine keeps no error, so a failed run needs no record."""
        frozen.moment._reads = reads = ReadSet()
        try:
            result = answer()
        finally:
            frozen.moment._reads = None
        self._ended.append(WatchedRun(token, data, reads.copy()))
        return result

    def _index_ended_runs(self) -> None:
        while self._ended:
            self._index.add(self._ended.popleft())
        if len(self._index.changed) > _MAX_CHANGED:
            self.forget()

    def report(self, token: int) -> None:
        self._index.changed.append(token)

    def forget(self) -> None:
        """The engine reruns all queries after the next batch."""
        self._index = ReadIndex(self._max_bytes)
        self._ended.clear()
        self._has_forgotten = True

    def changed_by(self, commands: int) -> bytes | None:
        self._index_ended_runs()
        self._index.key_changed(ATTRIBUTES, _MOMENT)
        tokens, self._index.changed = self._index.changed, []
        has_forgotten, self._has_forgotten = self._has_forgotten, False
        return None if has_forgotten else struct.pack(f"<{len(tokens)}Q", *tokens)

    # ---- entries -----------------------------------------------------------------------------------------------------

    def before_apply(self, contents: Contents, entry: Entry) -> None:
        if self._ended:
            self._index_ended_runs()
        index = self._index
        if not index.spaces or entry.schema is not None:  # a new schema makes the machine call `forget`
            return

        for change in entry.tables:
            self._before_change(contents.tables[change.table], change)
        for name in entry.fields:
            index.key_changed(ATTRIBUTES, name.encode())
        if entry.alarms:
            index.key_changed(ATTRIBUTES, ALARMS.encode())

    def _before_change(self, table: ByteTable, change: TableChange) -> None:
        index, rows, keys = self._index, entries_of(table), keys_of(table)
        indexes: Any = () if table.observer is None else cast(TableIndexes, table.observer).by_fields.values()
        watched_indexes = [one for one in indexes if entries_of(one.entries) in index.spaces]
        if change.is_cleared:
            for space in (rows, keys, *(entries_of(one.entries) for one in watched_indexes)):
                index.space_changed(space)
            return

        needs_old_rows = watched_indexes or keys in index.spaces
        for key, new in change.rows.items():
            index.key_changed(rows, key)
            if not needs_old_rows:
                continue

            old = table.get(key)
            if old is None or new is None:
                index.key_changed(keys, key)
            for one in watched_indexes:
                self._before_index_update(one, key, old, new)

    def _before_index_update(self, updated: IndexEntries, key: bytes, old: bytes | None, new: bytes | None) -> None:
        if old is not None and new is not None and updated.definition.reader.have_same_values(old, new):
            return
        for row in filter(None, (old, new)):
            value, _ = updated.value_of(row)
            if value is None:  # a row without an entry makes all lookups fail
                self._index.space_changed(entries_of(updated.entries))
            else:
                self._index.key_changed(entries_of(updated.entries), value + key)
