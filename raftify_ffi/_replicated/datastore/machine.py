"""`DatastoreMachine`: the store for a class of which any version is a datastore.

It inherits queries, watches and migrations from `Machine`. While the state's version is a deterministic class that has yet
to be converted, it has no `Contents`, and `Machine` does everything.
"""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Annotated, Any, Final

import msgspec
from msgspec import msgpack

from ..._apply.faults import LocalFault, is_node_fault
from ..._errors import ApplyError, FormatTooNew, Refused, WrongDirectory
from ..._model.prepare import PrepareBatch, Verdict
from ..._model.store_interface import Prepare
from ..context import RESERVED_ATTRIBUTE
from ..definition.format_markers import Derived
from ..definition.interface import Interface, in_format
from ..definition.replicated import Replicated, check_fields
from ..definition.state_id import new_restore_id
from ..formats import DATASTORE_FORMAT
from ..index_gaps import IndexGap
from ..machine.bootstrap import Bootstrap
from ..machine.checkpoints import checked_afterwards
from ..machine.class_facts import TimedParts
from ..machine.machine import Machine
from ..machine.slices import Slices
from ..snapshot.chunks import ROW
from ..snapshot.rows import DATASTORE_KEY
from ..versions.history import Versions
from .batch import BatchRun, has_alarm_handler
from .binding import ALARMS, Binding, fill_contents
from .contents import Contents
from .digests import ContentsDigests
from .entries import ENTRY_PREFIX, decode_entry
from .schema import Schema, decode_schema, differences, encode_schema, extended, schema_of
from .snapshots import ContentsReader, capture, head_if_any, paced, peek_head

_MAX_LISTED_DIFFERENCES: Final = 5
#: The keys of `Versions.head` that a datastore keeps. The others describe markers.
_VERSION_KEYS: Final = ("since", "queries_since", "strict")


class _Measured(Replicated):
    """Presents the contents to `StateSize`, which takes an object with fields."""

    contents: Annotated[Any, Derived(tuple)]


class DatastoreMachine(Machine, Prepare):
    #: None until there is a state, while its version is deterministic, and during a migration.
    _binding: Binding | None = None
    _measured: _Measured | None = None

    def __init__(self, state: Replicated, *, is_blank: bool = False) -> None:
        super().__init__(state, is_blank=is_blank)
        self.prepare_step = self
        #: The applied index at the last snapshot or restore. Restoring a backup makes it jump.
        self._reached_index = 0
        #: The encoded schema with this release's defaults and names, if the recorded one lacks any.
        self._extension: bytes | None = None

        facts = self.facts
        datastores = {version: one for version, one in self.declared.items() if one.is_datastore}
        hashes = {version: _hash_of(one) for version, one in datastores.items()}
        unhandled: TimedParts = {version: [] for version, one in datastores.items() if not has_alarm_handler(one.cls)}
        self.facts = dataclasses.replace(
            facts,
            supported_versions=tuple((number, hashes.get(number, hash)) for number, hash in facts.supported_versions),
            possible_hashes={**facts.possible_hashes, **{number: frozenset((one,)) for number, one in hashes.items()}},
            hash_prefixes={version: _identity_of(one) for version, one in datastores.items()},
            timed={**facts.timed, **unhandled},
        )

    def _measured_state(self) -> Replicated:
        return self._measured or self.state

    def new_digests(self) -> ContentsDigests:
        return ContentsDigests(lambda: None if self._binding is None else self._binding.contents)

    def release_state(self) -> None:
        super().release_state()
        self._binding = self._measured = None

    # ---- the leader --------------------------------------------------------------------------------------------------

    def prepare(self, batch: PrepareBatch) -> list[Verdict]:
        if not self.has_begun:
            no_state = Refused(f"{self.interface.name} has no state yet; retry the command", code="raftify.no_state")
            return [call if call.startswith(ROW) else no_state for call, _ in batch.proposals]
        if self._binding is None:
            return self.judge(batch, self._is_exempt)

        self._check_owner()
        self._raise_format(batch.format)
        self.forget_strays()
        self.node_host.note_running_batch()
        last_index = max(self.index, self._reached_index)
        return BatchRun(self, self._binding, self._dispatcher, batch, last_index, self._extension).run()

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
        if self._binding is not None and (failure := msgpack.decode(result)) is not None:
            raise ApplyError(failure)

    def _check_owner(self) -> None:
        if vars(self.state)[RESERVED_ATTRIBUTE] is not self._moment:
            raise self._shared_state_error()

    # ---- applying ----------------------------------------------------------------------------------------------------

    def _applier(self, positions: Iterator[tuple[int, int, int]], format: int) -> Callable[[bytes], bytes]:
        if (binding := self._binding) is None:
            return super()._applier(positions, format)

        self._check_owner()
        self._raise_format(format)
        moment, size, contents = self._moment, self.size, binding.contents

        def apply(data: bytes) -> bytes:
            moment.index, moment._term, time_us = next(positions)
            moment.now = time_us / 1e6
            if not data.startswith(ENTRY_PREFIX):
                raise Refused("no leader has run this command; retry it", code="raftify.not_prepared")

            size.written += len(data)
            try:
                entry = decode_entry(data)
                if entry.schema is not None:
                    self._compare_schema(self.interface, decode_schema(entry.schema))
                contents.apply(entry)
                if entry.fields:
                    binding.show_fields(entry.fields)
            except (WrongDirectory, MemoryError):
                raise
            except Exception as error:
                raise LocalFault(f"cannot apply the changes that the leader has logged: {error!r}") from error
            self.forget_strays()  # such as the value of a `cached_property`
            return entry.result

        return apply

    def _compare_schema(self, interface: Interface, recorded: Schema) -> None:
        """Raises `WrongDirectory` unless this release has the recorded types, and notes what it would add to them."""
        own, kind = schema_of(interface.layout), interface.cls.__name__
        if found := list(islice(differences(kind, recorded.fields, own.fields), _MAX_LISTED_DIFFERENCES)):
            raise WrongDirectory(
                f"the cluster's state does not match this {kind}: {'; '.join(found)}. Run the application that wrote "
                f"the state, or migrate it: {_migration_advice(interface, interface.version)}"
            )
        wider = extended(recorded, own)
        self._extension = None if wider == recorded else encode_schema(wider)

    def _bind(self, interface: Interface, state: Any, contents: Contents) -> None:
        """Makes these contents the state."""
        interface = interface.in_format(max(interface.format, DATASTORE_FORMAT))
        self._binding = Binding(state, interface.layout, contents)
        self._measured = _Measured()
        self._measured.contents = contents

        # A caller whose class still has markers omits the marked arguments that have their defaults.
        commands = interface.commands.items()
        self.versions.defaults = {name: [one.default for one in command.additions] for name, command in commands}
        self.versions.row_defaults = {}
        self.has_begun = True
        self.enter(interface, state)
        self.size.reset(0)

        if ALARMS in interface.layout.parts and not has_alarm_handler(interface.cls):
            text = (
                f"{interface.cls.__name__} does not define on_alarm(self, name), so its alarms stay set and never fire"
            )
            self.warn_once(text, text)

    # ---- migrations --------------------------------------------------------------------------------------------------

    async def upgrade(self, version: int, index: int, format: int = 1) -> None:
        if not self.has_begun or self.interface.version >= version or not self.declared[version].is_datastore:
            return await super().upgrade(version, index, format)

        await self._check_activated_types(self.declared[version], index)
        self._moment.index = index
        self._raise_format(format)
        old, binding = self.interface, self._binding
        contents = None if binding is None else binding.contents

        async with checked_afterwards(self.node_host.replay_checks, index):
            try:
                if binding is not None:
                    binding.release()
                self._binding = self._measured = None
                await self.activation.advance_to(version, index)
            except Exception as error:
                if not is_node_fault(error):
                    await self._end_migration(old, contents)
                raise
            await self._end_migration(old, contents)

    async def _check_activated_types(self, new: Interface, index: int) -> None:
        """A replay must build the rows to which the later entries refer."""
        logged = await self.node_host.activated_hash(index)
        if logged and int(logged, 16) and logged != _hash_of(new):
            raise WrongDirectory(
                f"version {new.version} of {new.name} was activated with other types than this {new.cls.__name__} has, "
                "and this node has no snapshot from after that; start it once with the release that was activated"
            )

    async def _end_migration(self, old: Interface, contents: Contents | None) -> None:
        """Stores the result of a migration, or returns to the old contents if it has failed."""
        self.snapshot_is_due.set()
        new = self.interface
        if not new.is_datastore:
            return

        try:
            if contents is None or new.version != old.version:
                contents = await self._migrated_contents(old, contents)
            self._compare_schema(new, contents.schema)
            self._bind(new, self.state, contents)
        except MemoryError:
            raise
        except Exception as error:
            raise LocalFault(f"cannot store version {new.version} of {new.name}: {error!r}") from error

    async def _migrated_contents(self, old: Interface, previous: Contents | None) -> Contents:
        layout = self.interface.layout
        contents = Contents(encode_schema(schema_of(layout, has_defaults=False)), self._moment)
        await Slices().run(fill_contents(contents, self.state, layout, self.versions.row_defaults))

        were_alarms_carried = ALARMS in old.layout.parts and ALARMS in layout.parts
        if previous is not None and not were_alarms_carried:
            added, contents.alarms = contents.alarms, previous.alarms
            for name, (_, seconds) in added.fresh.items():
                contents.alarms._set(name, seconds)
            for name, seconds in added.times.items():
                contents.alarms._set_early(name, seconds)
        return contents

    # ---- snapshots ---------------------------------------------------------------------------------------------------

    def _offer(self, state: Replicated) -> Bootstrap:
        interface = self.interface
        check_fields(state, interface)
        contents = Contents(encode_schema(schema_of(interface.layout)), state.raft)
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
        if head is None or (interface := self._datastore_for(head)) is None:
            return super().restore(data)
        self._install_contents(interface, head, ContentsReader(self._moment).read(data))

    async def restore_chunks(self, chunks: Any) -> None:
        head, chunks = await peek_head(chunks)
        if head is None or (interface := self._datastore_for(head)) is None:
            return await super().restore_chunks(chunks)

        async with self.work.install():
            contents = await ContentsReader(self._moment).read_chunks(chunks)
            await self.node_host.code_checks.check_snapshot(interface.version)
            self._install_contents(interface, head, contents)

    def _datastore_for(self, head: dict[str, Any]) -> Interface | None:
        """Returns the version for a state with this head, or None if that is deterministic. Raises if there is none."""
        name, version = head["class"], head["version"]
        newest, oldest = self.declared[max(self.declared)], self.declared[min(self.declared)]
        if name != newest.name or type(version) is not int:
            raise WrongDirectory(
                f"the cluster's state belongs to the class {name}, but this node's store is {newest.name}; use another "
                f"log_dir. If you have renamed the class, write `class {newest.cls.__name__}(…, name={name!r})`"
            )
        if version > newest.version:
            raise FormatTooNew(
                f"the state has version {version} of {name}, but this application only supports up to version "
                f"{newest.version}; deploy the newer application on this node"
            )
        if version < oldest.version and oldest.is_datastore:
            raise WrongDirectory(
                f"the cluster's state has version {version} of {name}, but {oldest.cls.__name__} has version "
                f"{oldest.version} and no `before=`. If the stored types are unchanged, a datastore keeps its version. "
                f"Otherwise {_migration_advice(oldest, version)}"
            )

        interface = self.declared.get(version)
        if interface is None or not interface.is_datastore:
            return None
        if not head.get(DATASTORE_KEY):
            raise WrongDirectory(
                f"version {version} of {name} is not a datastore in this cluster, but {interface.cls.__name__} is one. "
                f"To convert it, {_migration_advice(interface, version)}"
            )
        return interface.in_format(head["format"])

    def _replace_state(self, reading: Any) -> None:
        """A deterministic state may replace contents, if an abandoned start is repeated."""
        self._binding = self._measured = None
        super()._replace_state(reading)

    def _install_contents(self, interface: Interface, head: dict[str, Any], contents: Contents) -> None:
        versions = Versions(interface.version, head)
        gaps = msgspec.convert(head.get("index_gaps", []), type=list[IndexGap])
        self._compare_schema(interface, contents.schema)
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


def _identity_of(interface: Interface) -> str:
    """The first half of a version's hash, which is all that counts once the version is active."""
    return hashlib.sha256(msgpack.encode([DATASTORE_KEY, interface.name, interface.version])).hexdigest()[:8]


def _hash_of(interface: Interface) -> str:
    """The second half covers what members must agree on to migrate alike."""
    types = [schema_of(interface.layout, has_defaults=False), ALARMS in interface.layout.parts]
    return _identity_of(interface) + hashlib.sha256(msgpack.encode(types)).hexdigest()[:8]


def _migration_advice(interface: Interface, active: int) -> str:
    kind = interface.cls.__name__
    version = f", version={active}" if active > 1 else ""
    return (
        f"keep the previous class and its records as `class {kind}V{active}(…, name={interface.name!r}{version})`, write "
        f"`class {kind}(…, version={active + 1}, before={kind}V{active})`, start every node, and run `raftify_cli "
        f"version set ADDR {active + 1}`"
    )


def new_machine(state: Replicated) -> Machine:
    """Raises `InvalidConfig` if the object is unusable."""
    return DatastoreMachine(state) if state.__raftify_rules__.is_datastore else Machine(state)
