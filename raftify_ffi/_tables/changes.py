"""`Changes`: what one transaction of an atomic class has done to its state (S53, atomic classes).

Assignments and deletions go straight to a table, so its length, keys and scans need no merging. Only two things are kept
beside it: the previous rows, for an undo, and the objects of the rows that the transaction has used.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from .._apply.faults import LocalFault
from .._context.moment import outside_transaction
from .._errors import Refused
from .._util.blame import blame
from .._values.codec.compare import is_immutable
from .byte_table import ByteTable
from .field import TableBackedMapping


class RowLimit(NamedTuple):
    """The mutable rows that a transaction may hold, and the bytes of their keys and values as they are stored."""

    rows: float
    size: float


#: Immutable rows never fail a transaction. Beyond these bytes it stops holding them, so that each read returns a copy. A
#: command can observe that, so never change the numbers.
MAX_IMMUTABLE_BYTES: Final = 128 << 20
_IMMUTABLE_ROW_OVERHEAD_BYTES: Final = 512

#: A row's object, its encoding while it is unchanged, and the bytes that it counts for.
_HeldRow = tuple[Any, bytes, int]


class _TableChanges:
    """The changes of one table."""

    __slots__ = ("cleared", "declared", "held", "is_replaced", "previous", "rows", "table")

    def __init__(self, table: TableBackedMapping[Any, Any]) -> None:
        assert table.declared is not None
        self.rows = table._data
        self.declared = table.declared
        #: This keeps its id in use.
        self.table = table
        self.held: dict[bytes, _HeldRow] = {}
        #: The first value of each key that has been written or may be, or None if the key was absent.
        self.previous: dict[bytes, bytes | None] = {}
        #: What the first `clear` has removed. Later writes need no entry in `previous`.
        self.cleared: ByteTable | None = None
        #: Whether the table's field has been assigned another one.
        self.is_replaced = False

    def save(self, key: bytes) -> None:
        """Called before a key is written, because the write itself can fail halfway."""
        if self.cleared is None and key not in self.previous:
            self.previous[key] = self.rows.get(key)

    def store_rows(self) -> None:
        """Raises `TypeError` for an invalid row."""
        if not self.declared.has_mutable_rows:
            return
        for key, (value, unchanged, size) in self.held.items():
            data = self.declared.encode(value)
            if data != unchanged:
                self.held[key] = value, data, size
                self.rows.put(key, data)

    def store_row(self, key: bytes) -> None:
        """Like `store_rows`, for one held row."""
        held, self.held = self.held, {key: self.held[key]}
        try:
            self.store_rows()
            held.update(self.held)
        finally:
            self.held = held

    def move_rows_to(self, copy: _TableChanges) -> None:
        """Makes a copy of the table hold its objects, for the rows that are still the same in both."""
        for key in list(self.held):
            if key not in copy.held and copy.rows.get(key) == self.rows.get(key):
                copy.save(key)
                copy.held[key] = self.held.pop(key)

    def undo(self) -> None:
        if self.cleared is not None:
            self.rows.swap(self.cleared)
        for key, data in self.previous.items():
            if data is None:
                self.rows.pop(key)
            elif data != self.rows.get(key):
                self.rows.put(key, data)


class Changes:
    """Tables and alarms find it in `RUNNING.changes`, so other threads never see its objects."""

    #: Whether it runs `upgrade`, whose old fields may have rows of other classes.
    is_migration = False
    #: Whether it has `nested`, which returns what it gets for its object's commands and queries. Only a datastore's draft does.
    tracks_calls = False
    #: Stays true even if the method catches the error.
    is_too_large = False
    #: What the lookups in indexes have seen of the held rows (`_datastore/indexes/held_rows.py`).
    watched_rows: dict[Any, Any] | None = None

    def __init__(self, where: str, state: object, fields: dict[str, Any], limit: RowLimit) -> None:
        #: The name of the method, for messages.
        self.where = where
        self.state = state
        #: The attributes of the state before the transaction.
        self.fields = fields
        #: The changes of alarms, which are made once nothing else can fail.
        self.postponed: list[Callable[[], None]] = []

        #: By the id of the table.
        self._tables: dict[int, _TableChanges] = {}
        #: The tables that have been assigned to a field, each with the copy that this has made.
        self._copies: list[tuple[_TableChanges, _TableChanges]] = []
        self._limit = limit
        self._rows_left = limit.rows
        self._bytes_left = limit.size
        self._immutable_bytes = 0

    def run[T](self, call: Callable[[], T]) -> T:
        """Calls `__init__` or an activation's method."""
        return call()

    @staticmethod
    def note_failed_row(table: TableBackedMapping[Any, Any], key: bytes, error: Exception) -> None:
        """Called with the row at which a migration has failed. Its error is a logged outcome, so this adds nothing."""

    def before_pass_time(self) -> None:
        """A datastore's draft rejects that call."""

    def begin_again(self, fields: dict[str, Any]) -> None:
        """Forgets the changes, which have been committed."""
        Changes.__init__(self, self.where, self.state, fields, self._limit)

    # ---- what a table's methods do in a transaction ------------------------------------------------------------------

    def read(self, table: TableBackedMapping[Any, Any], key: bytes, data: bytes) -> Any:
        """Returns the object for a stored row."""
        changes = self._tables.get(id(table)) or self._add(table)
        if key in changes.held:
            return changes.held[key][0]

        declared = changes.declared
        value = declared.decode(data)
        size = len(key) + len(data)
        if declared.has_mutable_rows:
            self._hold_mutable(changes, key, value, declared.encode_decoded(value, data), size)
            if changes.cleared is None:
                changes.previous.setdefault(key, data)
        elif declared.row_defaults:  # the row may predate a field
            self._hold_immutable(changes, key, value, declared.encode_decoded(value, data), size)
        else:
            self._hold_immutable(changes, key, value, data, size)
        return value

    def write(self, table: TableBackedMapping[Any, Any], key: bytes, value: Any) -> None:
        changes = self._tables.get(id(table)) or self._add(table)
        held = changes.held.get(key)
        if held is not None and held[0] is value:
            return  # it is stored at the end, if it has changed

        data = changes.declared.encode(value)
        changes.save(key)
        if held is None or data != held[1]:
            changes.rows.put(key, data)

        self._release(changes, key)
        size = len(key) + len(data)
        if changes.declared.has_mutable_rows:
            self._hold_mutable(changes, key, value, data, size)
        elif is_immutable(value):  # a table of tuples also takes a list
            self._hold_immutable(changes, key, value, data, size)

    def before_delete(self, table: TableBackedMapping[Any, Any], key: bytes) -> None:
        changes = self._of(table)
        changes.save(key)
        self._release(changes, key)

    def before_clear(self, table: TableBackedMapping[Any, Any]) -> None:
        if table.declared is None:
            return  # it is empty
        changes = self._of(table)
        for key in list(changes.held):
            self._release(changes, key)

        if changes.cleared is None:
            cleared = ByteTable()
            changes.rows.swap(cleared)
            changes.cleared = cleared

    def before_scan(self, table: TableBackedMapping[Any, Any]) -> None:
        """This and the next two let a datastore's draft prepare the table."""

    def before_lookup(self, table: TableBackedMapping[Any, Any]) -> None:
        pass

    def before_bytes(self, table: TableBackedMapping[Any, Any]) -> None:
        pass

    def held_by(self, table: TableBackedMapping[Any, Any]) -> _TableChanges | None:
        return self._tables.get(id(table))

    def before_copy(self, table: TableBackedMapping[Any, Any]) -> None:
        """Stores the changed rows early, so that the copy has them."""
        if id(table) in self._tables:
            self._tables[id(table)].store_rows()

    def after_copy(self, source: TableBackedMapping[Any, Any], copy: TableBackedMapping[Any, Any]) -> None:
        """Called when a table has been converted for a field."""
        if copy is not source and source._type.as_dict == copy._type.as_dict:
            self._copies.append((self._of(source), self._of(copy)))

    def after_replace(self, table: TableBackedMapping[Any, Any]) -> None:
        """Called when the table's field gets another one."""
        for source, _ in self._copies:
            if source.table is table:
                source.store_rows()  # a row that has changed since the copy was made then stays behind
        if table.declared is not None:
            self._of(table).is_replaced = True
        self._follow_moved_tables()

    def after_field_read(self, declared: Any, data: bytes, value: Any) -> None:
        """Called when a datastore's field is read whose records may have fields that the release does not declare."""

    def _follow_moved_tables(self) -> None:
        """A table that was both copied and replaced has moved, as in a swap of two fields. Its objects move with it."""
        for source, copy in self._copies:
            if source.is_replaced:
                source.move_rows_to(copy)

    def _of(self, table: TableBackedMapping[Any, Any]) -> _TableChanges:
        return self._tables.get(id(table)) or self._add(table)

    def _add(self, table: TableBackedMapping[Any, Any]) -> _TableChanges:
        changes = self._tables[id(table)] = _TableChanges(table)
        return changes

    # ---- the limits --------------------------------------------------------------------------------------------------

    def _hold_mutable(self, changes: _TableChanges, key: bytes, value: Any, unchanged: bytes, size: int) -> None:
        if self._rows_left < 1 or self._bytes_left < size:
            self.is_too_large = True
            raise self.too_large_error()
        changes.held[key] = value, unchanged, size
        self._rows_left -= 1
        self._bytes_left -= size

    def _hold_immutable(self, changes: _TableChanges, key: bytes, value: Any, unchanged: bytes, size: int) -> None:
        size += _IMMUTABLE_ROW_OVERHEAD_BYTES
        if self._immutable_bytes + size <= MAX_IMMUTABLE_BYTES:
            changes.held[key] = value, unchanged, size
            self._immutable_bytes += size

    def _release(self, changes: _TableChanges, key: bytes) -> None:
        if key not in changes.held:
            return
        _, _, size = changes.held.pop(key)
        if changes.declared.has_mutable_rows:
            self._rows_left += 1
            self._bytes_left += size
        else:
            self._immutable_bytes -= size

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
        if self._copies:
            self._follow_moved_tables()
        try:
            for table_id, changes in self._tables.items():
                if changes.held and table_id in map(id, attributes.values()):
                    changes.store_rows()
        except TypeError as error:
            text = f"{self.where} was undone, because it left an invalid row: {error}"
            raise blame(self.where, TypeError(text)) from None

        try:
            for change in self.postponed:
                outside_transaction(change)
        except Exception as error:  # such as `MemoryError`. The alarms that have changed cannot be restored
            raise LocalFault(f"cannot change the alarms of {self.where}: {error!r}") from error

    def undo(self, attributes: dict[str, Any]) -> None:
        """Restores the tables, and these attributes of the state."""
        for changes in self._tables.values():
            changes.undo()
        restore_attributes(attributes, self.fields)


def restore_attributes(attributes: dict[str, Any], before: dict[str, Any]) -> None:
    for name in attributes.keys() - before.keys():
        attributes.pop(name, None)
    attributes.update(before)
