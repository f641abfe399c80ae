"""Takes a machine from one class version to the next (S22, versions).

The engine decides at which entry another version becomes active, and never asks an application to
run a version that it does not support. `next_state.py` builds the new state at that entry. The
state's head records its actual version, which is still the old one if the upgrade failed.
"""

import asyncio
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, Protocol

from .._apply.faults import LocalFault, is_node_fault
from .._classes.definition.alarm_handlers import interfaces_for_activation, undecided_handlers
from .._classes.definition.hashes import undecorated_by_hash
from .._classes.definition.interface import Interface, in_format
from .._classes.definition.replicated import Replicated
from .._classes.definition.upgrades import has_upgrade
from .._classes.host.machine_host import MachineHost
from .._classes.size.estimate import StateSize
from .._classes.snapshot.read_back import ReadBack
from .._classes.versions.class_checks import enums_of
from .._classes.versions.history import Versions
from .._context.moment import Moment
from .._formats import CARRY_OVER_FORMAT, TOUCHED_FIELDS_FORMAT, ZONED_ROW_FORMAT
from .._model.store_interface import StoreFacts
from .._util.allocator import reserve
from .._util.collector import untracked_chunks
from .._values.stepwise import Steps
from .moved_zones import may_move_zones_to_rows, replaces_field_with_times
from .next_state import NextState, replace_attributes, stays_active
from .row_defaults import use_row_defaults
from .slices import Slices
from .state_check import check_fields
from .undo_log import UndoLog

_FREED_PER_STEP: Final = 1024


class Upgradable(Protocol):
    """What an activation reads and changes. `Machine` documents these members."""

    declared: dict[int, Interface]
    interfaces: dict[int, Interface]
    interface: Interface
    state: Replicated
    versions: Versions
    has_begun: bool
    node_host: MachineHost
    snapshot_is_due: asyncio.Event
    size: StateSize

    @property
    def facts(self) -> StoreFacts: ...

    def object_for(self, interface: Interface) -> Any: ...

    def enter(self, interface: Interface, state: Any) -> None: ...

    def open_added_fields(self, new: Interface) -> Steps: ...

    async def reload(self, read_back: ReadBack) -> None: ...


class Activation:
    """Checks whether the next version may be proposed, and activates it when the log says so."""

    def __init__(self, machine: Upgradable, moment: Moment) -> None:
        self._machine = machine
        self._moment = moment
        #: Whether the state may be partly changed or undone, so that no background task may read it.
        self.is_running = False
        #: True from the first call of the application's method until the state is activated or undone.
        #: It stays true if the node stops in between.
        self.may_be_partial = False
        self._ended = asyncio.Event()

    @property
    def was_interrupted(self) -> bool:
        """Whether the node has stopped with a state that is neither activated nor undone."""
        return self.may_be_partial and not self.is_running

    async def wait_for_whole_state(self) -> None:
        """Also returns if the node has stopped."""
        while self.may_be_partial and self.is_running:
            await self._ended.wait()

    def obstacle_to_next_version(self) -> str:
        """Returns why the next version must not be proposed, or `""`. May be called from any thread."""
        machine = self._machine
        version = machine.interface.version + 1
        if not machine.has_begun or version not in machine.declared:
            return ""
        if obstacle := machine.facts.obstacles.get(version):
            return obstacle
        return machine.node_host.code_checks.obstacle_to(version)

    def is_next_version_rehearsed(self) -> bool:
        return self._machine.interface.version + 1 in self._machine.facts.rehearsed_versions

    def zone_format_of_next_version(self) -> int:
        """Returns the library format without which the next activation could lose time zones, or 0."""
        old = self._machine.interface
        new = self._machine.interfaces.get(old.version + 1)
        return ZONED_ROW_FORMAT if new is not None and may_move_zones_to_rows(old, new) else 0

    def next_version_replaces_times(self) -> bool:
        old = self._machine.interface
        new = self._machine.interfaces.get(old.version + 1)
        return new is not None and replaces_field_with_times(old, new)

    async def advance_to(self, version: int, index: int) -> None:
        """Activates each version up to this one, at the entry with this index."""
        machine = self._machine
        if not machine.has_begun or machine.interface.version >= version:
            return

        self.is_running = True
        self._ended.clear()
        try:
            while machine.interface.version < version:
                await self._decide_alarm_handlers(index)
                await self._checked_upgrade_to(machine.interfaces[machine.interface.version + 1], index)
        except MemoryError as error:
            traceback.clear_frames(error.__traceback__)
            raise MemoryError(
                f"activating version {version} needs more memory than this node has, and every start repeats it; "
                "give the node more memory, or deploy an `upgrade` or `on_activation` method that builds the same "
                "state with less, and set `accept_code` if the node then asks for it"
            ) from error
        except Exception:
            machine.snapshot_is_due.set()
            raise
        finally:
            self.is_running = False
            self._ended.set()
            self._moment._alarmed.set()

    async def _decide_alarm_handlers(self, index: int) -> None:
        """Lets the logged hash decide which new alarm handlers are commands, so that a replay agrees with the first run."""
        machine = self._machine
        new = machine.declared[machine.interface.version + 1]
        undecided = undecided_handlers(machine.interface, new)
        if not undecided:
            return
        logged = await machine.node_host.activation_of(new.version, index)
        if logged is None:
            return

        by_hash = undecorated_by_hash(new.with_private_handlers(frozenset()))
        undecorated = by_hash.get(logged.hash, undecided)
        machine.declared = interfaces_for_activation(machine.declared, machine.interface, undecorated)
        machine.interfaces = in_format(machine.declared, machine.interface.format)

    async def _checked_upgrade_to(self, new: Interface, index: int) -> None:
        machine = self._machine
        checks = machine.node_host.code_checks
        await checks.check_cluster(machine.interface.version, index)
        checks.check_activation(new.version, index)
        if index <= checks.replays_until:
            machine.node_host.replay_checks.note_replayed(index)

        try:
            await self._upgrade_to(new)
        except Exception as error:
            if not is_node_fault(error):
                checks.record_activation(new.version, index, has_failed=True)
            raise
        checks.record_activation(new.version, index, has_failed=False)

    async def _upgrade_to(self, new: Interface) -> None:
        machine = self._machine
        old = machine.interface
        recorded = machine.versions.row_defaults
        log = UndoLog(machine.state) if await self._is_undone_on_failure(new) else None

        try:
            replaced = await self._switch_or_undo(new, log)
        except Exception as error:
            if log is not None and not is_node_fault(error):
                await Slices().run(log.discard())
                if old.format < TOUCHED_FIELDS_FORMAT:
                    await self._reload()
            raise

        if new.has_hooks or enums_of(new) != enums_of(old) or machine.versions.row_defaults != recorded:
            machine.snapshot_is_due.set()

        if log is not None:
            await Slices().run(log.discard())
        if replaced:
            machine.size.reset(machine.size.estimate())  # its walks refer to the old containers
            await Slices().run(replaced.pop() for _ in range(len(replaced)))

    def _before_method(self) -> None:
        self.may_be_partial = True

    async def _switch_or_undo(self, new: Interface, log: UndoLog | None) -> Any:
        """Leaves a whole state of either version. Returns the items that are left to be freed."""
        machine = self._machine
        state = machine.object_for(new)
        initial = None if state is machine.state else vars(state).copy()
        try:
            with reserve():
                old, versions, moment = machine.interface, machine.versions, self._moment
                calls = machine.node_host.mistake_checks.call_checks(new)
                attempt = NextState(old, new, machine.state, versions, moment, log, self._before_method, calls)
                await attempt.build(state, machine.open_added_fields(new))
        except Exception as error:
            traceback.clear_frames(error.__traceback__)  # they hold the half-built state
            if initial is not None:
                replace_attributes(state, initial)
            if not is_node_fault(error):
                if log is not None:
                    await self._undo(log)
                self.may_be_partial = False
            raise

        use_row_defaults(new, state, machine.versions.row_defaults)
        replaced = await Slices().run(_replaced_items(machine.state, state))
        machine.enter(new, state)
        self.may_be_partial = False
        return replaced

    async def _is_undone_on_failure(self, new: Interface) -> bool:
        """Older formats undo an activation with a snapshot, so they need a valid state."""
        old = self._machine.interface
        runs_upgrade = old.cls is not new.cls and has_upgrade(new.cls) and new.format >= CARRY_OVER_FORMAT
        if not (runs_upgrade or new.has_hooks):
            return False
        if new.format >= TOUCHED_FIELDS_FORMAT:
            return True

        try:
            await Slices().run(check_fields(self._read_back(), old.fields.values(), self._machine.state))
        except TypeError as error:
            if new.has_hooks:
                raise stays_active(old, error) from None
            return False  # `upgrade` may be meant to correct the invalid value
        return True

    def _read_back(self) -> ReadBack:
        is_strict = self._machine.versions.strict
        return ReadBack(self._machine.interface, "strict" if is_strict else "lenient", {}, allows_later_values=True)

    async def _undo(self, log: UndoLog) -> None:
        machine = self._machine
        with _failure_stops_node():
            await Slices().run(log.undo())
            machine.size.accounts.recount(machine.state)
            machine.enter(machine.interface, machine.state)

    async def _reload(self) -> None:
        """Has the side effects of an older release's undo, which separates shared objects, for example."""
        # The next snapshot reports an invalid state. Stopping for it would stop every node.
        with _failure_stops_node(), suppress(TypeError):
            await self._machine.reload(self._read_back())


@contextmanager
def _failure_stops_node() -> Iterator[None]:
    try:
        yield
    except MemoryError:
        raise
    except Exception as error:
        raise LocalFault(f"cannot restore the state from before the failed activation: {error!r}") from error


def _replaced_items(old_state: Any, state: Any) -> Steps:
    """Returns the items of the large fields that a migration has replaced, in chunks. Otherwise
    dropping the old state would free them all in one step.
    """
    kept = set(map(id, vars(state).values()))
    chunks = []
    for value in list(vars(old_state).values()):
        if type(value) in (dict, list) and id(value) not in kept and len(value) > _FREED_PER_STEP:
            items = value.values() if type(value) is dict else value
            for chunk in untracked_chunks(items, len(value), _FREED_PER_STEP):
                chunks.append(chunk)
                yield
    return chunks
