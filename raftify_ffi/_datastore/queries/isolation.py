"""`QueryIsolation`: lets the queries of a datastore read one state while the node applies later entries.

Most queries end before the event loop continues. They all use one `FrozenState`, which follows the node's state between
them, so they cause no copy. A query that runs longer keeps that object for itself, and the next ones get another.
"""

from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from ..._capacity.admission import WorkShare
from ..._classes.definition.interface import Interface
from ..._classes.definition.replicated import Replicated
from ..._model.isolation import Ended, Isolation, Work
from ..state.binding import ALARMS, Binding
from ..state.contents import Contents
from ..state.log_entries import Entry
from .frozen_state import FrozenState
from .watches import Watches

#: Old states may use this part of the `work` share even beside a state that exceeds the default quota.
_MIN_WORK_SHARE: Final = 1 / 4


class _Machine(Protocol):
    interface: Interface
    state: Replicated
    work: WorkShare
    read_sets: Watches
    #: None while the state is not a datastore.
    _binding: Binding | None

    def query(self, data: bytes, ended: Ended = None, frozen: FrozenState | None = None) -> bytes: ...

    def kit_for_query(self, data: bytes) -> object | None: ...

    def state_size(self) -> int: ...


@dataclass(slots=True)
class _Kept:
    contents: Contents
    #: The token of the watch that is running, until it has been reported. Otherwise 0.
    watch: int


class QueryIsolation(Isolation[FrozenState]):
    def __init__(self, machine: _Machine) -> None:
        self._machine = machine
        self._current: FrozenState | None = None
        self._kept: dict[FrozenState, _Kept] = {}

    # ---- queries -----------------------------------------------------------------------------------------------------

    def covers(self, query: bytes) -> bool:
        return self._machine.kit_for_query(query) is None

    def current(self) -> FrozenState | None:
        if self._current is None:
            machine = self._machine
            if machine._binding is None:
                return None
            self._current = FrozenState(machine.interface, machine._binding, machine.state)
        self._current.refresh()
        return self._current

    def keep(self, frozen: FrozenState, watch: int) -> None:
        assert frozen is self._current and self._machine._binding is not None
        self._current = None
        self._kept[frozen] = _Kept(self._machine._binding.contents, watch)

    def release(self, frozen: FrozenState) -> None:
        if self._kept.pop(frozen, None) is not None:
            frozen.drop()

    def watch_work(self, token: int) -> Work:
        return partial(self._run_watch, token)

    def _run_watch(self, token: int, data: bytes, ended: Ended, frozen: FrozenState | None) -> bytes:
        answer = partial(self._machine.query, data, ended, frozen)
        return answer() if frozen is None else self._machine.read_sets.run(token, data, frozen, answer)

    # ---- memory ------------------------------------------------------------------------------------------------------

    def has_room(self) -> bool:
        """Commands may yet replace all that a new query reads."""
        if not self._kept:
            return True
        work = self._machine.work.plan.work
        return self.memory() <= max(work - self._machine.state_size(), work * _MIN_WORK_SHARE)

    def memory(self) -> int:
        """Returns a bound on the bytes that only running queries still need."""
        binding = self._machine._binding
        total = 0.0
        for frozen, kept in self._kept.items():
            is_replaced = binding is None or binding.contents is not kept.contents
            total += frozen.memory() if is_replaced else frozen.own_memory()
        return int(total)

    # ---- changes -----------------------------------------------------------------------------------------------------

    def before_apply(self, entry: Entry) -> None:
        if self._current is None and not self._kept:
            return

        names = [change.table for change in entry.tables]
        names += entry.fields
        if entry.alarms:
            names.append(ALARMS)

        if self._current is not None:
            self._current.outdate(names)
        for frozen, kept in self._kept.items():
            frozen.separate(names)
            frozen.note_changes(entry.tables)
            if kept.watch:  # what it reads is not known yet
                self._machine.read_sets.report(kept.watch)
                kept.watch = 0

    def reset(self) -> None:
        """Must precede any change other than an entry, such as a migration or a new schema."""
        self._current = None
        for frozen in self._kept:
            frozen.separate_all()
        self._machine.read_sets.forget()
