"""`Changes`: what one transaction of an atomic class has done to its state (S53, atomic classes).

Assignments and deletions go straight to a table, so its length, keys and scans need no merging. Only two things are kept
beside it: the previous rows, for an undo, and the objects of the mutable rows that the transaction has used.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from ..._errors import Refused
from ..._util.blame import blame
from ..context import outside_transaction
from .byte_table import ByteTable
from .field import TableBackedMapping


class RowLimit(NamedTuple):
    """The mutable rows that a transaction may hold, and the bytes of their keys and values as they are stored."""

    rows: float
    size: float


#: A row's object, its encoding while it is unchanged, and what it counts towards the limit.
_HeldRow = tuple[Any, bytes, int]


class _TableChanges:
    """The changes of one table."""

    __slots__ = ("cleared", "held", "previous", "table")

    def __init__(self, table: TableBackedMapping[Any, Any]) -> None:
        self.table = table
        self.held: dict[bytes, _HeldRow] = {}
        #: The first value of each key that has been written, or None if the key was absent.
        self.previous: dict[bytes, bytes | None] = {}
        #: What the first `clear` has removed. Later writes need no entry in `previous`.
        self.cleared: ByteTable | None = None

    def save(self, key: bytes) -> None:
        """Called before a key is written."""
        if self.cleared is None and key not in self.previous:
            self.previous[key] = self.table._data.get(key)

    def store_rows(self) -> None:
        """Raises `TypeError` for an invalid row."""
        rows, declared = self.table._data, self.table.declared
        assert declared is not None
        for key, (value, unchanged, size) in self.held.items():
            data = declared.encode(value)
            if data == unchanged:
                continue

            self.held[key] = value, data, size
            replaced = rows.put(key, data)
            if self.cleared is None:
                self.previous.setdefault(key, replaced)

    def undo(self) -> None:
        rows = self.table._data
        if self.cleared is not None:
            rows.swap(self.cleared)
        for key, data in self.previous.items():
            if data is None:
                rows.pop(key)
            else:
                rows.put(key, data)


class Changes:
    """Tables and alarms find it in `RUNNING.changes`, so other threads never see its objects."""

    #: Whether it runs `upgrade`, whose old fields may have rows of other classes.
    is_migration = False
    #: Stays true even if the method catches the error.
    is_too_large = False

    def __init__(self, where: str, fields: dict[str, Any], limit: RowLimit) -> None:
        #: The name of the method, for messages.
        self.where = where
        #: The attributes of the state before the transaction.
        self.fields = fields
        #: The changes of alarms, which are made once nothing else can fail.
        self.postponed: list[Callable[[], None]] = []

        #: By the id of the table.
        self._tables: dict[int, _TableChanges] = {}
        self._limit = limit
        self._rows_left, self._bytes_left = limit

    def begin_again(self, fields: dict[str, Any]) -> None:
        """Forgets the changes, which have been committed."""
        Changes.__init__(self, self.where, fields, self._limit)

    # ---- what a table's methods do in a transaction ------------------------------------------------------------------

    def read(self, table: TableBackedMapping[Any, Any], key: bytes, data: bytes) -> Any:
        """Returns the object for a stored row."""
        declared = table.declared
        assert declared is not None
        if not declared.has_mutable_rows:
            return declared.decode(data)

        held = (self._tables.get(id(table)) or self._add(table)).held
        if key in held:
            return held[key][0]
        value = declared.decode(data)
        self._hold(held, key, value, declared.encode_decoded(value, data), len(key) + len(data))
        return value

    def write(self, table: TableBackedMapping[Any, Any], key: bytes, value: Any) -> None:
        changes, declared = self._tables.get(id(table)) or self._add(table), table.declared
        assert declared is not None
        held = changes.held
        if key in held and held[key][0] is value:
            return  # it is stored at the end anyway

        data = declared.encode(value)
        changes.save(key)
        table._data.put(key, data)
        if declared.has_mutable_rows:
            self._release(held, key)
            self._hold(held, key, value, data, len(key) + len(data))

    def before_delete(self, table: TableBackedMapping[Any, Any], key: bytes) -> None:
        changes = self._tables.get(id(table)) or self._add(table)
        changes.save(key)
        self._release(changes.held, key)

    def before_clear(self, table: TableBackedMapping[Any, Any]) -> None:
        changes = self._tables.get(id(table)) or self._add(table)
        for key in list(changes.held):
            self._release(changes.held, key)

        if changes.cleared is None:
            cleared = ByteTable()
            table._data.swap(cleared)
            changes.cleared = cleared

    def before_copy(self, table: TableBackedMapping[Any, Any]) -> None:
        """Stores the changed rows early, so that the copy has them."""
        if id(table) in self._tables:
            self._tables[id(table)].store_rows()

    def _add(self, table: TableBackedMapping[Any, Any]) -> _TableChanges:
        changes = self._tables[id(table)] = _TableChanges(table)
        return changes

    def _hold(self, held: dict[bytes, _HeldRow], key: bytes, value: Any, unchanged: bytes, size: int) -> None:
        if self._rows_left < 1 or self._bytes_left < size:
            self.is_too_large = True
            raise self.too_large_error()
        held[key] = value, unchanged, size
        self._rows_left -= 1
        self._bytes_left -= size

    def _release(self, held: dict[bytes, _HeldRow], key: bytes) -> None:
        if key in held:
            _, _, size = held.pop(key)
            self._rows_left += 1
            self._bytes_left += size

    def too_large_error(self) -> Refused:
        """The text is the outcome of a command, so it must not change."""
        rows, size = self._limit
        return Refused(
            f"{self.where} was undone, because it holds more than {rows:,} mutable rows of tables, or more than "
            f"{size:,} bytes of them; page through the table with several calls, each of which scans a limited number "
            "of rows and returns the next key",
            code="raftify.too_large",
            data={"rows": rows, "bytes": size},
        )

    # ---- the end of a transaction ------------------------------------------------------------------------------------

    def commit(self, attributes: dict[str, Any]) -> None:
        """Stores the changed rows of the tables that a state still has, and then changes its alarms."""
        try:
            for table_id, changes in self._tables.items():
                if changes.held and table_id in map(id, attributes.values()):
                    changes.store_rows()
        except TypeError as error:
            text = f"{self.where} was undone, because it left an invalid row: {error}"
            raise blame(self.where, TypeError(text)) from None

        for change in self.postponed:
            outside_transaction(change)

    def undo(self, attributes: dict[str, Any]) -> None:
        """Restores the tables, and these attributes of the state."""
        for changes in self._tables.values():
            changes.undo()

        for name in attributes.keys() - self.fields.keys():
            attributes.pop(name, None)
        attributes.update(self.fields)
