"""Records what the commands of a batch write to the leader's state, and undoes it."""

from typing import Any, Final, Protocol

from ..._apply.faults import LocalFault
from ..._tables.byte_table import ByteTable
from ..._tables.changes import _TableChanges, restore_attributes
from ..._tables.field import TableBackedMapping
from ..rows.row_type import RowType

#: The memory for remembering a written key and its previous row, besides the bytes of the new row.
_WRITTEN_KEY_BYTES: Final = 250

#: The length of the log, and a copy of the state's attributes.
Savepoint = tuple[int, dict[str, Any]]


class TableWrites(_TableChanges):
    """What one command has done to one table."""

    __slots__ = ("memory", "size_before", "where", "written")

    declared: RowType

    def __init__(self, where: str, table: TableBackedMapping[Any, Any]) -> None:
        super().__init__(table)
        self.where = where
        #: This includes the indexes.
        self.size_before = self.rows.size
        if self.rows.observer is not None:
            self.size_before += self.rows.observer.size
        #: The newest row of each key that has been written, or None if it has been deleted.
        self.written: dict[bytes, bytes | None] = {}
        #: The bytes that `written` keeps in memory.
        self.memory = 0

    def put(self, key: bytes, data: bytes) -> None:
        self.note(key, data)
        self.rows.put(key, data)

    def note(self, key: bytes, data: bytes | None) -> None:
        """Called before a key is written."""
        if key in self.written:
            self.memory -= len(self.written[key] or b"")
        else:
            self.memory += _WRITTEN_KEY_BYTES + len(key)
        self.memory += len(data or b"")
        self.written[key] = data

    def store_rows(self) -> None:
        declared = self.declared
        if not declared.has_mutable_rows:
            return
        for key, (value, unchanged, size) in self.held.items():
            try:
                data = declared.encode(value)
            except TypeError:
                data = declared.encode_invalid(value, unchanged)
            if data != unchanged:
                self.held[key] = value, data, size
                self.put(key, data)

    def changed_rows(self) -> dict[bytes, bytes | None]:
        """The table must not have been cleared."""
        previous = self.previous
        return {key: row for key, row in self.written.items() if row != previous[key]}

    def undo(self) -> None:
        if self.rows.is_damaged:  # writing the previous rows would not repair it
            raise MemoryError(f"a write to {self.declared.where} ran out of memory halfway")
        if self.cleared is not None:
            self.rows.swap(self.cleared)

        for key, data in self.previous.items():
            if data is None:
                self.rows.pop(key)
            elif key in self.written:
                self.rows.put(key, data)


class Undoable(Protocol):
    where: str
    rows: ByteTable

    def undo(self) -> None: ...


class UndoLog:
    def __init__(self, state: Any) -> None:
        self._attributes: dict[str, Any] = state.__dict__
        #: A command adds an item before its first use of each table.
        self.tables: list[Undoable] = []

    def savepoint(self) -> Savepoint:
        return len(self.tables), self._attributes.copy()

    def roll_back(self, savepoint: Savepoint) -> None:
        """An exception means that the node must stop."""
        length, attributes = savepoint
        observers = set()
        try:
            while len(self.tables) > length:
                writes = self.tables.pop()
                writes.undo()
                if writes.rows.observer is not None:
                    observers.add(writes.rows.observer)

            for observer in observers:  # here, so that a failure stops the node
                observer.flush()
        except Exception as error:
            raise LocalFault(f"cannot undo {writes.where}: {error!r}") from error
        restore_attributes(self._attributes, attributes)
