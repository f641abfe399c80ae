"""`DatastoreMachine`: the store for a class of which any version is a datastore.

It inherits queries, watches and migrations from `Machine`. While the state's version is a deterministic class that has yet
to be converted, it has no `Contents`, and `Machine` does everything.
"""

import dataclasses
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from typing import Annotated, Any, Final

import msgspec

from ..._apply.faults import LocalFault, is_node_fault
from ..._errors import OTHER_RELEASE, ApplyError, FormatTooNew, Refused, WrongDirectory
from ..._model.prepare import PrepareBatch, Verdict
from ..._model.store_interface import Prepare
from ..context import RESERVED_ATTRIBUTE
from ..definition.format_markers import Derived
from ..definition.interface import Interface, in_format
from ..definition.replicated import Replicated, check_fields
from ..definition.signature import wrong_call
from ..definition.state_id import new_restore_id
from ..formats import ADMIN_PREFIX, DATASTORE_FORMAT
from ..index_gaps import IndexGap
from ..machine.bootstrap import Bootstrap
from ..machine.checkpoints import checked_afterwards
from ..machine.machine import Machine
from ..machine.next_state import stays_active
from ..machine.slices import Slices
from ..snapshot.chunks import ROW
from ..snapshot.rows import DATASTORE_KEY
from ..versions.history import Versions
from .advice import other_outcome_text, possible_rename_text
from .batch import BatchRun, has_alarm_handler
from .binding import ALARMS, Binding, fill_contents
from .compatibility import Compatibility
from .contents import Contents
from .digests import ContentsDigests
from .entries import ENTRY_PREFIX, decode_alarm_failure, decode_entry
from .index_building import build_indexes, duplicates_notice
from .merging import Edit, as_recorded
from .migration import migrated_contents
from .repairs import not_a_datastore
from .schema import encode_schema, own_schema
from .snapshots import ContentsReader, capture, head_if_any, paced, peek_head
from .stored_schemas import StoredSchema
from .versions import datastore_facts, datastore_for, hash_of, have_same_types

#: The keys of `Versions.head` that a datastore keeps. The others describe markers.
_VERSION_KEYS: Final = ("since", "queries_since", "strict")


class _Measured(Replicated):
    """Presents the contents to `StateSize`, which takes an object with fields."""

    contents: Annotated[Any, Derived(tuple)]


class DatastoreMachine(Machine, Prepare):
    #: None until there is a state, while its version is deterministic, and during a migration.
    _binding: Binding | None = None
    #: These belong to the binding.
    _measured: _Measured | None = None
    compatibility: Compatibility

    def __init__(self, state: Replicated, *, is_blank: bool = False) -> None:
        super().__init__(state, is_blank=is_blank)
        self.prepare_step = self
        #: The applied index at the last snapshot or restore. Restoring a backup makes it jump.
        self._reached_index = 0
        self.facts = self._class_facts = datastore_facts(self.facts, self.declared)

        #: Whether the state may still be behind the schema that decides whether this release may start.
        self.is_starting = False
        #: Whether the next snapshot or initial state must pass that check by itself.
        self._checks_next_state = True

    @property
    def contents(self) -> Contents | None:
        return None if self._binding is None else self._binding.contents

    @property
    def binding(self) -> Binding | None:
        return self._binding

    def _measured_state(self) -> Replicated:
        return self._measured or self.state

    def new_digests(self) -> ContentsDigests:
        return ContentsDigests(lambda: self.contents)

    def release_state(self) -> None:
        super().release_state()
        self._binding = self._measured = None

    # ---- starting ----------------------------------------------------------------------------------------------------

    def begin_start(self, *, checks_snapshot: bool = False) -> None:
        """Postpones the check of this release until `finish_start`, because the log may extend the schema."""
        self.is_starting, self._checks_next_state = True, checks_snapshot

    def check_stored(self, stored: StoredSchema) -> None:
        """Raises `WrongDirectory` if this release must not start on such a state."""
        is_datastore = stored.schema is not None
        head = {
            "class": stored.name,
            "version": stored.version,
            "format": DATASTORE_FORMAT,
            DATASTORE_KEY: is_datastore,
        }
        with suppress(FormatTooNew):  # the engine holds such a node back
            interface = datastore_for(self.declared, head)
            if interface is not None and stored.schema is not None:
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

    def blank_copy(self) -> Machine:
        copy = super().blank_copy()
        assert isinstance(copy, DatastoreMachine)
        copy.begin_start()
        return copy

    # ---- the leader --------------------------------------------------------------------------------------------------

    def prepare(self, batch: PrepareBatch) -> list[Verdict]:
        if not self.has_begun:
            no_state = Refused(f"{self.interface.name} has no state yet; retry the command", code="raftify.no_state")
            return [call if call.startswith(ROW) else no_state for call, _ in batch.proposals]
        if self._binding is None:
            return self._judge_deterministic(batch)

        if self.is_starting:  # a leader has applied its log
            self.finish_start()
        self._check_owner()
        self._raise_format(batch.format)
        self.forget_strays()
        self.node_host.note_running_batch()
        if any(len(call) >= self.judged_command_size for call, _ in batch.proposals):
            self.node_host.refresh_quota()  # it limits a large command's memory, and may have changed while idle
        last_index = max(self.index, self._reached_index)
        return BatchRun(self, self._binding, self._dispatcher, batch, last_index, self.compatibility.extension).run()

    def _judge_deterministic(self, batch: PrepareBatch) -> list[Verdict]:
        verdicts = self.judge(batch, self._is_exempt)
        for number, (call, _) in enumerate(batch.proposals):
            if call.startswith(ADMIN_PREFIX):
                verdicts[number] = not_a_datastore(self.interface.name)
            elif call.startswith(ENTRY_PREFIX):  # in the log, it would pass for proof of a conversion
                verdicts[number] = wrong_call("a command must be encoded as [class, version, command, arguments]")
        return verdicts

    def _is_exempt(self, command: bytes) -> bool:
        with suppress(Exception):  # a failing `frees_space` must not stop the leader
            return self.frees_space(command)
        return False

    def discard(self) -> None:
        """Nothing outlasts `prepare`."""

    def interrupt(self) -> None:
        """`prepare` never yields to the event loop."""

    def reached(self, index: int) -> None:
        super().reached(index)
        self._reached_index = index

    def check_time_report(self, result: bytes) -> None:
        if self._binding is not None and (failure := decode_alarm_failure(result)) is not None:
            raise Refused(failure.text, code=OTHER_RELEASE) if failure.is_postponed else ApplyError(failure.text)

    def _check_owner(self) -> None:
        if vars(self.state)[RESERVED_ATTRIBUTE] is not self._moment:
            raise self._shared_state_error()

    # ---- applying ----------------------------------------------------------------------------------------------------

    def _applier(self, positions: Iterator[tuple[int, int, int]], format: int) -> Callable[[bytes], bytes]:
        if (binding := self._binding) is None:
            return self._unconverted_applier(positions, format)

        self._check_owner()
        self._raise_format(format)
        moment, size, contents = self._moment, self.size, binding.contents
        version = self.interface.version

        def apply(data: bytes) -> bytes:
            moment.index, moment._term, time_us = next(positions)
            moment.now = time_us / 1e6
            if not data.startswith(ENTRY_PREFIX):
                if self._is_from_unconverted_leader(data, format):
                    raise LocalFault(other_outcome_text(self.interface.name, version, version - 1))
                raise Refused("no leader has run this command; retry it", code="raftify.not_prepared")

            size.written += len(data)
            try:
                entry = decode_entry(data)
                if entry.version != version:
                    raise LocalFault(other_outcome_text(self.interface.name, version, entry.version))
                contents.apply(entry)
                if entry.schema is not None:
                    self._use_schema(binding, version)
                elif entry.fields:
                    binding.show_fields(entry.fields)
            except MemoryError, LocalFault:
                raise
            except Exception as error:
                raise LocalFault(f"cannot apply the changes that the leader has logged: {error!r}") from error
            self.forget_strays()  # such as the value of a `cached_property`
            return entry.result

        return apply

    def _is_from_unconverted_leader(self, call: bytes, format: int) -> bool:
        """In this format, a leader logs a call without running it only while its own state is deterministic."""
        has_conversion = not self.declared[min(self.declared)].is_datastore
        return has_conversion and format >= DATASTORE_FORMAT and not call.startswith(ROW)

    def _unconverted_applier(self, positions: Iterator[tuple[int, int, int]], format: int) -> Callable[[bytes], bytes]:
        """Stops at a datastore's entry, which shows that the conversion has succeeded on the leader."""
        apply_call = super()._applier(positions, format)
        if format < DATASTORE_FORMAT:
            return apply_call
        name, version = self.interface.name, self.interface.version

        def apply(data: bytes) -> bytes:
            if data.startswith(ENTRY_PREFIX):
                raise LocalFault(other_outcome_text(name, version, version + 1))
            return apply_call(data)

        return apply

    def _use_schema(self, binding: Binding, version: int) -> None:
        """Called whenever the recorded schema has changed. A conflict fails only the calls that meet it."""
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
            self.node_host.report_duplicates(duplicates_notice(self._binding.contents, self.interface.layout))

    # ---- migrations --------------------------------------------------------------------------------------------------

    async def upgrade(self, version: int, index: int, format: int = 1) -> None:
        if not self.has_begun or self.interface.version >= version or not self.declared[version].is_datastore:
            return await super().upgrade(version, index, format)

        await self._check_activated_types(version, index)
        self._moment.index = index
        self._raise_format(format)
        old, binding, contents = self.interface, self._binding, self.contents

        async with checked_afterwards(self.node_host.replay_checks, index):
            if binding is not None and (obstacle := self.compatibility.obstacle_to_migration()):
                self.snapshot_is_due.set()
                raise stays_active(old, obstacle)

            try:
                if binding is not None:
                    await Slices().run(binding.release())
                self._binding = self._measured = None
                await self.activation.advance_to(version, index)
            except Exception as error:
                if not is_node_fault(error):
                    await self._end_migration(old, contents)
                raise
            await self._end_migration(old, contents)

    async def _check_activated_types(self, version: int, index: int) -> None:
        """A replay must build the rows to which the later entries refer."""
        new = self.declared[version]
        logged = await self.node_host.activation_of(version, index)
        if logged is None or logged.position != index:
            return  # the fix for a failed migration may have other types

        own_hash = hash_of(self.declared, version)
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
        if not new.is_datastore:
            return

        try:
            if contents is None or new.version != old.version:
                contents = await migrated_contents(
                    self.state, new.layout, self.versions.row_defaults, old.layout, contents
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
        for _ in fill_contents(contents, state, interface.layout, {}):
            pass

        facts = _head_facts(interface, Versions.first(in_format(self.declared, 1)), 0, 0)
        return Bootstrap(b"".join(capture(contents, DATASTORE_FORMAT, facts)))

    async def snapshot(self) -> AsyncIterator[bytes] | bytes:
        if self._binding is None or not self.has_begun:
            return await super().snapshot()

        facts = _head_facts(self.interface, self.versions, self.index, self.time_us)
        if gaps := self._moment._index_gaps:
            facts["index_gaps"] = gaps
        return paced(capture(self._binding.contents, self.interface.format, facts))

    def restore(self, data: bytes) -> None:
        head = head_if_any(data)
        if head is None or (interface := datastore_for(self.declared, head)) is None:
            return super().restore(data)
        self._install_contents(interface, head, ContentsReader(self._moment).read(data))

    async def restore_chunks(self, chunks: Any) -> None:
        head, chunks = await peek_head(chunks)
        if head is None or (interface := datastore_for(self.declared, head)) is None:
            return await super().restore_chunks(chunks)

        async with self.work.install():
            contents = await ContentsReader(self._moment).read_chunks(chunks)
            await self._build_indexes(interface, contents)
            await self.node_host.code_checks.check_snapshot(interface.version)
            self._install_contents(interface, head, contents)

    def _replace_state(self, reading: Any) -> None:
        """A deterministic state may replace contents, if an abandoned start is repeated."""
        self._binding = self._measured = None
        super()._replace_state(reading)

    def _install_contents(self, interface: Interface, head: dict[str, Any], contents: Contents) -> None:
        versions = Versions(interface.version, head)
        gaps = msgspec.convert(head.get("index_gaps", []), type=list[IndexGap])
        if self._checks_next_state:
            Compatibility(self.declared, interface.version, contents.schema).check_start()
        self._checks_next_state = False
        self.node_host.code_checks.check_state(interface, head)

        self.versions = versions
        self._moment.index, self._moment.now = head["index"], head["time"] / 1e6
        self._moment._restore_id = new_restore_id()
        self._add_index_gaps(gaps)
        self._bind(interface, self.object_for(interface), contents)
        self._finish_install()


def _head_facts(interface: Interface, versions: Versions, index: int, time_us: int) -> dict[str, Any]:
    history = {key: value for key, value in versions.head().items() if key in _VERSION_KEYS}
    return {"class": interface.name, "version": interface.version, "index": index, "time": time_us, **history}


def new_machine(state: Replicated) -> Machine:
    """Raises `InvalidConfig` if the object is unusable."""
    return DatastoreMachine(state) if state.__raftify_rules__.is_datastore else Machine(state)
