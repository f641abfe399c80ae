"""The store for a state machine written as a class.

The log begins with an initial state, which the first leader proposes (`_node/initial_state.py`). The first one in the
log wins, whichever node wrote it, and later ones are ignored. All nodes therefore start from the same result of
`__init__`, whatever code each of them runs.

The engine decides at which entry another class version becomes active, and never asks an application to run a version
that it does not support (S22, versions). `upgrade` builds the new state at that entry. The state's head records its
actual version, which is still the old one if the upgrade failed.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Final

import msgspec

from .._apply.faults import has_memory
from .._apply.replies import text_of
from .._errors import ApplyError, InvalidConfig, Refused, WrongDirectory, apply_error
from .._ffi.logs import raft_log
from .._model.call_format import EncodedCall, is_call, read_call, split_headroom
from .._model.digests import StateDigest
from .._model.prepare import PrepareBatch, Verdict
from .._model.store import Applied, placed
from .._model.store_interface import Apply, Batch, Digests, Quota, Store
from .._model.store_kind import CLASS_PREFIX
from .._util.address_space import check_headroom
from .._util.collector import without_collections
from .._util.latch import Latch
from .context import RESERVED_ATTRIBUTE, RUNNING, Moment, share
from .digest.passes import DIGEST_VERSION, ClassDigests
from .formats import (
    EXTRA_TYPES_UPGRADE_FORMAT,
    HEADROOM_FORMAT,
    INTERNAL_CALL_FORMAT,
    INTERNAL_PREFIX,
    NEWEST_FORMAT,
    REFUSED_SUBCLASS_FORMAT,
    STRICT_UPGRADE_FORMAT,
)
from .methods import Method
from .part_paths import PartMethod, Recent, ResolvedPath
from .queries import answer_query, run_query
from .replicated import Interface, Replicated, check_fields, in_format, versions_of
from .requested_format import activation_formats, requested_format
from .signature import Signature
from .size.admission import LARGE_CALL_BYTES, judge
from .size.estimate import COMMAND_OVERHEAD_BYTES, StateSize
from .size.frees_space import frees_space
from .size.limits import Limits
from .snapshot.chunks import ROW
from .snapshot.read_back import ReadBack
from .snapshot.rows import Reading, captured, head_of, whole
from .table.table_dict import stored_attribute
from .timed import timed_parts
from .versions.class_checks import enums_of, problems_of_upgrade, warnings_of
from .versions.fingerprint import command_name
from .versions.history import Versions
from .versions.inactive_fields import Drafts, guard_fields, reset_added_fields
from .versions.upgrades import check_marks, has_upgrade
from .watch_index import Watched

#: How many seconds snapshot work may run before it yields to the event loop.
_YIELD_INTERVAL_S: Final = 0.004
#: The arguments of entries smaller than this are copied. Larger entries use a memoryview.
_MAX_COPY_BYTES: Final = 4096
#: The maximum number of versions that a node can announce.
_MAX_VERSIONS: Final = 64


class Machine(Store, Digests, Quota):
    """Holds the state object of the active version. The object is only replaced when another version is activated; a
    restore sets its fields in place.
    """

    activates_format = False
    reserved_prefix = INTERNAL_PREFIX
    queries_on_thread = True
    digest_version = DIGEST_VERSION
    in_memory = True
    judged_command_size = LARGE_CALL_BYTES
    watched: Watched

    def __init__(self, state: Replicated) -> None:
        #: The interfaces of all versions: as callers see them, and in the library format of the last command.
        self.declared = versions_of(type(state))
        self.interfaces = in_format(self.declared, 1)
        #: The interface of the active version, or of the newest version until there is a state.
        self.interface = self.interfaces[max(self.interfaces)]
        check_marks(self.interface)
        check_fields(state, self.interface)
        lost: dict[str, str] = {}
        try:
            #: The paths to the parts that set alarms, by version.
            self.timed = {version: timed_parts(one) for version, one in self.declared.items()}
            #: The first log entry, in case this node bootstraps the cluster.
            self.first = whole(self.interface, state, lost)
        except TypeError as error:
            raise InvalidConfig(f"store: {error}", field="store", value=state) from None
        #: The reasons why this node refuses to bootstrap a new cluster.
        self.problems = [f"after __init__, {text}" for text in lost.values()]
        #: Set when this node leads a new cluster and has refused to bootstrap it.
        self.rejected: Latch[InvalidConfig] = Latch()
        #: The warnings that have already been logged.
        self._warned: set[str] = set()
        #: The object passed to the node. It holds the state of the newest version.
        self._own = state
        self.state = state
        self.versions = Versions.first(self.interfaces)
        self._moment = Moment()
        self._moment._format = 1
        state.__dict__[RESERVED_ATTRIBUTE] = self._moment
        share(self._moment, state)
        self._attributes = len(state.__dict__)
        self.kind = f"{CLASS_PREFIX}{self.interface.name}"
        hashes = tuple((number, one.digest[:8].hex()) for number, one in self.interfaces.items())
        self.supported_versions = hashes[-_MAX_VERSIONS:]
        self.activates_versions = type(state).__raftify__.activate == "auto"
        self.format, self.requested_format = NEWEST_FORMAT, requested_format(type(state))
        self.activation_formats = activation_formats(type(state))
        self.digests = self.quota = self
        self.watched = Watched(self, self._moment)
        #: Returns the `repair_index` of the state's id (`state_id.py`). The node sets it.
        self.repair_index: Callable[[], int] = int
        self._digests = ClassDigests()
        self.size = StateSize(lambda: self.state, lambda: self._moment.index)
        self.limits = Limits(self)
        #: The command signatures, by the prefix of their encoded calls. Empty until there is a state.
        self._beginnings: dict[bytes, Signature] = {}
        #: The offset of the command's name in that prefix.
        self._name_at = len(self.interface.beginning("")) - 1
        #: Caches the signature and call prefix (None for a query) of each method called on this node, for the active
        #: version.
        self.called: dict[Method[Any, Any, Any], tuple[Signature, bytes | None]] = {}
        #: A similar cache for recently called methods of parts, whether called locally or through the log.
        self.part_methods = Recent()
        #: Whether this node has received the cluster's state.
        self.has_begun = False
        #: Set when there is a state.
        self.begun: Latch[None] = Latch()
        #: The first command that arrived before any state and is not a method call.
        self.foreign: Applied | None = None
        #: The reason why there is no state yet, if known.
        self.obstacle = ""
        #: Set when a snapshot must replace the entry at which an upgrade failed. Otherwise a node with fixed code would
        #: succeed there on replay, and diverge from the others. Also set when a snapshot is needed to record the names
        #: of the enums.
        self.snapshot_is_due = asyncio.Event()
        self._rested = 0.0
        #: Whether the state has fields that the active version lacks.
        self._has_inactive = False
        #: The last index that other code may have applied, and the function that checks those entries.
        self._replays_until = 0
        self._on_replay: Callable[[str | None, int], None] = lambda name, index: None

    @property
    def index(self) -> int:
        """The index of the last command."""
        return self._moment.index

    @property
    def alarmed(self) -> asyncio.Event:
        """Set when the state's alarms need to be checked."""
        return self._moment._alarmed

    def watch_replay(self, until: int, on_replay: Callable[[str | None, int], None]) -> None:
        """Calls `on_replay` with the name and index of each command up to `until`, and with None after a restore."""
        self._replays_until, self._on_replay = until, on_replay

    def _replaying(self, method: Signature | PartMethod, index: int) -> None:
        part = method.target.part if isinstance(method, PartMethod) else None
        signature = method.signature if isinstance(method, PartMethod) else method
        for name, one in (part or self.interface).layout.commands.items():
            if one.declared is signature.declared:
                self._on_replay(command_name(part.kind if part else self.interface.name, name), index)

    def query(self, data: bytes, ended: Callable[[], None] | None = None) -> bytes:
        return answer_query(self, data, ended)

    def state_size(self) -> int:
        return self.size.estimate()

    def room(self) -> int | None:
        return self.limits.room()

    def judge(self, batch: PrepareBatch, is_exempt: Callable[[bytes], bool]) -> list[Verdict]:
        return judge(self, batch, is_exempt)

    def frees_space(self, command: bytes) -> bool:
        return frees_space(self, command)

    async def digest(self, cursor: bytes) -> StateDigest:
        """Hashes a slice of the state, for comparison with the other nodes."""
        if not self.has_begun:
            return StateDigest([])
        return await self._digests.digest(self.interface, self.state, cursor)

    # ---- commands ----------------------------------------------------------------------------------------------------------------------

    def apply(self, entry: bytes, applied: Applied) -> bytes:
        """Applies a single command, as a batch of its own."""
        return self._enter_batch(Batch.of((entry, applied)))(entry)

    def begin_batch(self, batch: Batch) -> Apply | Awaitable[Apply]:
        return self._enter_batch_after_copy(batch) if self.size.is_copying else self._enter_batch(batch)

    async def _enter_batch_after_copy(self, batch: Batch) -> Apply:
        await self.size.finish_copy()
        return self._enter_batch(batch)

    def _enter_batch(self, batch: Batch) -> Callable[[bytes], bytes]:
        positions = batch.positions()
        if self.has_begun:
            return self._applier(positions, batch.format)

        def apply_before_state(entry: bytes) -> bytes:
            if self.has_begun:  # an earlier entry of this batch was the initial state
                return self._applier(positions, batch.format)(entry)
            index, term, time_us = next(positions)
            return self._begin(entry, placed(batch.version, False, batch.format)(index, term, time_us / 1e6))

        return apply_before_state

    def _applier(self, positions: Iterator[tuple[int, int, int]], format: int) -> Callable[[bytes], bytes]:
        """Returns the function that applies the commands at these positions. Every node runs it for every command, so
        whatever cannot change within a batch is looked up here.
        """
        self._raise_format(format)
        moment, state, size, replays_until = self._moment, self.state, self.size, self._replays_until
        name_at, signature_at = self._name_at, self._beginnings.get
        has_inactive = self._has_inactive
        is_shared = has_inactive or bool(self.interface.parts)

        def apply(entry: bytes) -> bytes:
            index, term, time_us = next(positions)
            length = len(entry)
            size.written += length + COMMAND_OVERHEAD_BYTES
            # A short name ends at this offset. Calls from Python always start with such a prefix; other clients may
            # encode the same call differently.
            end = name_at + entry[name_at] - 0x9F if length > name_at else 0
            signature: Signature | PartMethod | None = signature_at(entry[:end])
            arguments: bytes | memoryview | msgspec.Raw
            if signature is not None:
                arguments = entry[end:] if length < _MAX_COPY_BYTES else memoryview(entry)[end:]
            else:
                signature, arguments = self._decode_call(entry, format)
            attributes = state.__dict__  # a command may have replaced it
            if attributes[RESERVED_ATTRIBUTE] is not moment:
                raise self._taken()
            moment.index, moment._term, moment.now = index, term, time_us / 1e6
            moment._entry = entry
            if index <= replays_until:
                self._replaying(signature, index)
            if is_shared:
                RUNNING.moment = moment
                if has_inactive:
                    RUNNING.drafts = Drafts(moment.version)
            try:
                answer = signature.run(state, arguments)
            except BaseException as error:
                self._command_raised(signature, error)
                raise
            finally:
                moment._entry = None
                if is_shared:
                    RUNNING.moment = None
                    if has_inactive:
                        RUNNING.drafts = None
            if moment._changed is not None:
                self.watched.ran(signature)
            if len(attributes) != self._attributes and (strays := self._tidy()):
                name, kind = strays[0], type(state).__name__
                raise AttributeError(
                    f"{signature.where} sets {name}, which is not declared; add `{name}: <type>` to {kind}"
                )
            return answer

        return apply

    def _command_raised(self, signature: Signature | PartMethod, error: BaseException) -> None:
        """Cleans up after an exception, which is either the command's outcome or a fault of this node."""
        self._tidy()
        if isinstance(error, Refused):
            if self.interface.format >= REFUSED_SUBCLASS_FORMAT:
                error._include_subclass()
            if self._moment._changed is not None:
                self.watched.ran(signature)
        if isinstance(error, MemoryError) and has_memory():
            raise ValueError(f"{signature.where} needs more memory than this node has") from None

    def _decode_call(self, entry: bytes, format: int) -> tuple[Signature | PartMethod, msgspec.Raw]:
        """Returns the command that an entry calls, and its encoded arguments."""
        if entry.startswith(ROW):
            # Do not parse it: nodes on other releases might interpret it differently.
            raise self._wrong(f"{self.interface.name} already has its initial state")
        is_internal = format >= INTERNAL_CALL_FORMAT and entry.startswith(INTERNAL_PREFIX)
        if format >= HEADROOM_FORMAT:
            _, entry = split_headroom(entry)  # it only matters to the leader
        try:
            call = read_call(entry.removeprefix(INTERNAL_PREFIX) if is_internal else entry)
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise self._wrong(f"a command must be encoded as [class, version, command, arguments]: {error}") from None
        if is_internal:
            return self._internal(call), call.arguments
        if path := bytes(call.path):
            part = path, call.name, call.cls, call.version
            return self.part_methods.get(part) or self._of_part(*part), call.arguments
        signature = self.interface.commands.get(call.name)
        if call.cls == self.interface.name:
            self.versions.check_call(self.interface, call.name, call.version)
        if signature is None or call.cls != self.interface.name:
            raise self._unknown(call)
        return self.versions.for_callers(call.name, signature, call.version), call.arguments

    def _raise_format(self, format: int) -> None:
        if format > self._moment._format and self.has_begun:
            self._enter(self.declared[self.interface.version].in_format(format), self.state)

    def _internal(self, call: EncodedCall) -> Signature | PartMethod:
        """Returns the command of a call that a node has made on its own behalf."""
        try:
            if not bytes(call.path):
                return self.interface.layout.commands[call.name]
            target = ResolvedPath(self.interface, call.path)
            return self.of_part(target, target.part.layout.commands[call.name], b"")
        except (KeyError, ValueError) as error:
            raise self._wrong(f"there is no internal command {call.name!r}: {error}") from None

    def _of_part(self, path: bytes, name: str, cls: str, version: int) -> PartMethod:
        """Looks up the command that a call to a part refers to."""
        try:
            target = ResolvedPath(self.interface, path)
        except ValueError as error:
            raise self._wrong(str(error)) from None
        self.versions.check_call(self.interface, f"{target.name}.{name}", version)
        if cls != target.part.kind:
            raise self._wrong(f"{target.part.where} is {target.part.text}, but the command is for {cls}")
        signature = self.interface.part_commands.get(f"{target.name}.{name}")
        if signature is None:
            raise self._wrong(f"{cls} has no command {name!r}")
        method = self.of_part(target, self.versions.for_callers(f"{target.name}.{name}", signature, version), b"")
        self.part_methods.keep((path, name, cls, version), method, len(path))
        return method

    def of_part(self, target: ResolvedPath, signature: Signature, path: bytes | None) -> PartMethod:
        """Returns a method of a part: a command whose encoded calls end with `path`, or a query if `path` is None."""
        return PartMethod(target, signature, self._moment, path)

    def _wrong(self, text: str) -> Refused:
        return Refused(text, code="raftify.wrong_call")

    def _unknown(self, call: EncodedCall) -> Refused:
        name = self.interface.name
        if call.cls != name:
            places = [part.where for part in self.interface.parts.values() if part.kind == call.cls]
            hint = f", which is the part {places[0]}; call it with at(…)" if places else ""
            return self._wrong(f"the state machine of this cluster is {name}, but the command is for {call.cls}{hint}")
        return self._wrong(
            f"{name} has no command {call.name!r}; available commands: "
            f"{', '.join(sorted(self.interface.commands)) or 'none'}"
        )

    def _taken(self) -> WrongDirectory:
        kind = type(self.state).__name__
        return WrongDirectory(
            f"this node's {kind} object was also passed to another node; create a separate {kind}() for each node"
        )

    def _tidy(self) -> list[str]:
        """Removes attributes that a snapshot would not contain, and returns their names. This happens immediately and
        identically on every node.
        """
        state, known = self.state.__dict__, self.interface.attributes
        # Queries on other threads may add attributes concurrently.
        strays = [name for name in list(state) if name not in known and name != RESERVED_ATTRIBUTE]
        for name in strays:
            state.pop(name, None)
        self._attributes = len(state)
        return strays

    def forget_strays(self) -> None:
        """Removes undeclared attributes that a query has set. Otherwise the next command would be blamed for them, on
        this node only.
        """
        if len(self.state.__dict__) != self._attributes:
            self._tidy()

    def ask(
        self,
        interface: Interface,
        signature: Signature | PartMethod,
        arguments: bytes,
        ended: Callable[[], None] | None,
    ) -> bytes | None:
        """Runs a query of that interface, or returns None if another version has become active. Exceptions from the
        query are raised in the form that a client would receive.
        """
        if self.interface is not interface:
            return None
        try:
            return run_query(self, signature, arguments, ended)
        except Refused as error:
            raise apply_error(error.to_text(), committed=False) from None
        except Exception as error:
            raise ApplyError(text_of(error), committed=False) from error

    # ---- versions ----------------------------------------------------------------------------------------------------------------------

    async def upgrade(self, version: int, index: int, format: int = 1) -> None:
        """Upgrades to the version that is active from this index on. On failure, every node raises the same exception
        and the state is unchanged.
        """
        self._moment.index = index
        self._raise_format(format)
        try:
            while self.has_begun and self.interface.version < version:
                await self._upgrade_to(self.interfaces[self.interface.version + 1])
        except Exception:
            self.snapshot_is_due.set()
            raise

    async def _upgrade_to(self, new: Interface) -> None:
        old, old_state, moment = self.interface, self.state, self._moment
        strict = new.format >= STRICT_UPGRADE_FORMAT
        if strict and (problems := problems_of_upgrade(old, new, self.versions.strict)):
            raise TypeError(f"version {old.version} of {new.name} stays active: {problems[0]}")
        for _ in reset_added_fields(old, old_state):
            await self._rest()
        moment._entry, RUNNING.moment = b"", moment
        RUNNING.drafts = Drafts(new.version) if guard_fields(new) else None
        try:
            state = self._upgraded(new)
        finally:
            moment._entry = RUNNING.moment = RUNNING.drafts = None
        if state is not old_state:
            await self._check_upgraded(new, state, strict)
        self.versions.switch(old, new, strict)
        self._enter(new, state)
        if moment.index <= self._replays_until:
            self._on_replay(command_name(new.name, "upgrade()" if state is not old_state else ""), moment.index)
        if enums_of(new) != enums_of(old):
            self.snapshot_is_due.set()

    def _upgraded(self, new: Interface) -> Any:
        """Builds the state of the new version. If this raises, the old version stays active."""
        old = self.state
        if new.cls is type(old):
            new.layout.create_parts(new.version, old)
            return old
        state = self._object(new)
        attributes = state.__dict__
        for name in attributes.keys() - {RESERVED_ATTRIBUTE}:
            del attributes[name]  # set by `__init__` on this node only
        inactive = new.layout.defaults(NEWEST_FORMAT)
        attributes.update(inactive)
        if has_upgrade(new.cls):
            state.upgrade(old)
        else:
            attributes.update({name: stored_attribute(old, name) for name in new.attributes - inactive.keys()})
            for name in new.attributes & new.parts.keys():
                attributes[name] = new.parts[name].renewed(attributes[name], self._moment)
        for name, default in new.layout.before_loading(1, self._moment).items():
            if name not in new.layout.tables:  # `upgrade` cannot know the library's fields
                attributes.setdefault(name, getattr(old, name, default))
        if wrong := sorted((attributes.keys() - {RESERVED_ATTRIBUTE}) ^ new.attributes):
            what = "does not set" if wrong[0] in new.attributes else "sets the undeclared field"
            raise AttributeError(f"{new.name}.upgrade {what} {wrong[0]}; version {self.interface.version} stays active")
        new.layout.convert_tables(attributes)
        return state

    async def _check_upgraded(self, new: Interface, state: Any, strict: bool) -> None:
        """Raises if the new state could not be saved in a snapshot. Activation cannot be undone, so the entire state is
        checked first.
        """
        self._rested = time.monotonic()
        # Release 0.2.0 rejects a new state with time zones, and its logs must replay.
        keeps_zones = new.format >= EXTRA_TYPES_UPGRADE_FORMAT
        read_back = ReadBack(new, "strict" if strict else "lenient", {}, keeps_zones=keeps_zones)
        try:
            async for _ in await captured(read_back, state, 0, 0.0, self.versions, self._rest):
                pass
        except TypeError as error:
            raise TypeError(f"version {self.interface.version} of {new.name} stays active: {error}") from None

    def _object(self, interface: Interface) -> Any:
        """Returns an object for the state of that version."""
        for state in (self.state, self._own):
            if type(state) is interface.cls:
                return state
        kind: Any = interface.cls
        state = kind.__new__(kind)
        state.__dict__[RESERVED_ATTRIBUTE] = self._moment
        return state

    def _enter(self, interface: Interface, state: Any) -> None:
        """Switches to this version, its library format and this state."""
        self.interface, self.state = interface, state
        self.interfaces, self._moment._format = in_format(self.declared, interface.format), interface.format
        self._moment._strict, self._moment.version = self.versions.strict, interface.version
        self._has_inactive = guard_fields(interface)
        for warning in warnings_of(interface):
            self._warn_once(warning, warning)
        self.alarmed.set()  # the state may have alarms that no command has set on this node
        self._attributes = len(state.__dict__)
        self._name_at = len(interface.beginning("")) - 1
        since, in_force = self.versions.since, interface.version
        # Calls from older versions are accepted if the command has not changed since.
        self._beginnings = {
            beginning: self.versions.for_callers(name, one, version)
            for name, one in interface.commands.items()
            for version in range(since.get(name, 1), in_force + 1)
            if len(beginning := interface.beginning(name, version)) == len(interface.beginning(name))
        }
        self.called.clear()
        self.part_methods.clear()
        self.watched.forget()
        self.limits.forget_sizes()
        self._digests.abandon_pass()
        self.size.written += COMMAND_OVERHEAD_BYTES

    # ---- the first state ---------------------------------------------------------------------------------------------------------------

    def _begin(self, entry: bytes, applied: Applied) -> bytes:
        """Applies the initial state, or rejects an entry that precedes it."""
        if not entry.startswith(ROW):
            if self.foreign is None and not is_call(entry):
                self.foreign = applied
            raise Refused(f"{self.interface.name} has no state yet; retry the command", code="raftify.no_state")
        try:
            # A state from a later release stops this node. Bytes that are not a state at all stop no node.
            version = head_of(entry)["version"]
            if version != applied.version:
                raise self._wrong(f"the initial state has version {version}, but version {applied.version} is active")
            self.restore(entry)
            self._moment.index, self._moment.now = applied.index, applied.time
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise self._wrong(f"cannot decode the initial state: {error}") from None
        self._raise_format(applied.format)
        return b""

    # ---- snapshots ---------------------------------------------------------------------------------------------------------------------

    async def snapshot(self) -> AsyncIterator[bytes] | bytes:
        if self.foreign is not None and not self.has_begun:
            raise WrongDirectory(
                f"cannot take a snapshot: the command at index {self.foreign.index} belongs to another application, "
                "and its data would be lost"
            )
        if not self.has_begun:
            return b""
        self._rested = time.monotonic()
        moment = self._moment
        changes: dict[str, str] = {}
        read_back = ReadBack(self.interface, "strict" if self.versions.strict else "lenient", changes)
        pieces = await captured(read_back, self.state, moment.index, moment.now, self.versions, self._rest)
        return pieces if self.versions.strict else self._with_warnings(pieces, changes)

    async def _with_warnings(self, pieces: AsyncIterator[bytes], changes: dict[str, str]) -> AsyncIterator[bytes]:
        async for piece in pieces:
            yield piece
        for field, change in changes.items():
            self._warn_once(
                field, f"{change}. A restart changes this value, so nodes can diverge; correct it with a command"
            )

    def _warn_once(self, key: str, text: str) -> None:
        if key not in self._warned:
            self._warned.add(key)
            raft_log.warning("%s", text, extra={"node_id": None, "term": None})

    async def _rest(self) -> None:
        if time.monotonic() - self._rested > _YIELD_INTERVAL_S:
            await asyncio.sleep(0)
            self._rested = time.monotonic()

    def restore(self, data: bytes) -> None:
        """Restores a state in a single step."""
        reading = Reading(self.declared, self._moment)
        for _ in reading.take(data):
            pass
        self._take(reading)
        self.size.reset(len(data))

    async def restore_chunks(self, chunks: Any) -> None:
        reading = Reading(self.declared, self._moment)
        self._rested = time.monotonic()
        size = 0
        async for chunk in chunks:
            size += len(chunk)
            for _ in without_collections(reading.take(chunk)):
                check_headroom()
                await self._rest()
        if not reading.is_empty:
            self._take(reading)
            self.size.reset(size)

    def _take(self, reading: Reading) -> None:
        head, interface = reading.head, reading.interface
        versions = Versions(interface.version, head or {})
        state = self._object(interface)
        reading.into(state)  # raises if the state is incomplete
        assert head is not None
        self.versions = versions
        self._moment.index, self._moment.now = head["index"], head["time"] / 1e6
        self.has_begun = True
        self._enter(interface, state)
        self.first = b""
        self._on_replay(None, 0)
        if versions.enums is None and enums_of(interface):
            self.snapshot_is_due.set()
        for problem in self.problems:
            self._warn_once(problem, f"{problem}. A new cluster would be rejected for this")
        self.begun.set(None)


def machine_of(store: object) -> Machine | None:
    return Machine(store) if isinstance(store, Replicated) else None
