"""A command's call of another command, which is undone if it raises, or of a query, which must change nothing.

The outer command may refer to any object within a held row, so those are restored in place. Only the rows that the inner
call touches are saved, and whatever its arguments reach.

Saving one large row in each step of a loop would take quadratic time. So each method has a budget for that, which grows
with each call. A call beyond it saves only the rows that it decodes. If such a call of a command raises, and the outer
command catches that, the outer one runs again, and saves everything for that call.
"""

import functools
import sys
from abc import abstractmethod
from collections.abc import Callable, Container, Iterable
from operator import is_not
from typing import Any, Final, Protocol

from ..._classes.definition.methods import Method, Query
from ..._context.moment import RUNNING
from ..._tables.changes import restore_attributes
from ..._util.blame import blame
from .object_contents import SavedContents
from .table_draft import TableDraft

#: The items of records and containers that one method's calls may save in a command, and what each call adds to that.
_BUDGET_ITEMS: Final = 20_000
_ITEMS_PER_CALL: Final = 100


class CallBudget:
    """Decides which of the nested calls in one run of a command save everything. They are numbered as they begin."""

    def __init__(self, exempt: Container[int] = ()) -> None:
        self._exempt = exempt
        self._calls = 0
        #: What each method has used of its budget.
        self.spent: dict[Method[Any, Any, Any], int] = {}
        #: The errors of the commands that could not be undone, by their numbers.
        self.failures: dict[int, BaseException] = {}

    def begin_call(self, method: Method[Any, Any, Any]) -> tuple[int, bool]:
        """Returns the call's number, and whether it saves everything."""
        self._calls += 1
        spent = self.spent[method] = self.spent.get(method, 0) - _ITEMS_PER_CALL
        is_exempt = self._calls in self._exempt and not isinstance(method, Query)
        return self._calls, spent < _BUDGET_ITEMS or is_exempt

    def for_next_run(self) -> CallBudget:
        """A second run may make other calls than the first. So a third one has no limit."""
        return CallBudget(range(sys.maxsize) if self._exempt else frozenset(self.failures))


class OpenDraft(Protocol):
    """What a call uses of its `Draft`."""

    state: Any
    attributes: dict[str, Any]
    where: str
    tables: dict[int, TableDraft]
    alarms: list[Any]
    postponed: list[Any]
    jobs: list[Any]
    copies: list[Any]
    calls: list[NestedCall]
    mutable_bytes: int
    immutable_bytes: int
    rejection: Exception | None
    budget: CallBudget | None

    def is_in_state(self, rows: TableDraft) -> bool: ...

    def reject(self, error: Exception) -> Exception: ...


@functools.lru_cache(maxsize=4096)
def nested_function(method: Method[Any, Any, Any]) -> Callable[..., Any]:
    """Returns the function that a running command gets for one of its object's commands or queries."""
    function, kind = method.function, _NestedQuery if isinstance(method, Query) else _NestedCommand

    @functools.wraps(function)
    def call_within_command(state: Any, /, *arguments: Any, **named: Any) -> Any:
        draft = RUNNING.changes
        if draft is None or not draft.tracks_calls or draft.state is not state:  # as on another thread
            return function(state, *arguments, **named)

        call = kind(draft, method, (*arguments, *named.values()))
        draft.calls.append(call)
        try:
            result = function(state, *arguments, **named)
        except BaseException as error:
            draft.calls.pop()
            try:
                call.after_exception(error)
            except Exception as other:  # such as a `RecursionError` halfway through the undo
                draft.rejection = draft.rejection or other
            raise

        draft.calls.pop()
        call.after_return()
        return result

    return call_within_command


class NestedCall:
    def __init__(self, draft: OpenDraft, method: Method[Any, Any, Any], arguments: tuple[Any, ...]) -> None:
        self._draft = draft
        self._method = method
        self._attributes = draft.attributes.copy()
        self._lengths = len(draft.alarms), len(draft.postponed), len(draft.jobs), len(draft.copies)
        self._objects = SavedContents()
        #: This call's part of the method's budget.
        self._spent = 0

        self._budget = draft.budget = draft.budget or CallBudget()
        self._number, self._is_complete = self._budget.begin_call(method)
        self._save(arguments)
        #: This many of the saved objects come from the arguments. The later ones are certainly within rows.
        self._argument_count = len(self._objects)
        if self._objects.has_opaque_value:  # such as an iterator or a function, which may lead to any row
            self._save(item[0] for rows in draft.tables.values() for item in rows.held.values())

    def _save(self, values: Iterable[Any]) -> None:
        if self._is_complete:
            items = self._objects.add(values)
            self._spent += items
            self._budget.spent[self._method] += items

    def after_decode(self, value: Any) -> None:
        """Called for a mutable row that was not held. Saving it costs no more than decoding it."""
        self._objects.add((value,))

    def before_read(self, value: Any) -> None:
        """Called for a mutable row that is held."""
        if not self._objects.has(value):
            self._save((value,))

    def before_store(self, rows: TableDraft, key: bytes) -> None:
        """Called before a key gets another row or another held item, without a change that the command could see."""

    @abstractmethod
    def before_write(self, rows: TableDraft, key: bytes) -> None: ...

    @abstractmethod
    def before_clear(self, rows: TableDraft) -> None: ...

    def after_clear(self, rows: TableDraft, removed: TableDraft) -> None:
        pass

    def after_return(self) -> None:
        pass

    @abstractmethod
    def after_exception(self, error: BaseException) -> None: ...


class _NestedCommand(NestedCall):
    def __init__(self, draft: OpenDraft, method: Method[Any, Any, Any], arguments: tuple[Any, ...]) -> None:
        super().__init__(draft, method, arguments)
        self._held_bytes = draft.mutable_bytes, draft.immutable_bytes
        #: An ordered set of the keys that have an undo step.
        self._keys: dict[tuple[TableDraft, bytes], None] = {}
        self._undo_steps: list[Callable[[], None]] = []
        #: The enclosing commands record the same changes. An undo takes them back to these lengths.
        self._outer_lengths = [
            (call, len(call._keys), len(call._undo_steps)) for call in draft.calls if isinstance(call, _NestedCommand)
        ]

    def before_store(self, rows: TableDraft, key: bytes) -> None:
        if (rows, key) not in self._keys:
            self._undo_steps.append(functools.partial(rows.restore_key, key, rows.save_key(key)))
            self._keys[rows, key] = None

    before_write = before_store

    def before_clear(self, rows: TableDraft) -> None:
        for key in rows.used_keys():
            self.before_store(rows, key)

    def after_clear(self, rows: TableDraft, removed: TableDraft) -> None:
        self._undo_steps.append(functools.partial(rows.bring_back, removed))

    def after_exception(self, error: BaseException) -> None:
        draft = self._draft
        if not self._is_complete:
            self._budget.failures[self._number] = error

        self._objects.restore()
        for step in reversed(self._undo_steps):
            step()
        for call, keys, steps in self._outer_lengths:
            del call._undo_steps[steps:]
            while len(call._keys) > keys:
                call._keys.popitem()

        restore_attributes(draft.attributes, self._attributes)
        alarms, postponed, jobs, copies = self._lengths
        del draft.alarms[alarms:], draft.postponed[postponed:], draft.jobs[jobs:], draft.copies[copies:]
        draft.mutable_bytes, draft.immutable_bytes = self._held_bytes


class _NestedQuery(NestedCall):
    def before_write(self, rows: TableDraft, key: bytes) -> None:
        self.before_clear(rows)

    def before_clear(self, rows: TableDraft) -> None:
        if self._draft.is_in_state(rows):
            raise self._write_error(rows.declared.where)

    def after_exception(self, error: BaseException) -> None:
        self.after_return()

    def after_return(self) -> None:
        draft, before = self._draft, self._attributes
        if any(map(is_not, draft.attributes.values(), before.values())) or len(draft.attributes) < len(before):
            name = next(name for name, value in before.items() if draft.attributes.get(name, before) is not value)
            raise self._write_error(f"{type(draft.state).__name__}.{name}")
        if (len(draft.alarms), len(draft.postponed)) != self._lengths[:2]:
            raise self._write_error("the alarms")
        if len(draft.jobs) != self._lengths[2]:
            raise self._write_error(f"{type(draft.state).__name__}.{draft.jobs[-1].outbox}")

        changed = self._objects.changed()
        is_in_budget = self._budget.spent[self._method] < _BUDGET_ITEMS + self._spent
        if changed and (is_in_budget or max(changed.values()) >= self._argument_count):
            self._check_not_in_rows(changed.keys())

    def _check_not_in_rows(self, changed: Iterable[int]) -> None:
        """The query may change an argument that is no part of a row."""
        draft = self._draft
        for rows in filter(draft.is_in_state, draft.tables.values()):
            for key, (value, *_) in rows.held.items():
                objects = SavedContents()
                self._budget.spent[self._method] += objects.add((value,))
                if objects.has_any(changed):
                    raise self._error(
                        f"changed {rows.declared.where}{rows.table.label(key)}. Within a command, a query gets the "
                        "command's own rows; change a copy instead, as from copy.deepcopy(row)"
                    )

    def _write_error(self, what: str) -> Exception:
        return self._error(f"changed {what}; only a command can write, so mark it with @command")

    def _error(self, problem: str) -> Exception:
        name = f"{type(self._draft.state).__name__}.{self._method.__name__}"
        text = f"{self._draft.where} was undone, because the query {name} {problem}"
        return self._draft.reject(blame(name, TypeError(text)))
