"""`DatastoreMachine`: the store for a datastore. Its leader runs the commands, and every node applies their changes."""

import dataclasses
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from typing import Annotated, Any, Final, Self, cast

import msgspec

from .._apply.faults import LocalFault, is_node_fault
from .._bridge.recording import Recording
from .._capacity.plan import NodePlan
from .._classes.definition.erasure_plan import ErasurePlan
from .._classes.definition.format_markers import Derived
from .._classes.definition.interface import Interface, in_format
from .._classes.definition.methods import Method
from .._classes.definition.replicated import Replicated, check_fields, interface_of
from .._classes.definition.state_id import new_restore_id
from .._classes.host.checkpoints import checked_afterwards
from .._classes.host.machine_host import MachineHost
from .._classes.snapshot.framing import (
    DATASTORE_KEY,
    ROW,
    foreign_state_error,
    head_if_any,
    is_head_incomplete,
    peek_start,
)
from .._classes.versions.history import Versions
from .._context.index_gaps import IndexGap
from .._context.moment import RESERVED_ATTRIBUTE
from .._errors import FormatTooNew, Refused, WrongDirectory
from .._formats import DATASTORE_FORMAT, HOSTED_KIT_FORMAT, NEWEST_FORMAT
from .._machine.admin_source import Source
from .._machine.base import Machine
from .._machine.bootstrap import Bootstrap
from .._machine.deployment import Deployment
from .._machine.digest.canonical_values import Canonicalizer
from .._machine.digest.state_walk import StateWalk
from .._migrations.next_state import stays_active
from .._migrations.slices import Slices
from .._model.isolation import Ended
from .._model.prepare import PrepareBatch, Proposal, Verdict
from .._model.store_interface import Prepare
from .._model.store_kind import KIT_CLASS
from .commands.alarm_run import has_alarm_handler
from .commands.batch import BatchRun
from .commands.rejection import Rejection
from .indexes.building import build_indexes, duplicates_notice
from .kit.interface import KitReading, NewKit
from .kit.routing import is_kit_command, is_kit_method
from .kit.slot import BothWatches, KitSlot
from .queries.isolation import QueryIsolation
from .queries.watches import Watches
from .releases.advice import other_outcome_text, possible_rename_text, unreadable_row_text
from .releases.compatibility import Compatibility
from .releases.merging import Edit, as_recorded
from .releases.migrated_contents import migrated_contents
from .releases.readable_rows import decode_all, first_unknown_value
from .releases.versions import datastore_facts, datastore_for, hash_of, have_same_types
from .state.binding import ALARMS, Binding, fill_contents
from .state.contents import Contents
from .state.digests import places_of
from .state.log_entries import ENTRY_PREFIX, decode_entry
from .state.schema import OwnSchema, encode_schema, own_schema
from .state.snapshots import END_ROW, ContentsReader, capture, with_kit
from .state.stored_schemas import StoredSchema, stored_schema
lazy from .admin.contents_source import DatastoreSource

#: The keys of `Versions.head` that a datastore keeps. The others describe markers.
_VERSION_KEYS: Final = ("since", "queries_since", "strict")


class _Measured(Replicated):
    """Presents the contents to `StateSize`, which takes an object with fields."""

    contents: Annotated[Any, Derived(tuple)]


class DatastoreMachine(Machine, Prepare):
    #: None until there are contents, and during a migration.
    _binding: Binding | None = None
    #: These belong to the binding.
    _measured: _Measured | None = None
    compatibility: Compatibility
    isolation: QueryIsolation
    read_sets: Watches

    def __init__(self, state: Replicated, new_kit: NewKit, *, is_blank: bool = False) -> None:
        self.kit = KitSlot(self, interface_of(type(state)), new_kit)
        super().__init__(state, is_blank=is_blank)
        self.prepare_step = self
        self.isolation = QueryIsolation(self)
        #: Called when an entry has changed the alarms or their attempts, and when the state is replaced.
        self.on_alarms_changed: Callable[[], None] = lambda: None
        #: The applied index at the last snapshot or restore. Restoring a backup makes it jump.
        self._reached_index = 0
        self.facts = self._class_facts = datastore_facts(self.facts, self._datastores)

        #: Whether the state may still be behind the schema that decides whether this release may start.
        self.is_starting = False
        #: Whether the next snapshot or initial state must pass that check on its own.
        self._checks_next_state = True

    @property
    def _datastores(self) -> dict[int, Interface]:
        """The versions that this class's code serves."""
        return self.declared

    @property
    def binding(self) -> Binding:
        assert self._binding is not None
        return self._binding

    @property
    def current_binding(self) -> Binding | None:
        return self._binding

    def _unbind(self) -> None:
        self._binding = self._measured = None
        self.isolation.reset()

    def _measured_state(self) -> Replicated:
        return self._measured or self.state

    def use_plan(self, plan: NodePlan) -> None:
        super().use_plan(plan)
        self.read_sets = Watches(plan.memory.read_sets)
        self.watched = self._both_watches = BothWatches(self.read_sets, self.kit)

    def _work_in_use(self) -> int:
        return super()._work_in_use() + self.isolation.memory()

    def enter(self, interface: Interface, state: Any) -> None:
        self.isolation.reset()
        super().enter(interface, state)

    def admin_source(self) -> Source:
        return DatastoreSource(self.interface, self.binding)

    def new_walk(self) -> StateWalk:
        places, kit = places_of(self.interface.name, self.binding.contents), self.kit.used
        return StateWalk(Canonicalizer({}), places) if kit is None else kit.walk_with(places)

    def release_state(self) -> None:
        super().release_state()
        self._unbind()
        if self.kit.loaded is not None:
            self.kit.loaded.release_state()

    def _blank_machine(self, state: Replicated) -> Self:
        return type(self)(state, self.kit.new_kit, is_blank=True)

    # ---- the kit -----------------------------------------------------------------------------------------------------

    @property
    def _serves_kit(self) -> bool:
        return True

    def kit_for_query(self, data: bytes) -> Machine | None:
        return self.kit.for_query(data) if self._serves_kit else None

    def query(self, data: bytes, ended: Ended = None, frozen: Any = None) -> bytes:
        if frozen is None and (kit := self.kit_for_query(data)) is not None:
            return kit.query(data, ended)
        return super().query(data, ended, frozen)

    def machine_for(self, method: Method[Any, Any, Any], has_path: bool) -> Machine:
        is_kits = has_path or (is_kit_method(method) and self.interface.name != KIT_CLASS)
        return self.kit.load() if is_kits and self._serves_kit else self

    def erasure_plan(self, retired: list[str]) -> ErasurePlan:
        return super().erasure_plan(retired) if self.kit.used is None else self.kit.used.erasure_plan(retired)

    def monitored_state(self) -> Replicated:
        return (self.kit.used or self).state

    def state_size(self) -> int:
        return (self.kit.used or self).size.estimate()

    def room(self) -> int | None:
        """The leader judges every command anyway. The kit's limits notice here when something should be evicted."""
        return None if self.kit.used is None else self.kit.used.room()

    def attach(self, host: MachineHost) -> None:
        super().attach(host)
        if self.kit.used is not None:  # the log is replayed from its beginning
            self.kit.used.install(None)

    # ---- starting ----------------------------------------------------------------------------------------------------

    def begin_start(self, *, checks_snapshot: bool = False) -> None:
        """Postpones the check of this release until `finish_start`, because the log may extend the schema."""
        self.is_starting, self._checks_next_state = True, checks_snapshot

    def check_stored(self, stored: StoredSchema) -> None:
        """Raises `WrongDirectory` if this release must not start on such a state."""
        head = {
            "class": stored.name,
            "version": stored.version,
            "format": DATASTORE_FORMAT,
            DATASTORE_KEY: stored.schema is not None,
        }
        with suppress(FormatTooNew):  # the engine holds such a node back
            interface = datastore_for(self._datastores, head)
            if stored.schema is not None:
                Compatibility(self.declared, interface.version, stored.schema).check_start()

    def finish_start(self) -> None:
        """Called when the state has caught up. Raises `WrongDirectory` if this release must not run."""
        if not self.is_starting:
            return
        if self._binding is not None:
            self._save_schema(self._binding, self.interface.version)
            self.compatibility.check_start()
            self._warn_of_misspelled_entries()
        self.is_starting = self._checks_next_state = False
        self._warn_of_obstacle()

    def _warn_of_obstacle(self) -> None:
        if not self.is_starting:  # an earlier schema may have obstacles that the last one lacks
            super()._warn_of_obstacle()

    def _warn_of_misspelled_entries(self) -> None:
        for text in self.compatibility.misspelled_entries():
            self.warn_once(text, f"{self.interface.cls.__name__}: {text}")

    def _save_schema(self, binding: Binding, version: int) -> None:
        """Not called during a replay, which passes through earlier schemas."""
        self.node_host.save_schema(StoredSchema(self.interface.name, version, binding.contents.schema))

    # ---- the leader --------------------------------------------------------------------------------------------------

    def prepare(self, batch: PrepareBatch) -> list[Verdict]:
        if not self.has_begun:
            no_state = Refused(f"{self.interface.name} has no state yet; retry the command", code="raftify.no_state")
            return [call if call.startswith(ROW) else no_state for call, _ in batch.proposals]

        if self.is_starting:  # a leader has applied its log
            self.finish_start()
        self._check_owner()
        self.raise_format(batch.format)
        self.forget_strays()
        if any(len(call) >= self.judged_command_size for call, _ in batch.proposals):
            self.node_host.refresh_quota()  # it limits a large command's memory, and may have changed while idle
        last_index = max(self.index, self._reached_index)
        return BatchRun(self, self.binding, self.kit, batch, last_index, self.compatibility.extension).run()

    def discard(self) -> None:
        """Nothing outlasts `prepare`."""

    def interrupt(self) -> None:
        """`prepare` never yields to the event loop."""

    def reached(self, index: int) -> None:
        super().reached(index)
        self._reached_index = index
        if self.kit.loaded is not None:
            self.kit.loaded.add_index_gaps(list(self.moment._index_gaps))

    def _check_owner(self) -> None:
        if vars(self.state)[RESERVED_ATTRIBUTE] is not self.moment:
            raise self.shared_state_error()

    # ---- applying ----------------------------------------------------------------------------------------------------

    def _applier(self, positions: Iterator[tuple[int, int, int]], format: int) -> Callable[[bytes], bytes]:
        binding = self.binding
        self._check_owner()
        self.raise_format(format)
        moment, size, contents = self.moment, self.size, binding.contents
        version, isolation, read_sets = self.interface.version, self.isolation, self.read_sets
        kit_applier: Callable[[bytes], bytes] | None = None

        def apply_to_kit(call: bytes) -> bytes:
            nonlocal kit_applier
            kit_applier = kit_applier or self.kit.load().applier_at(moment, format)
            return kit_applier(call)

        def apply(data: bytes) -> bytes:
            moment.index, moment._term, time_us = next(positions)
            moment.now = time_us / 1e6
            size.written += len(data)
            if not data.startswith(ENTRY_PREFIX):
                if format >= HOSTED_KIT_FORMAT and is_kit_command(data):
                    return apply_to_kit(data)
                raise self._unprepared_error(data, format)

            try:
                entry = decode_entry(data)
                if entry.version != version:
                    raise LocalFault(other_outcome_text(self.interface.name, version, entry.version))
                isolation.before_apply(entry)
                read_sets.before_apply(contents, entry)
                contents.apply(entry)
                if entry.schema is not None:
                    self._use_schema(binding, version)
                elif entry.fields:
                    binding.show_fields(entry.fields)
                for job in entry.jobs:
                    apply_to_kit(job)
            except MemoryError, LocalFault:
                raise
            except Exception as error:
                raise LocalFault(f"cannot apply the changes that the leader has logged: {error!r}") from error
            self.forget_strays()  # such as the value of a `cached_property`
            if entry.alarms:
                self.on_alarms_changed()
            return entry.result

        return apply

    def _unprepared_error(self, call: bytes, format: int) -> Exception:
        """Returns the outcome of a call that was logged as it is."""
        return Refused("no leader has run this command; retry it", code="raftify.not_prepared")

    def _use_schema(self, binding: Binding, version: int) -> None:
        """Called whenever the recorded schema has changed. A conflict fails only the calls that meet it."""
        self.isolation.reset()
        found = self.compatibility = Compatibility(self.declared, version, binding.contents.schema)
        binding.use_schema(found.schema, found.unusable_fields(is_starting=self.is_starting))
        self._measured = _Measured()  # the ledger then finds the added tables and their indexes
        self._measured.contents = binding.contents

        self.facts = self._class_facts
        if obstacle := found.obstacle_to_migration():
            self.facts = dataclasses.replace(self.facts, obstacles={**self.facts.obstacles, version + 1: obstacle})
        if self.is_starting:
            return

        self._save_schema(binding, version)
        problem = found.problem()
        self.node_host.report_schema_conflict(problem)
        if problem:
            self.warn_once(problem, problem)
        if renames := [one for one in found.differences if one.edit is Edit.POSSIBLE_RENAME]:
            text = possible_rename_text(renames)
            self.warn_once(text, text)

    def _bind(self, interface: Interface, state: Any, contents: Contents) -> None:
        """Makes these contents the state."""
        interface = interface.in_format(max(interface.format, DATASTORE_FORMAT))
        self._binding = Binding(state, interface.layout, contents)
        self._use_schema(self._binding, interface.version)

        # A caller whose class still has markers omits the marked arguments that have their defaults.
        commands = interface.commands.items()
        self.versions.defaults = {name: [one.default for one in command.additions] for name, command in commands}
        self.versions.row_defaults = {}
        self.has_begun = True
        self.enter(interface, state)
        self.size.reset(0)
        self.node_host.enforce_derived_quotas()
        self.on_alarms_changed()

        if ALARMS in interface.layout.parts and not has_alarm_handler(interface.cls):
            text = (
                f"{interface.cls.__name__} does not define on_alarm(self, name), so its alarms stay set and never fire"
            )
            self.warn_once(text, text)

    # ---- indexes -----------------------------------------------------------------------------------------------------

    async def _build_indexes(self, interface: Interface, contents: Contents) -> None:
        """Otherwise `_bind` would build them in a single step."""
        found = Compatibility(self.declared, interface.version, contents.schema)
        await Slices().run(build_indexes(contents, interface.layout, found))

    def report_contents(self) -> None:
        if self._binding is not None:
            self.node_host.report_duplicates(self.duplicates())

    def duplicates(self) -> str:
        return "" if self._binding is None else duplicates_notice(self._binding.contents, self.interface.layout)

    # ---- migrations --------------------------------------------------------------------------------------------------

    async def upgrade(self, version: int, index: int, format: int = 1) -> None:
        if not self.has_begun or self.interface.version >= version or version not in self._datastores:
            return await super().upgrade(version, index, format)

        await self._check_activated_types(version, index)
        self.moment.index = index
        self.raise_format(format)
        old, binding = self.interface, self._binding
        contents = None if binding is None else binding.contents  # a conversion starts without any

        async with checked_afterwards(self.node_host.replay_checks, index):
            if binding is not None and (obstacle := await self._obstacle_to_migration(binding, format)):
                self.snapshot_is_due.set()
                raise stays_active(old, obstacle)

            try:
                if binding is not None:
                    await Slices().run(binding.release())
                self._unbind()
                await self.activation.advance_to(version, index)
            except Exception as error:
                if not is_node_fault(error):
                    await self._end_migration(old, contents)
                raise
            await self._end_migration(old, contents)

    async def _obstacle_to_migration(self, binding: Binding, format: int) -> str:
        found = self.compatibility
        if obstacle := found.obstacle_to_migration(format):
            return obstacle
        unreadable = await Slices().run(first_unknown_value(binding, found.narrowed_fields()))
        return unreadable and unreadable_row_text(self.interface, unreadable)

    async def _check_activated_types(self, version: int, index: int) -> None:
        """A replay must build the rows to which the later entries refer."""
        new = self.declared[version]
        logged = await self.node_host.activation_of(version, index)
        if logged is None or logged.position != index:
            return  # the fix for a failed migration may have other types

        own_hash = hash_of(self._datastores, version)
        if not logged.hash or not int(logged.hash, 16) or logged.hash == own_hash:
            return
        if not have_same_types(logged.hash, own_hash):
            raise WrongDirectory(
                f"version {new.version} of {new.name} was activated with other types than this {new.cls.__name__} has, "
                "and this node has no snapshot from after that; start it once with the release that was activated"
            )

        # Stopping could be final, because no later start has the same `datetime.now()`.
        text = (
            f"version {new.version} of {new.name} was activated with other defaults than this node has now, so its state "
            "may differ from that of the other members; run `raftify_cli verify ADDR`"
        )
        self.warn_once(text, text)

    async def _end_migration(self, old: Interface, contents: Contents | None) -> None:
        """Stores the result of a migration, or returns to the old contents if it has failed."""
        self.snapshot_is_due.set()
        new = self.interface

        try:
            if contents is None or new.version != old.version:
                contents = await migrated_contents(
                    self.state, new.layout, self.versions.row_defaults, old.layout, contents, new.format
                )
            await self._build_indexes(new, contents)
            self._bind(new, self.state, contents)
        except MemoryError:
            raise
        except Exception as error:
            raise LocalFault(f"cannot store version {new.version} of {new.name}: {error!r}") from error

    # ---- snapshots ---------------------------------------------------------------------------------------------------

    def _offer(self, state: Replicated) -> Bootstrap:
        interface = self.interface
        check_fields(state, interface)
        contents = Contents(encode_schema(as_recorded(own_schema(interface.cls).schema)), state.raft)
        for _ in fill_contents(contents, state, interface.layout, {}, NEWEST_FORMAT):
            pass

        facts = _head_facts(interface, Versions.first(in_format(self.declared, 1)), 0, 0)
        return Bootstrap(b"".join(capture(contents, DATASTORE_FORMAT, facts)) + END_ROW)

    async def _capture(self) -> AsyncIterator[bytes]:
        facts = _head_facts(self.interface, self.versions, self.index, self.time_us)
        if gaps := self.moment._index_gaps:
            facts["index_gaps"] = gaps
        rows = capture(self.binding.contents, self.interface.format, facts)
        return with_kit(rows, None if self.kit.used is None else await self.kit.used.capture())

    def restore(self, data: bytes) -> None:
        head = self._head_of(data)
        interface = datastore_for(self._datastores, head)
        reader = ContentsReader(self.moment, self.kit)
        self._install_contents(interface, head, reader.read(data), reader.kit_reading)

    async def restore_chunks(self, chunks: Any) -> None:
        start, chunks = await peek_start(chunks)
        if not start:  # the snapshot predates the initial state
            return
        head = self._head_of(start)
        interface = datastore_for(self._datastores, head)

        async with self.work.install():
            reader = ContentsReader(self.moment, self.kit)
            contents = await reader.read_chunks(chunks)
            await self._build_indexes(interface, contents)
            await self.node_host.code_checks.check_snapshot(interface.version)
            self._install_contents(interface, head, contents, reader.kit_reading)

    def _head_of(self, start: bytes) -> dict[str, Any]:
        newest = self.declared[max(self.declared)]
        if is_head_incomplete(start):
            raise ValueError(f"the state of {newest.name} is incomplete")
        if (head := head_if_any(start)) is None:
            raise foreign_state_error(newest.cls)
        return head

    def _install_contents(
        self, interface: Interface, head: dict[str, Any], contents: Contents, kit_reading: KitReading | None
    ) -> None:
        versions = Versions(interface.version, head)
        gaps = msgspec.convert(head.get("index_gaps", []), type=list[IndexGap])
        if self._checks_next_state:
            Compatibility(self.declared, interface.version, contents.schema).check_start()
        self._checks_next_state = False
        self.node_host.code_checks.check_state(interface, head)

        self.versions = versions
        self.moment.index, self.moment.now = head["index"], head["time"] / 1e6
        self.moment._restore_id = new_restore_id()
        self.add_index_gaps(gaps)
        if self.kit.loaded is not None:
            self.kit.loaded.install(kit_reading)
        self._bind(interface, self.object_for(interface), contents)
        self.finish_install()

    # ---- for the testing tools, which have no node -------------------------------------------------------------------

    def entry_for(self, call: bytes, time: float, version: int, format: int) -> bytes:
        batch = PrepareBatch([Proposal(call, None)], time, version, format, False, 0, lambda: None)
        (verdict,) = cast("list[bytes | Exception]", self.prepare(batch))
        if isinstance(verdict, Rejection) and isinstance(verdict.cause, Exception):
            raise verdict.cause
        if isinstance(verdict, Exception):
            raise verdict
        return verdict

    def stops_node(self, error: BaseException) -> bool:
        return False  # any exception only rejects the command

    def stored_values(self) -> dict[str, Any] | None:
        if self._binding is None:
            return None
        values = {place: fetch() for place, fetch in places_of(self.interface.name, self._binding.contents).items()}
        return values if self.kit.used is None else values | {KIT_CLASS: self.kit.used.state}

    def stored_types(self) -> dict[int, OwnSchema]:
        return {version: own_schema(one.cls) for version, one in self._datastores.items()}

    def check_directory(self, recording: Recording) -> Deployment | None:
        try:
            if (stored := stored_schema(recording)) is not None:
                self.check_stored(stored)
        except WrongDirectory as error:
            return Deployment(problems=[str(error)])
        return None

    def check_data(self) -> Deployment:
        try:
            self.finish_start()
        except WrongDirectory as error:
            return Deployment(problems=[str(error)])

        newest = max(self.declared)
        found = Deployment(activation=newest if newest > self.interface.version else 0)
        if self._binding is not None:
            found.changes = [one.text for one in self.compatibility.differences]
            found.warnings = self.compatibility.misspelled_entries()
            decode_all(self.interface.layout, self.state, found)
        return found


def _head_facts(interface: Interface, versions: Versions, index: int, time_us: int) -> dict[str, Any]:
    history = {key: value for key, value in versions.head().items() if key in _VERSION_KEYS}
    return {"class": interface.name, "version": interface.version, "index": index, "time": time_us, **history}
