"""`Draft`: the changes of a datastore's commands, which lie over its committed tables (S54, datastores).

One draft serves all commands of a batch, in turn. Each calls `run`, and then `keep` or `undo`. Closing the draft drops
all of it, so only applying an entry changes a table or an index.
"""

import copy
from collections.abc import Callable
from operator import is_not
from typing import Any, Final, cast

from ..._classes.definition.methods import Method
from ..._context.moment import RUNNING, outside_transaction
from ..._tables.byte_table import ByteTable
from ..._tables.changes import restore_attributes
from ..._tables.field import TableBackedMapping
from ..._tables.typed import Table
from ..._util.blame import blame
from ..._values.codec.compare import is_immutable
from ..kit.jobs import Job
from ..rows.row_type import RowType
from ..state.contents import apply_change
from ..state.log_entries import AlarmChange
from .nested_calls import CallBudget, NestedCall, nested_function
from .size_limits import RowMemory, rows_too_large
from .table_draft import UNENCODED, TableDraft

#: An assigned row is not encoded until its command ends. One in this many is, to estimate the memory of the others.
_ASSIGNED_SAMPLE_INTERVAL: Final = 16
#: Immutable rows are held in up to this share of the memory. Further ones are decoded at each read.
_IMMUTABLE_SHARE: Final = 1 / 4
#: A job needs at most this many times the bytes of its call.
_JOB_COPIES: Final = 8

#: Takes the name of a command, the state and its earlier attributes. Raises for an invalid field.
CheckFields = Callable[[str, Any, dict[str, Any]], None]


class Draft:
    """While a command runs, tables and alarms find this in `RUNNING.changes`, like the `Changes` of an atomic class."""

    is_migration = False
    tracks_calls = True

    def __init__(self, state: Any, check_fields: CheckFields, memory_limit: int) -> None:
        self.state = state
        self.attributes: dict[str, Any] = state.__dict__
        self._check_fields = check_fields
        self._memory = RowMemory(memory_limit)
        self._committed_attributes = self.attributes.copy()
        #: By the id of the table.
        self._opened: dict[int, TableDraft] = {}

        # The rest is about the running command.
        self.where = ""
        #: The attributes of the state before it.
        self.fields = self._committed_attributes
        self.has_assigned_fields = False
        #: The tables that it has used, by id.
        self.tables: dict[int, TableDraft] = {}
        #: Its changes of the alarms: on a node, and as functions for ordinary `Alarms`.
        self.alarms: list[AlarmChange] = []
        self.postponed: list[Callable[[], None]] = []
        self.jobs: list[Job] = []
        #: Each table that has been copied for a field, with the copy. None in place of a copy means that it was replaced.
        self.copies: list[tuple[TableDraft, TableDraft | None]] = []
        #: It is raised at the end, even if the command catches it.
        self.rejection: Exception | None = None
        #: What the lookups in indexes have seen of the held rows (`_datastore/indexes/held_rows.py`).
        self.watched_rows: dict[Any, Any] | None = None
        #: The calls of its own commands and queries that are running, outermost first.
        self.calls: list[NestedCall] = []
        #: None until its first nested call.
        self.budget: CallBudget | None = None
        #: The assigned rows whose memory is only estimated, and that estimate.
        self._unmeasured: list[tuple[TableDraft, bytes]] = []
        self._estimated_bytes = 0
        #: The memory of the other held rows.
        self.mutable_bytes = self.immutable_bytes = 0

    # ---- commands ----------------------------------------------------------------------------------------------------

    def begin(self, where: str) -> None:
        self.where = where

    def run[T](self, where: str, method: Callable[[Any, Any], T], argument: Any) -> T:
        """Calls `method(state, argument)`, checks what it has changed, and stores its rows in the draft."""
        self.begin(where)
        outer, RUNNING.changes = RUNNING.changes, self  # a test may call the command of one object from that of another
        try:
            result = self._call(method, argument)
            self._finish()
        except Exception:
            if self.rejection is not None:  # the command may have turned it into another error
                raise self.rejection from None
            raise
        finally:
            RUNNING.changes = outer
        return result

    def _call[T](self, method: Callable[[Any, Any], T], argument: Any) -> T:
        """Runs the method again if it has caught the error of a nested command that was not undone exactly."""
        while True:
            try:
                result = method(self.state, argument)
                if self.budget is None or not self.budget.failures:
                    return result
            except Exception as error:
                if self.budget is None or all(one is error for one in self.budget.failures.values()):
                    raise

            budget = self.budget.for_next_run()
            self.undo()
            self.begin(self.where)
            self.budget = budget

    def _finish(self) -> None:
        if self.rejection is not None:
            raise self.rejection

        attributes, before = self.attributes, self.fields
        if len(attributes) != len(before) or any(map(is_not, attributes.values(), before.values())):
            self.has_assigned_fields = True
            self._check_fields(self.where, self.state, before)
            self._follow_moved_tables()

        others = []
        for rows in self.tables.values():
            belongs_to_state = self.is_in_state(rows) if self.has_assigned_fields else rows.field is not None
            if belongs_to_state:
                self._store_rows(rows)
            elif rows.field is None:
                others.append(rows)

        if self.has_assigned_fields:
            self._adopt_assigned_tables()
        for rows in self.tables.values():
            if rows.field is not None and rows.observer is not None:
                rows.check_unique(rows.declared.where)

        for rows in others:  # copies, and the tables of other objects
            rows.store_assigned_rows()
            if (change := rows.change()) is not None:
                apply_change(rows.committed, change)
        for change_alarm in self.postponed:
            outside_transaction(change_alarm)

    def _adopt_assigned_tables(self) -> None:
        """Each field keeps its own table, which gets the rows of the one that was assigned."""
        assigned = [
            (name, table, copy.copy(self.attributes[name]._data))
            for name, table in self.fields.items()
            if isinstance(table, Table) and self.attributes[name] is not table
        ]
        for name, table, contents in assigned:
            self.attributes[name] = table
            self._replace_rows(self.use(table), contents)

    def is_in_state(self, rows: TableDraft) -> bool:
        return self.attributes.get(rows.declared.field) is rows.table

    def keep(self) -> None:
        """Ends the command. The later ones see its changes."""
        for rows in self.tables.values():
            if rows.field is None:
                self._opened.pop(id(rows.table)).close()
            else:
                rows.end_command()

        if self.has_assigned_fields:
            self.fields = self.attributes.copy()
        self.tables.clear()
        self.alarms.clear()
        self.postponed.clear()
        self.jobs.clear()
        self.copies.clear()
        self._unmeasured.clear()
        self.rejection = self.watched_rows = self.budget = None
        self.has_assigned_fields = False
        self.mutable_bytes = self.immutable_bytes = self._estimated_bytes = 0

    def undo(self) -> None:
        """Ends the command, and drops its changes."""
        for rows in self.tables.values():
            if rows.field is not None:
                rows.undo()
        restore_attributes(self.attributes, self.fields)
        self.keep()

    def close(self) -> None:
        """Returns the object to its committed state."""
        for rows in self._opened.values():
            rows.close()
        self._opened.clear()  # the traceback of a rejection may keep this draft
        restore_attributes(self.attributes, self._committed_attributes)

    def reject(self, error: Exception) -> Exception:
        self.rejection = self.rejection or error
        return error

    def put_job(self, job: Job) -> None:
        self.jobs.append(job)
        self.mutable_bytes += _JOB_COPIES * len(job.call)
        if self.mutable_bytes > self._memory.limit:
            raise self.reject(rows_too_large(self.where, self._memory.limit))

    def before_pass_time(self) -> None:
        raise TypeError(f"{self.where} was undone, because it calls pass_time; set an alarm with no delay instead")

    # ---- tables ------------------------------------------------------------------------------------------------------

    def use(self, table: Table[Any, Any], field: str | None = None) -> TableDraft:
        """The stored name `field` is needed only for a table that the object does not have."""
        rows = self._opened.get(id(table))
        if rows is None:
            declared = cast("RowType | None", table.declared)
            if declared is not None and self._committed_attributes.get(declared.field) is table:
                field = declared.stored_name
                if declared.indexes is not None:
                    declared.indexes.of(table._data)  # an object without a node builds them on first use
            rows = self._opened[id(table)] = self._new_table(table, field)
            table._data = rows  # type: ignore[assignment]

        self.tables[id(table)] = rows
        return rows

    def _new_table(self, table: Table[Any, Any], field: str | None) -> TableDraft:
        return TableDraft(table, table._data, field, self.calls)

    def held_by(self, table: Table[Any, Any]) -> TableDraft | None:
        return self.tables.get(id(table))

    def original_row(self, field: str, key: bytes) -> bytes | None:
        """Returns the row that the table of a field had when the command began."""
        table = self.fields.get(field)
        if not isinstance(table, Table):
            return None
        rows = self.held_by(table)
        return table._data.get(key) if rows is None else rows.row_before(key)

    def read(self, table: Table[Any, Any], key: bytes, data: bytes) -> Any:
        """Returns the object for a stored row."""
        rows = self.use(table)
        item = rows.held.get(key)
        value = self._decode(rows, key, data) if item is None else item[0]

        if self.calls and rows.declared.has_mutable_rows:
            for call in self.calls:
                if item is None:
                    call.after_decode(value)
                else:
                    call.before_read(value)
        return value

    def _decode(self, rows: TableDraft, key: bytes, data: bytes) -> Any:
        declared = rows.declared
        value = declared.decode(data)
        may_have_older_encoding = declared.has_mutable_rows or declared.row_defaults
        self._hold(rows, key, value, declared.encode_decoded(value, data) if may_have_older_encoding else data, data)
        return value

    def write(self, table: Table[Any, Any], key: bytes, value: Any) -> None:
        rows = self.use(table)
        for call in self.calls:
            call.before_write(rows, key)

        item = rows.held.get(key)
        if item is None or item[0] is not value:  # otherwise it is stored at the end, if it has changed
            self._assign(rows, key, value)

    def _assign(self, rows: TableDraft, key: bytes, value: Any) -> None:
        declared, item = rows.declared, rows.held.get(key)
        row = rows.get(key) if item is None else item[3]
        unchanged = row if item is None else item[1]

        # A row that cannot change needs no second check, and rows move between copies only if they are stored.
        if not declared.has_mutable_rows or self.copies:
            data = rows.encode(key, value, unchanged or UNENCODED)
            self._put(rows, key, value, data, row if row is not None and data == unchanged else data)
            return

        if row is None:
            rows.reserve(key)
        if item is not None:
            self._release(rows, key)
        rows.held[key] = value, unchanged or UNENCODED, 0, row or UNENCODED
        rows.assigned.append(key)

        self._unmeasured.append((rows, key))
        if len(self._unmeasured) % _ASSIGNED_SAMPLE_INTERVAL == 0:
            self._estimate_assigned_rows()

    def _put(self, rows: TableDraft, key: bytes, value: Any, encoded: bytes, row: bytes) -> None:
        """Assigns a value that has been encoded. The `row` to store may have further fields."""
        rows.put(key, row)
        self._release(rows, key)
        if rows.declared.has_mutable_rows or is_immutable(value):  # a table of tuples also takes a list
            self._hold(rows, key, value, encoded, row)
        self._check_memory(rows)

    def before_delete(self, table: Table[Any, Any], key: bytes) -> None:
        rows = self.use(table)
        for call in self.calls:
            call.before_write(rows, key)
        self._release(rows, key)
        self._check_memory(rows)

    def before_clear(self, table: Table[Any, Any]) -> None:
        if table.declared is not None:  # otherwise it is empty
            self._replace_rows(self.use(table), ByteTable())

    def _replace_rows(self, rows: TableDraft, contents: ByteTable) -> None:
        for call in self.calls:
            call.before_clear(rows)
        for key in list(rows.held):
            self._release(rows, key)

        removed = rows.replace_rows(contents)
        for call in self.calls:
            call.after_clear(rows, removed)

    def before_scan(self, table: Table[Any, Any]) -> None:
        """The scan must see later writes."""
        if table.declared is not None:
            self.use(table)

    def before_lookup(self, table: Table[Any, Any]) -> None:
        self.use(table).open_indexes()

    def before_bytes(self, table: Table[Any, Any]) -> None:
        """Called before the encoded rows or their size are read."""
        if (rows := self.held_by(table)) is not None:
            rows.store_assigned_rows()

    def after_field_read(self, declared: RowType, data: bytes, value: Any) -> None:
        """Called when a field is read whose records may have fields that the release does not declare."""

    def encode_field(self, name: str, declared: RowType, previous: bytes) -> bytes:
        return declared.encode_change(self.attributes[name], previous)

    # ---- assigning a table to a field --------------------------------------------------------------------------------

    def before_copy(self, table: TableBackedMapping[Any, Any]) -> None:
        """Stores the changed rows early, so that the copy has them."""
        if (rows := self.tables.get(id(table))) is not None:
            self._store_rows(rows)

    def after_copy(self, source: TableBackedMapping[Any, Any], copy: TableBackedMapping[Any, Any]) -> None:
        """Called when a table has been converted for a field."""
        are_tables = isinstance(source, Table) and isinstance(copy, Table)
        if are_tables and copy is not source and source._type.as_dict == copy._type.as_dict:
            self.copies.append((self.use(source), self.use(copy)))  # type: ignore[arg-type]

    def after_replace(self, table: TableBackedMapping[Any, Any]) -> None:
        """Called when the table's field gets another one."""
        if not isinstance(table, Table) or table.declared is None:
            return
        rows = self.use(table)
        if any(source is rows for source, _ in self.copies):
            self._store_rows(rows)  # a row that has changed since the copy was made then stays behind
        self.copies.append((rows, None))
        self._follow_moved_tables()

    def _follow_moved_tables(self) -> None:
        """A table that was both copied and replaced has moved, as in a swap of two fields. Its objects move with it."""
        replaced = {source for source, target in self.copies if target is None}
        for source, target in self.copies:
            if target is None or source not in replaced:
                continue
            for key in list(source.held):
                if key not in target.held and target.get(key) == source.get(key):
                    for call in self.calls:
                        call.before_store(source, key)
                        call.before_store(target, key)
                    source.move_row(key, target)

    # ---- nested calls ------------------------------------------------------------------------------------------------

    def nested(self, method: Method[Any, Any, Any]) -> Any:
        """Returns what the running command gets for one of its object's commands or queries."""
        return nested_function(method).__get__(self.state)

    # ---- memory ------------------------------------------------------------------------------------------------------

    def _hold(self, rows: TableDraft, key: bytes, value: Any, unchanged: bytes, row: bytes) -> None:
        if rows.declared.has_mutable_rows:
            size = self._memory.of_row(rows.declared, key, value, unchanged)
            rows.held[key] = value, unchanged, size, row
            self.mutable_bytes += size
            if self.mutable_bytes > self._memory.limit:
                self._check_memory(rows)
        elif self.immutable_bytes < self._memory.limit * _IMMUTABLE_SHARE:
            size = self._memory.of_row(rows.declared, key, value, unchanged)
            rows.held[key] = value, unchanged, size, row
            self.immutable_bytes += size

    def _estimate_assigned_rows(self) -> None:
        """An estimate rejects nothing. If it exceeds the limit, each row is measured."""
        rows, key = self._unmeasured[-1]
        self._estimated_bytes += _ASSIGNED_SAMPLE_INTERVAL * self._memory.of_object(
            rows.declared, key, rows.held[key][0]
        )
        if self.mutable_bytes + self._estimated_bytes <= self._memory.limit:
            return

        for rows, key in self._unmeasured:
            if (item := rows.held.get(key)) is not None and not item[2]:
                size = self._memory.of_object(rows.declared, key, item[0])
                rows.held[key] = item[0], item[1], size, item[3]
                self.mutable_bytes += size
                self._check_memory(rows)
        self._unmeasured.clear()
        self._estimated_bytes = 0

    def _release(self, rows: TableDraft, key: bytes) -> None:
        item = rows.held.pop(key, None)
        if item is None:
            return
        if rows.declared.has_mutable_rows:
            self.mutable_bytes -= item[2]
        else:
            self.immutable_bytes -= item[2]

    def _store_rows(self, rows: TableDraft) -> None:
        for key in rows.held if rows.declared.has_mutable_rows else ():
            try:
                rows.store_row(key)
            except TypeError as error:
                row = rows.declared.where + rows.table.label(key)
                text = f"{self.where} was undone, because it left an invalid row in {row}: {error}"
                raise blame(self.where, TypeError(text)) from None
            if rows.memory > self._memory.limit:
                self._check_memory(rows)

    def _check_memory(self, rows: TableDraft) -> None:
        limit = self._memory.limit
        if self.mutable_bytes > limit or rows.memory > limit:
            raise self.reject(rows_too_large(self.where, limit))
