"""Takes a machine from one class version to the next (S22, versions).

The engine decides at which entry another version becomes active, and never asks an application to
run a version that it does not support. `next_state.py` builds the new state at that entry. The
state's head records its actual version, which is still the old one if the upgrade failed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

from ..._apply.faults import is_node_fault
from ..context import Moment
from ..definition.alarm_handlers import interfaces_for_activation, undecided_handlers
from ..definition.hashes import undecorated_by_hash
from ..definition.interface import Interface, in_format
from ..definition.replicated import Replicated
from ..versions.class_checks import enums_of
from ..versions.history import Versions
from .code_checks import CodeChecks
from .next_state import activate, saved_state
from .row_defaults import use_row_defaults


class Upgradable(Protocol):
    """What an activation reads and changes. `Machine` documents these members."""

    declared: dict[int, Interface]
    interfaces: dict[int, Interface]
    interface: Interface
    state: Replicated
    versions: Versions
    has_begun: bool
    obstacles: Mapping[int, str]
    code_checks: CodeChecks | None
    snapshot_is_due: asyncio.Event

    def object_for(self, interface: Interface) -> Any: ...

    def enter(self, interface: Interface, state: Any) -> None: ...

    async def undo_activation(self, saved: list[bytes]) -> None: ...


class Activation:
    """Checks whether the next version may be proposed, and activates it when the log says so."""

    def __init__(self, machine: Upgradable, moment: Moment) -> None:
        self._machine = machine
        self._moment = moment
        #: Returns the hash that the entry at an index has activated, or `""`. The node sets it.
        self.activated_hash: Callable[[int], Awaitable[str]] | None = None

    def obstacle_to_next_version(self) -> str:
        """Returns why the next version must not be proposed, or `""`. May be called from any thread."""
        machine = self._machine
        version = machine.interface.version + 1
        if not machine.has_begun or version not in machine.declared:
            return ""
        if obstacle := machine.obstacles.get(version):
            return obstacle
        return machine.code_checks.obstacle_to(version) if machine.code_checks else ""

    async def advance_to(self, version: int, index: int) -> None:
        """Activates each version up to this one, at the entry with this index."""
        machine = self._machine
        try:
            while machine.has_begun and machine.interface.version < version:
                await self._decide_alarm_handlers(index)
                await self._checked_upgrade_to(machine.interfaces[machine.interface.version + 1], index)
        except Exception:
            machine.snapshot_is_due.set()
            raise

    async def _decide_alarm_handlers(self, index: int) -> None:
        """Lets the logged hash decide which new alarm handlers are commands, so that a replay agrees with the first run."""
        machine = self._machine
        new = machine.declared[machine.interface.version + 1]
        if self.activated_hash is None or not (undecided := undecided_handlers(machine.interface, new)):
            return
        by_hash = undecorated_by_hash(new.with_private_handlers(frozenset()))
        undecorated = by_hash.get(await self.activated_hash(index), undecided)
        machine.declared = interfaces_for_activation(machine.declared, machine.interface, undecorated)
        machine.interfaces = in_format(machine.declared, machine.interface.format)

    async def _checked_upgrade_to(self, new: Interface, index: int) -> None:
        machine = self._machine
        if machine.code_checks is None:
            return await self._upgrade_to(new)
        await machine.code_checks.check_cluster(machine.interface.version, index)
        machine.code_checks.check_activation(new.version, index)
        try:
            await self._upgrade_to(new)
        except Exception as error:
            if not is_node_fault(error):
                machine.code_checks.record_activation(new.version, index, has_failed=True)
            raise
        machine.code_checks.record_activation(new.version, index, has_failed=False)

    async def _upgrade_to(self, new: Interface) -> None:
        machine = self._machine
        old = machine.interface
        old_state = machine.state
        recorded = machine.versions.row_defaults
        saved = await saved_state(old, new, old_state, machine.versions, self._moment)
        try:
            state = await activate(old, new, old_state, machine.versions, self._moment, machine.object_for)
        except Exception as error:
            if saved and not is_node_fault(error):
                await machine.undo_activation(saved)
            raise

        use_row_defaults(new, state, machine.versions.row_defaults)
        machine.enter(new, state)
        if new.has_hooks or enums_of(new) != enums_of(old) or machine.versions.row_defaults != recorded:
            machine.snapshot_is_due.set()
