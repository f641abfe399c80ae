"""`TableDraft`: one table's rows in a draft, and the objects that the running command holds of them."""

import copy
from collections.abc import Iterator, Sequence
from threading import get_ident
from typing import Any, Final, cast

from ..._tables.byte_table import ByteTable
from ..._tables.typed import Table
from ..indexes.unique import check_unique
from ..rows.row_type import RowType
from ..state.log_entries import TableChange
from .draft_rows import UNCHANGED, DraftRows

#: The row under a new key, until the command's object is encoded. No encoded value is empty.
UNENCODED: Final = b""
#: The memory for remembering a written key and its previous row, besides the bytes of the new row.
_WRITTEN_KEY_BYTES: Final = 250

#: A row's object, its encoding while it is unchanged, its memory, and the draft's row. The latter differs from the second
#: item if another release has encoded it.
HeldRow = tuple[Any, bytes, int, bytes]


class TableDraft(DraftRows):
    """While the draft is open, this takes the place of the table's own rows. Its observer is a draft of their indexes."""

    __slots__ = (
        "_accepted_size",
        "_has_rewritten",
        "_latest_size",
        "assigned",
        "calls",
        "cleared",
        "committed",
        "declared",
        "field",
        "held",
        "memory",
        "previous",
        "table",
        "written",
    )  # fmt: skip

    def __init__(self, table: Table[Any, Any], committed: ByteTable, field: str | None, calls: Sequence[Any]) -> None:
        super().__init__(committed)
        self.table, self.committed = table, committed
        #: None in a repair of a table that this release does not declare.
        self.declared = cast("RowType", table.declared)
        #: The stored name of the table. None unless it belonged to the state when the draft began.
        self.field = field
        if committed.observer is not None:
            self.observer = cast("Any", committed.observer).drafted(DraftRows)
        #: The size with the indexes after the accepted commands, and as `growth` has last seen it.
        self._accepted_size = self._latest_size = self.size + (0 if self.observer is None else self.observer.size)

        # The rest is about the running command.
        self.held: dict[bytes, HeldRow] = {}
        #: The held keys whose assigned objects may not be encoded yet.
        self.assigned: list[bytes] = []
        #: The first row of each key that has been written, or None if the key was absent.
        self.previous: dict[bytes, bytes | None] = {}
        #: Their current rows.
        self.written: dict[bytes, bytes | None] = {}
        #: What the first `clear` has removed, with these two dicts of that moment.
        self.cleared: TableDraft | None = None
        self._has_rewritten = False
        #: The nested calls that are running.
        self.calls = calls
        #: The bytes that the written rows need.
        self.memory = 0

    def open_indexes(self) -> None:
        """Only a table that is new, or a copy, lacks its indexes."""
        if self.observer is None and self.declared.indexes is not None:
            rows = self.merged()
            for key in self.held:
                if rows.get(key) == UNENCODED:
                    rows.pop(key)
            self.observer = self.declared.indexes.of(rows).drafted(DraftRows)

    # ---- other threads see the held rows as if they were stored ------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        if key in self.held and get_ident() != self._thread and (item := self.held.get(key)):
            return self.encode(key, item[0], item[1])
        row: bytes | None = self._changed.get(key, UNCHANGED)
        return self._base.get(key) if row is UNCHANGED else row

    def scan(
        self, start: bytes = b"", stop: bytes | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        rows = super().scan(start, stop, reverse)
        if get_ident() == self._thread:
            return rows
        return ((key, row) for key, _ in rows if (row := self.get(key)))

    def __copy__(self) -> ByteTable:
        rows = self.merged()
        for key, item in list(self.held.items()) if get_ident() != self._thread else ():
            rows.put(key, self.encode(key, item[0], item[1]))
        return rows

    # ---- writing -----------------------------------------------------------------------------------------------------

    def _replace(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        if key in self.previous:
            self.memory += len(new or b"") - len(old or b"")
            self._has_rewritten |= old != UNENCODED or new is None
        else:
            self.previous[key] = old
            self.memory += len(new or b"") + len(key) + _WRITTEN_KEY_BYTES

        super()._replace(key, old, new)
        self.written[key] = new
        if self.observer is not None and (old or new):  # an unencoded row is in no index
            self.observer.after_write(key, old or None, new or None)

    def reserve(self, key: bytes) -> None:
        """Adds a key that is absent, for an object that is not encoded yet."""
        self._replace(key, None, UNENCODED)

    def clear(self) -> None:
        if len(self):
            self.replace_rows(ByteTable())

    def replace_rows(self, rows: ByteTable) -> TableDraft:
        """Returns the removed rows, for `bring_back`."""
        removed = TableDraft(self.table, rows, None, ())
        self.swap(removed)
        if self.cleared is None:
            self.cleared = removed
        return removed

    def bring_back(self, removed: TableDraft) -> None:
        self.swap(removed)
        if self.cleared is removed:
            self.cleared = None

    def swap(self, other: DraftRows | ByteTable) -> None:
        if isinstance(other, ByteTable):  # an atomic object clears a table that this command has used too
            other.swap(self.replace_rows(copy.copy(other)).merged())
            return

        assert isinstance(other, TableDraft)
        if self.observer is not None:
            other.open_indexes()
            self.observer.before_swap(other)
        super().swap(other)
        self.previous, other.previous = other.previous, self.previous
        self.written, other.written = other.written, self.written

    # ---- held rows ---------------------------------------------------------------------------------------------------

    def encode(self, key: bytes, value: Any, unchanged: bytes) -> bytes:
        """Raises `TypeError` for an invalid row. A key that the command has removed may get its old violations back."""
        declared = self.declared
        try:
            data = declared.encode(value)
        except TypeError:
            if not isinstance(declared, RowType) or not (previous := unchanged or declared.original_row(key)):
                raise
            return declared.encode_invalid(value, previous)

        if declared.constraints is not None:
            declared.check_change(data, unchanged or declared.original_row(key))
        return data

    def store_row(self, key: bytes) -> None:
        """Writes a held row if it has changed. Raises `TypeError` if it is invalid."""
        value, unchanged, size, row = self.held[key]
        if (data := self.encode(key, value, unchanged)) != unchanged:
            for call in self.calls:
                call.before_store(self, key)
            if data != row:
                self._replace(key, row, data)
            self.held[key] = value, data, size, data

    def store_assigned_rows(self) -> None:
        for key in self.assigned:
            if key in self.held:
                self.store_row(key)
        self.assigned.clear()

    def used_keys(self) -> list[bytes]:
        return list(self.held)

    def move_row(self, key: bytes, target: TableDraft) -> None:
        """Makes a copy of the table hold this one's object."""
        target.held[key] = self.held.pop(key)

    def save_key(self, key: bytes) -> tuple[Any, ...]:
        """Returns what `restore_key` takes. It starts with the row and the held item."""
        return self.get(key), self.held.get(key)

    def restore_key(self, key: bytes, saved: tuple[Any, ...]) -> None:
        row, item, *_ = saved
        self.put(key, row)
        if item is None:
            self.held.pop(key, None)
        else:
            self.held[key] = item
            self.assigned.append(key)

    # ---- the end of a command ----------------------------------------------------------------------------------------

    def check_unique(self, where: str) -> None:
        """The held rows must have been stored."""
        if self.observer is None or not (with_duplicates := self.observer.with_duplicates()):
            return
        keys = self.previous if self.cleared is None else (key for key, _ in self.scan())
        check_unique(where, self.get, with_duplicates, keys, self.row_before)

    def row_before(self, key: bytes) -> bytes | None:
        """Returns the row that the key had when the command began."""
        rows = self if self.cleared is None else self.cleared
        return rows.previous[key] if key in rows.previous else rows.get(key)

    def used_rows(self) -> Iterator[tuple[bytes | None, bytes | None, Any]]:
        """Yields each row that the command has held or changed: before it, after it, and its object if that is held."""
        keys = dict.fromkeys([*self.held, *self.previous])
        if self.cleared is not None:
            keys |= dict.fromkeys(self.cleared.previous)
            keys |= {key: None for rows in (self.cleared, self) for key, _ in rows.scan()}
        for key in keys:
            yield self.row_before(key), self.get(key), self.held[key][0] if key in self.held else None

    def change(self) -> TableChange | None:
        """Returns what the command has done to the table."""
        rows = self.written
        if self.cleared is not None:
            rows = dict(self.scan())
        elif self._has_rewritten:  # it may have changed a row back
            rows = {key: row for key, row in rows.items() if row != self.previous[key]}

        if UNENCODED in rows.values():  # the command has caught an exception, such as `RecursionError`
            raise RuntimeError(f"an assignment to {self.declared.where} was interrupted, so the command was undone")
        return (
            TableChange(self.field or "", self.cleared is not None, rows) if rows or self.cleared is not None else None
        )

    def growth(self) -> float:
        """It must be called before a command with changes is kept."""
        self._latest_size = self.size if self.observer is None else self.size + self.observer.size
        return self._latest_size - self._accepted_size

    def undo(self) -> None:
        if self.cleared is not None:
            self.bring_back(self.cleared)
        for key, row in self.previous.items():
            self.put(key, row)
        self._latest_size = self._accepted_size

    def end_command(self) -> None:
        """Keeps the rows as they are."""
        if self.previous or self.cleared is not None:
            self._accepted_size = self._latest_size
            self.previous, self.written, self.cleared = {}, {}, None
        self.memory, self._has_rewritten = 0, False
        self.held.clear()
        self.assigned.clear()

    def close(self) -> None:
        """Gives the table its own rows again."""
        self.table._data = self.committed
