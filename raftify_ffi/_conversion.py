"""`ConvertingMachine`: the store for a datastore whose `before=` classes include a deterministic one.

It is the only object that knows both kinds of class. Until the cluster has activated the first datastore, it runs the
state with the parts of `DeterministicMachine`.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from typing import Any

from ._apply.faults import LocalFault, is_node_fault
from ._classes.definition.class_rules import ClassKind, rules_of
from ._classes.definition.datastore_hints import derives_from_kit_class
from ._classes.definition.interface import Interface
from ._classes.definition.replicated import Replicated, versions_of
from ._classes.definition.signature import wrong_call
from ._classes.snapshot.framing import ROW, head_if_any, peek_start
from ._classes.snapshot.read_back import ReadBack
from ._datastore.admin.repairs import not_a_datastore
from ._datastore.kit.interface import KitReading, NewKit
from ._datastore.machine import DatastoreMachine
from ._datastore.releases.advice import other_outcome_text
from ._datastore.releases.versions import check_stored_class
from ._datastore.state.contents import Contents
from ._datastore.state.log_entries import ENTRY_PREFIX
from ._datastore.state.stored_schemas import StoredSchema
from ._deterministic.call_applier import CallApplier
from ._deterministic.digests import object_walk
from ._deterministic.inactive_fields import open_added_fields
from ._deterministic.object_source import ObjectSource
from ._deterministic.snapshots.object_snapshots import ObjectSnapshots
from ._deterministic.verdicts import frees_space, judge
from ._formats import ADMIN_PREFIX, DATASTORE_FORMAT, HOSTED_KIT_FORMAT
from ._machine.admin_source import Source
from ._machine.digest.state_walk import StateWalk
from ._model.prepare import PrepareBatch, Verdict
from ._values.stepwise import Steps


class ConvertingMachine(DatastoreMachine):
    def __init__(self, state: Replicated, new_kit: NewKit, *, is_blank: bool = False) -> None:
        kinds = {version: rules_of(one.cls).kind for version, one in versions_of(type(state)).items()}
        #: All earlier versions are deterministic, and no later one is.
        self._first_datastore = min(version for version, kind in kinds.items() if kind is ClassKind.DATASTORE)
        super().__init__(state, new_kit, is_blank=is_blank)
        self._calls = CallApplier(self)
        self._snapshots = ObjectSnapshots(self)
        #: During a conversion, the data of the old class's kit.
        self._kit_parts: KitReading | None = None

    @property
    def _datastores(self) -> dict[int, Interface]:
        return {version: one for version, one in self.declared.items() if version >= self._first_datastore}

    @property
    def _is_unconverted(self) -> bool:
        """False without a state, because a new cluster starts with the newest version."""
        return self.has_begun and self.interface.version < self._first_datastore

    @property
    def _serves_kit(self) -> bool:
        return not self._is_unconverted

    def detach(self) -> None:
        super().detach()
        self._calls.end_checks()

    def admin_source(self) -> Source:
        return ObjectSource(self) if self._is_unconverted else super().admin_source()

    def new_walk(self) -> StateWalk:
        return object_walk(self.interface, self.state) if self._is_unconverted else super().new_walk()

    # ---- the leader --------------------------------------------------------------------------------------------------

    def prepare(self, batch: PrepareBatch) -> list[Verdict]:
        if not self._is_unconverted:
            return super().prepare(batch)

        verdicts = judge(self, batch, self._is_exempt)
        for number, (call, _) in enumerate(batch.proposals):
            if call.startswith(ADMIN_PREFIX):
                verdicts[number] = not_a_datastore(self.interface.name)
            elif call.startswith(ENTRY_PREFIX):  # in the log, it would pass for proof of a conversion
                verdicts[number] = wrong_call("a command must be encoded as [class, version, command, arguments]")
        return verdicts

    def _is_exempt(self, command: bytes) -> bool:
        with suppress(Exception):  # a failing `frees_space` must not stop the leader
            return frees_space(self, command)
        return False

    # ---- applying ----------------------------------------------------------------------------------------------------

    def _applier(self, positions: Iterator[tuple[int, int, int]], format: int) -> Callable[[bytes], bytes]:
        """An unconverted node stops at a datastore's entry, which shows that the conversion has succeeded on the leader."""
        if not self._is_unconverted:
            return super()._applier(positions, format)

        apply_call = self._calls.applier(positions, format)
        if format < DATASTORE_FORMAT:
            return apply_call
        name, version = self.interface.name, self.interface.version

        def apply(data: bytes) -> bytes:
            if data.startswith(ENTRY_PREFIX):
                raise LocalFault(other_outcome_text(name, version, version + 1))
            return apply_call(data)

        return apply

    def _unprepared_error(self, call: bytes, format: int) -> Exception:
        """In this format, a leader logs a call without running it only while its own state is deterministic."""
        if format < DATASTORE_FORMAT or call.startswith(ROW):
            return super()._unprepared_error(call, format)
        version = self.interface.version
        return LocalFault(other_outcome_text(self.interface.name, version, version - 1))

    # ---- versions ----------------------------------------------------------------------------------------------------

    def enter(self, interface: Interface, state: Any) -> None:
        super().enter(interface, state)
        if self._is_unconverted:
            self._unbind()  # a deterministic state replaces contents if an abandoned start is repeated
            self._calls.enter(interface)
        self.watched = self.named_changes if self._is_unconverted else self._both_watches

    def open_added_fields(self, new: Interface) -> Steps:
        if self._is_unconverted:
            return open_added_fields(self.interface, new, self.state, self.moment)
        return super().open_added_fields(new)

    async def reload(self, read_back: ReadBack) -> None:
        await self._snapshots.reload(read_back)

    async def upgrade(self, version: int, index: int, format: int = 1) -> None:
        """The datastore's kit takes over the kit's parts, so that no job is lost, and each lock keeps its holder."""
        if self._is_unconverted and version >= self._first_datastore and format >= HOSTED_KIT_FORMAT:
            self.raise_format(format)
            if any(derives_from_kit_class(part.cls) for part in self.interface.layout.parts.values()):
                self._kit_parts = await self.kit.load().read_parts_of(self.interface, self.state)
        try:
            await super().upgrade(version, index, format)
        finally:
            self._kit_parts = None

    async def _end_migration(self, old: Interface, contents: Contents | None) -> None:
        if self._is_unconverted:  # the conversion has failed
            self.snapshot_is_due.set()
            return

        await super()._end_migration(old, contents)
        if self._kit_parts is not None:
            self.kit.load().install(self._kit_parts)

    # ---- snapshots ---------------------------------------------------------------------------------------------------

    def check_stored(self, stored: StoredSchema) -> None:
        if not self._is_deterministic_state(stored.name, stored.version):
            super().check_stored(stored)

    async def _capture(self) -> AsyncIterator[bytes]:
        if self._is_unconverted:
            return await self._snapshots.capture()
        return await super()._capture()

    def restore(self, data: bytes) -> None:
        if self._starts_deterministic_state(data):
            self._snapshots.restore(data)
        else:
            super().restore(data)

    async def restore_chunks(self, chunks: Any) -> None:
        start, chunks = await peek_start(chunks)
        if self._starts_deterministic_state(start):
            await self._snapshots.restore_chunks(chunks)
        else:
            await super().restore_chunks(chunks)

    def _starts_deterministic_state(self, start: bytes) -> bool:
        head = head_if_any(start)
        return head is not None and self._is_deterministic_state(head["class"], head["version"])

    def _is_deterministic_state(self, name: str, version: int) -> bool:
        """Raises `WrongDirectory` if it is, but belongs to another class."""
        if type(version) is not int or version >= self._first_datastore:
            return False
        check_stored_class(self.declared[max(self.declared)], name, version)
        return True

    # ---- for the testing tools, which have no node -------------------------------------------------------------------

    def entry_for(self, call: bytes, time: float, version: int, format: int) -> bytes:
        return call if self._is_unconverted else super().entry_for(call, time, version, format)

    def stops_node(self, error: BaseException) -> bool:
        return is_node_fault(error) if self._is_unconverted else super().stops_node(error)
