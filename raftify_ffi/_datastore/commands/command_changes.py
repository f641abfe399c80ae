"""What one command of a datastore has changed on the leader, and the limits of its size."""

import functools
from collections.abc import Callable
from typing import Any, Final

from ..._classes.definition.layout import Layout
from ..._classes.size.decoding_memory import MAX_RECORD_EXPANSION, value_meter
from ..._errors import Refused
from ..._tables.changes import Changes, RowLimit, _TableChanges
from ..._tables.field import TableBackedMapping, TableType
from ..._values.codec.compare import is_immutable
from ..indexes.index_entries import size_with_indexes
from ..rows.row_type import RowType
from ..state.log_entries import AlarmChange, TableChange
from .undo import TableWrites, UndoLog

#: The memory for holding a row, besides its object and two copies of its bytes.
_HELD_ROW_BYTES: Final = 300
#: Measuring a row takes longer than decoding it. So one row is measured for each this many bytes.
_SAMPLE_INTERVAL_BYTES: Final = 4096
#: The memory for each stored byte, until a row of its table has been measured.
_ASSUMED_EXPANSION: Final = 8.0
#: A table counts for less than this many times the bytes that its rows take in an entry.
_MAX_TABLE_OVERHEAD: Final = 3

_PAGING_ADVICE: Final = (
    "page through the table with several calls, each of which handles a limited number of rows and returns the last key, "
    "for scan(after=…)"
)


def entry_too_large(where: str, limit: int) -> Refused:
    return Refused(
        f"{where} was undone, because its changes and its result exceed max_proposal_size ({limit:,} bytes); "
        f"{_PAGING_ADVICE}",
        code="raftify.too_large",
        data={"limit": limit},
    )


class CommandChanges(Changes):
    """Limits the memory of the decoded rows. Unlike the limit of an atomic class, it may depend on the node."""

    _tables: dict[int, TableWrites]  # type: ignore[assignment]
    #: Set once the command has met a value that this release cannot read or keep, even if it catches the error.
    unknown_value: Refused | None = None

    def __init__(self, where: str, state: Any, fields: dict[str, Any], limit: RowLimit, undo_log: UndoLog) -> None:
        super().__init__(where, state, fields, limit)
        self._undo_log = undo_log
        self.alarms: list[AlarmChange] = []
        #: The bytes that the tables and fields have gained, once they have been collected.
        self.growth = 0.0

        self._expansions: dict[TableType, float] = {}
        # Even at the worst expansion, the rows before the first sample take only a part of the memory.
        self._bytes_until_sample = limit.size // (8 * MAX_RECORD_EXPANSION)
        self._last_value: object = self

    # ---- memory ------------------------------------------------------------------------------------------------------

    def _add(self, table: TableBackedMapping[Any, Any]) -> TableWrites:
        writes = self._tables[id(table)] = TableWrites(self.where, table)
        self._undo_log.tables.append(writes)
        return writes

    def write(self, table: TableBackedMapping[Any, Any], key: bytes, value: Any) -> None:
        try:
            super().write(table, key, value)
        except TypeError:  # the stored row may break the same constraint
            writes = self._tables[id(table)]
            if not isinstance(writes.declared, RowType):  # the table of a deterministic object that the command uses
                raise
            data = writes.declared.encode_change(value, writes.rows.get(key))
            self._assign(writes, key, value, data, data)
        self._check_memory(self._tables[id(table)])

    def _assign(self, writes: TableWrites, key: bytes, value: Any, encoded: bytes, stored: bytes) -> None:
        """Like `Changes.write`, for a value that has been encoded. `stored` may have further fields."""
        writes.save(key)
        writes.put(key, stored)

        self._release(writes, key)
        size = len(key) + len(encoded)
        if writes.declared.has_mutable_rows:
            self._hold_mutable(writes, key, value, encoded, size)
        elif is_immutable(value):
            self._hold_immutable(writes, key, value, encoded, size)

    def before_delete(self, table: TableBackedMapping[Any, Any], key: bytes) -> None:
        super().before_delete(table, key)
        writes = self._tables[id(table)]
        writes.note(key, None)
        self._check_memory(writes)

    def _check_memory(self, writes: TableWrites) -> None:
        if writes.memory > self._limit.size:
            self.is_too_large = True
            raise self.too_large_error()

    def _hold_mutable(self, changes: _TableChanges, key: bytes, value: Any, unchanged: bytes, size: int) -> None:
        super()._hold_mutable(changes, key, value, unchanged, self._memory_of(changes, value, unchanged, size))

    def _hold_immutable(self, changes: _TableChanges, key: bytes, value: Any, unchanged: bytes, size: int) -> None:
        if self._immutable_bytes < self._limit.size / 4:
            super()._hold_immutable(changes, key, value, unchanged, self._memory_of(changes, value, unchanged, size))

    def _memory_of(self, changes: _TableChanges, value: Any, data: bytes, size: int) -> int:
        overhead = _HELD_ROW_BYTES + 2 * size
        if value is self._last_value:  # one object is assigned to many keys
            return overhead
        self._last_value = value

        self._bytes_until_sample -= size
        if self._bytes_until_sample < 0:
            self._bytes_until_sample = _SAMPLE_INTERVAL_BYTES
            self._expansions[changes.declared] = _meter_of(changes.declared)(data) / size
        return overhead + int(size * self._expansions.get(changes.declared, _ASSUMED_EXPANSION))

    def too_large_error(self) -> Refused:
        limit = self._limit.size
        return Refused(
            f"{self.where} was undone, because the rows that it uses need more than {limit:,} bytes of the leader's "
            f"memory; {_PAGING_ADVICE}",
            code="raftify.too_large",
            data={"limit": limit},
        )

    def release_rows(self) -> None:
        """Frees the decoded rows, which an undo does not need."""
        self._last_value = None
        if self.watched_rows is not None:
            self.watched_rows.clear()
        for changes in self._tables.values():
            changes.held.clear()

    # ---- the end of the command --------------------------------------------------------------------------------------

    def begin_again(self, fields: dict[str, Any]) -> None:
        """`Timed.pass_time` would forget the changes so far, and the leader could then never undo them."""
        raise TypeError(f"{self.where} was undone, because it calls pass_time; set an alarm with no delay instead")

    def commit(self, attributes: dict[str, Any]) -> None:
        if self.unknown_value is not None:
            raise self.unknown_value
        super().commit(attributes)

    def changed_tables(self, layout: Layout, max_entry_bytes: int) -> list[TableChange]:
        found = []
        attributes = self.state.__dict__
        for name in layout.tables:
            old, table = self.fields[name], attributes[name]
            changes = self._tables.get(id(old))
            if table is old and changes is None:
                continue

            if table is old and changes is not None and changes.cleared is None:
                if rows := changes.changed_rows():
                    found.append(TableChange(name, False, rows))
            elif table._data.size > _MAX_TABLE_OVERHEAD * max_entry_bytes:
                raise entry_too_large(self.where, max_entry_bytes)
            else:
                found.append(TableChange(name, True, dict(table._data.scan())))

            size_before = size_with_indexes(old._data) if changes is None else changes.size_before
            self.growth += table._data.size - size_before
            if table.declared.indexes is not None:
                self.growth += table.declared.indexes.of(table._data).size
        return found

    def changed_fields(self, types: dict[str, RowType], stored: dict[str, bytes]) -> dict[str, bytes]:
        """`stored` has the encoded fields from before this command."""
        attributes = self.state.__dict__
        found = {}
        for name, declared in types.items():
            if attributes[name] is not self.fields[name]:
                found[name] = self._encode_field(name, declared, stored[name])
                self.growth += len(found[name]) - len(stored[name])
        return found

    def _encode_field(self, name: str, declared: RowType, previous: bytes) -> bytes:
        return declared.encode_change(self.state.__dict__[name], previous)


@functools.lru_cache(maxsize=256)
def _meter_of(declared: TableType) -> Callable[[bytes], int]:
    return value_meter(declared._value)
