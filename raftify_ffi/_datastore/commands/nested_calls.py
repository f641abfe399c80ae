"""A command's call of another command, which is undone if it raises, or of a query, which must change nothing.

The outer command may refer to any object within a held row, so those are restored in place. Only the rows that the inner
call touches are saved, and whatever its arguments reach.
"""

import functools
from collections.abc import Callable
from operator import is_not
from typing import Any, Protocol

from ..._classes.definition.methods import Method, Query
from ..._tables.changes import restore_attributes
from ..._util.blame import blame
from .object_contents import SavedContents, ids_within
from .table_draft import TableDraft


class OpenDraft(Protocol):
    """What a call uses of its `Draft`."""

    state: Any
    attributes: dict[str, Any]
    where: str
    tables: dict[int, TableDraft]
    alarms: list[Any]
    postponed: list[Any]
    copies: list[Any]
    calls: list[NestedCall]
    mutable_bytes: int
    immutable_bytes: int

    def is_in_state(self, rows: TableDraft) -> bool: ...

    def reject(self, error: Exception) -> Exception: ...


class NestedCall:
    def __init__(self, draft: OpenDraft, method: Method[Any, Any, Any], arguments: tuple[Any, ...]) -> None:
        self._draft = draft
        self._method = method
        self._attributes = draft.attributes.copy()
        self._lengths = len(draft.alarms), len(draft.postponed), len(draft.copies)
        self._held_bytes = draft.mutable_bytes, draft.immutable_bytes
        #: What `save_key` returned when the call first touched a key.
        self._keys: dict[tuple[TableDraft, bytes], tuple[Any, ...]] = {}
        #: They undo the changes of the tables, if they are called in reverse.
        self._undo_steps: list[Callable[[], None]] = []

        #: The enclosing calls record the same changes. An undo takes them back to these lengths.
        self._outer_lengths = [(call, len(call._keys), len(call._undo_steps)) for call in draft.calls]

        self._objects = SavedContents()
        self._objects.add(arguments)

    @property
    def _name(self) -> str:
        return f"{type(self._draft.state).__name__}.{self._method.__name__}"

    def after_return(self) -> None:
        if isinstance(self._method, Query):
            self._check_unchanged()

    def after_exception(self) -> None:
        if isinstance(self._method, Query):
            self._check_unchanged()
        else:
            self._undo()

    # ---- recording ---------------------------------------------------------------------------------------------------

    def touch(self, rows: TableDraft, key: bytes) -> None:
        if (rows, key) in self._keys:
            return
        _, item, *_ = saved = self._keys[rows, key] = rows.save_key(key)
        self._undo_steps.append(functools.partial(rows.restore_key, key, saved))
        if item is not None and rows.declared.has_mutable_rows:
            self._objects.add([item[0]])

    def before_write(self, rows: TableDraft, key: bytes) -> None:
        self._check_may_write(rows)
        self.touch(rows, key)

    def before_clear(self, rows: TableDraft) -> None:
        self._check_may_write(rows)
        for key in rows.used_keys():
            self.touch(rows, key)

    def after_clear(self, rows: TableDraft, removed: TableDraft) -> None:
        self._undo_steps.append(functools.partial(rows.bring_back, removed))

    # ---- a command ---------------------------------------------------------------------------------------------------

    def _undo(self) -> None:
        draft = self._draft
        self._objects.restore()
        for step in reversed(self._undo_steps):
            step()
        for call, keys, steps in self._outer_lengths:
            del call._undo_steps[steps:]
            while len(call._keys) > keys:
                call._keys.popitem()

        restore_attributes(draft.attributes, self._attributes)
        alarms, postponed, copies = self._lengths
        del draft.alarms[alarms:], draft.postponed[postponed:], draft.copies[copies:]
        draft.mutable_bytes, draft.immutable_bytes = self._held_bytes

    # ---- a query -----------------------------------------------------------------------------------------------------

    def _check_may_write(self, rows: TableDraft) -> None:
        if isinstance(self._method, Query) and self._draft.is_in_state(rows):
            raise self._write_error(rows.declared.where)

    def _check_unchanged(self) -> None:
        draft, before = self._draft, self._attributes
        if any(map(is_not, draft.attributes.values(), before.values())) or len(draft.attributes) < len(before):
            name = next(name for name, value in before.items() if draft.attributes.get(name, before) is not value)
            raise self._write_error(f"{type(draft.state).__name__}.{name}")
        if (len(draft.alarms), len(draft.postponed)) != self._lengths[:2]:
            raise self._write_error("the alarms")

        for (rows, key), (row, item, *_) in self._keys.items():
            if item is None and draft.is_in_state(rows) and _has_changed(rows, key, row):
                raise self._row_error(rows, key)

        if changed := self._objects.changed_ids():
            self._check_not_in_rows(changed)

    def _check_not_in_rows(self, changed: set[int]) -> None:
        """The query may change an argument that is no part of a row."""
        for rows in filter(self._draft.is_in_state, self._draft.tables.values()):
            for key, (value, *_) in rows.held.items():
                if not changed.isdisjoint(ids_within(value)):
                    raise self._row_error(rows, key)

    def _write_error(self, what: str) -> Exception:
        return self._error(f"changed {what}; only a command can write, so mark it with @command")

    def _row_error(self, rows: TableDraft, key: bytes) -> Exception:
        return self._error(
            f"changed {rows.declared.where}{rows.table.label(key)}. Within a command, a query gets the command's own "
            "rows; change a copy instead, as from copy.deepcopy(row)"
        )

    def _error(self, problem: str) -> Exception:
        text = f"{self._draft.where} was undone, because the query {self._name} {problem}"
        return self._draft.reject(blame(self._name, TypeError(text)))


def _has_changed(rows: TableDraft, key: bytes, stored: bytes | None) -> bool:
    """For a row that the query has read first. A lookup in an index may have stored it since."""
    item = rows.held.get(key)
    if item is None or not rows.declared.has_mutable_rows:
        return False
    try:
        return rows.encode(item[0], item[1]) != item[1] or item[3] != stored
    except TypeError:
        return True
