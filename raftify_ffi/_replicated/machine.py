"""The store of a node whose state machine is a class. It stands on the bytes interface, like any other
store.

The log begins with a state, which the first leader writes (`_node/initial_state.py`). The first one counts,
whoever wrote it, and later ones are passed over. So the state that `__init__` made is the same on
all nodes, whatever program each of them runs.

The library says from which entry on another version of the class is in force, and asks no program
that does not know it (S22, versions). The state is made anew there (`upgrade`). Its head names the
version that it has, which is the older one if that failed.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, Final

import msgspec

from .._apply.faults import has_memory
from .._apply.replies import text_of
from .._errors import ApplyError, InvalidConfig, Refused, WrongDirectory, apply_error
from .._ffi.logs import raft_log
from .._model.call_format import EncodedCall, read_call
from .._model.store import Applied, StoreMethods
from .._util.latch import Latch
from .class_checks import enums_of, problems_of, problems_of_upgrade
from .context import OURS, RUNNING, Moment, share
from .formats import INTERNAL_PREFIX, NEWEST_FORMAT
from .methods import Method
from .part_paths import PartMethod, Place, Recent
from .queries import answer_query, run_query
from .read_back import ReadBack
from .replicated import Interface, Replicated, check_fields, in_format, versions_of
from .signature import Signature
from .snapshot import Reading, captured, head_of, whole
from .snapshot_chunks import ROW
from .timed import timed_parts
from .upgrades import has_upgrade
from .versions import Versions
from .watch_index import Watched

#: The number of seconds that this side of the program may take before others have a turn.
_TURN: Final = 0.004
#: The size of an entry up to which its arguments are copied instead of pointed into.
_SMALL: Final = 4096


class Machine:
    """Keeps the object that is the state of the version in force. It stays the same object until
    another version comes into force: a restore sets its fields."""

    def __init__(self, state: Replicated) -> None:
        #: The interfaces of all versions, for callers and in the library format of the last command.
        self._declared = versions_of(type(state))
        self.interfaces = in_format(self._declared, 1)
        #: The interface of the version in force. The newest one before there is a state.
        self.interface = self.interfaces[max(self.interfaces)]
        check_fields(state, self.interface)
        lost: dict[str, str] = {}
        try:
            #: The log's first entry, if this node founds the cluster.
            self.first = whole(self.interface, state, lost)
            #: The names that lead to the parts that set alarms, by version.
            self.timed = {version: timed_parts(one) for version, one in self.interfaces.items()}
        except TypeError as error:
            raise InvalidConfig(f"store: {error}", field="store", value=state) from None
        #: The reasons why this node refuses to bootstrap a new cluster.
        self.problems = [*problems_of(self.interface), *(f"after __init__, {text}" for text in lost.values())]
        #: Set when this node leads a new cluster and has refused to bootstrap it.
        self.rejected: Latch[InvalidConfig] = Latch()
        #: The warnings that were logged.
        self._warned: set[str] = set()
        #: The object that the node was given. It is the state of the newest version.
        self._own = state
        self.state = state
        self.versions = Versions.first(self.interfaces)
        self._moment = Moment()
        self._moment._format = 1
        state.__dict__[OURS] = self._moment
        share(self._moment, state)
        self._attributes = len(state.__dict__)
        self._watched = Watched(self, self._moment)
        #: The signatures of the commands, by the first bytes of their calls. Empty before there is a
        #: state.
        self._beginnings: dict[bytes, Signature] = {}
        #: The place in these bytes at which the command's name begins.
        self._name_at = len(self.interface.beginning("")) - 1
        #: The signature of each method that was called on this node, and the first bytes of its
        #: calls (None for a query), in the version in force.
        self.called: dict[Method[Any, Any, Any], tuple[Signature, bytes | None]] = {}
        #: The same for methods of parts that were called lately, here or through the log.
        self.part_methods = Recent()
        #: Whether there is a state that is the cluster's.
        self.has_begun = False
        #: Set when there is a state.
        self.begun: Latch[None] = Latch()
        #: The first command before any state that is not a call of a class.
        self.foreign: Applied | None = None
        #: The reason why there is no state yet, where that is known.
        self.obstacle = ""
        #: Set when a snapshot has to replace the entry at which an upgrade has failed. A mended program
        #: would not fail there in a replay, and have another state than the others. Also set when only a
        #: snapshot would record the names of the enums.
        self.snapshot_is_due = asyncio.Event()
        self._rested = 0.0

    @property
    def index(self) -> int:
        """The index of the last command."""
        return self._moment.index

    @property
    def alarmed(self) -> asyncio.Event:
        """Set when the alarms of the state have to be looked at."""
        return self._moment._alarmed

    def methods(self) -> StoreMethods:
        return StoreMethods(
            apply=self.apply,
            wants_applied=True,
            snapshot=self.snapshot,
            restore=self.restore,
            restore_chunks=self.restore_chunks,
            applied_index=None,
            versions=tuple((number, one.digest[:8].hex()) for number, one in self.interfaces.items()),
            activates=type(self._own).__raftify__.activate == "auto",
            upgrade=self.upgrade,
            query=partial(answer_query, self),
            query_on_thread=True,
            watched=self._watched,
            format=NEWEST_FORMAT,
            activates_format=False,
            reserved_prefix=INTERNAL_PREFIX,
        )

    # ---- commands ----------------------------------------------------------------------------------------------------------------------

    def apply(self, entry: bytes, applied: Applied) -> bytes:
        if applied.format > self._moment._format:
            self._raise_format(applied.format)
        name_at = self._name_at
        if len(entry) > name_at:
            # A short name ends there. The calls of Python programs all begin like this; others may
            # write the same in another way.
            size = name_at + entry[name_at] - 0x9F
            signature = self._beginnings.get(entry[:size])
            if signature is not None:
                arguments = entry[size:] if len(entry) < _SMALL else memoryview(entry)[size:]
                return self._run(signature, arguments, entry, applied)
        if not self.has_begun or entry.startswith(ROW):
            return self._begin(entry, applied)
        is_internal = applied.format > 1 and entry.startswith(INTERNAL_PREFIX)
        try:
            call = read_call(entry.removeprefix(INTERNAL_PREFIX) if is_internal else entry)
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise self._wrong(f"a command is [class, version, command, arguments]: {error}") from None
        if is_internal:
            return self._run(self._internal(call), call.arguments, entry, applied)
        if path := bytes(call.path):
            part = path, call.name, call.cls, call.version
            return self._run(self.part_methods.get(part) or self._of_part(*part), call.arguments, entry, applied)
        signature = self.interface.commands.get(call.name)
        if call.cls == self.interface.name:
            self.versions.check_call(self.interface, call.name, call.version)
        if signature is None or call.cls != self.interface.name:
            raise self._unknown(call)
        return self._run(signature, call.arguments, entry, applied)

    def _raise_format(self, format: int) -> None:
        if format > self._moment._format and self.has_begun:
            self._enter(self._declared[self.interface.version].in_format(format), self.state)

    def _internal(self, call: EncodedCall) -> Signature | PartMethod:
        """Returns the command of a call that a node has made on its own behalf."""
        try:
            if not bytes(call.path):
                return self.interface.layout.commands[call.name]
            place = Place(self.interface, call.path)
            return self.of_part(place, place.part.layout.commands[call.name], b"")
        except (KeyError, ValueError) as error:
            raise self._wrong(f"there is no internal command {call.name!r}: {error}") from None

    def _of_part(self, path: bytes, name: str, cls: str, version: int) -> PartMethod:
        """Returns the command of a part that a call names."""
        try:
            place = Place(self.interface, path)
        except ValueError as error:
            raise self._wrong(str(error)) from None
        self.versions.check_call(self.interface, f"{place.name}.{name}", version)
        if cls != place.part.kind:
            raise self._wrong(f"{place.part.where} is {place.part.text}, and the command is for {cls}")
        signature = self.interface.part_commands.get(f"{place.name}.{name}")
        if signature is None:
            raise self._wrong(f"{cls} has no command {name!r}")
        method = self.of_part(place, signature, b"")
        self.part_methods.keep((path, name, cls, version), method, len(path))
        return method

    def of_part(self, place: Place, signature: Signature, path: bytes | None) -> PartMethod:
        """Returns a command of a part, whose calls end with `path`, or a query if that is None."""
        return PartMethod(place, signature, self._moment, path)

    def _run(
        self,
        signature: Signature | PartMethod,
        arguments: bytes | memoryview | msgspec.Raw,
        entry: bytes,
        applied: Applied,
    ) -> bytes:
        state, moment = self.state, self._moment
        attributes = state.__dict__
        if attributes[OURS] is not moment:
            raise self._taken()
        moment.index, moment._term, moment.now = applied
        moment._entry = entry
        if self.interface.parts:
            RUNNING.moment = moment
        try:
            answer = signature.run(state, arguments)
        except BaseException as error:
            # The exception is the outcome of the command, or tells of a fault of this node.
            self._tidy()
            if isinstance(error, Refused):
                if moment._format >= 2:
                    error._include_subclass()
                if moment._changed is not None:
                    self._watched.ran(signature)
            if isinstance(error, MemoryError) and has_memory():
                raise ValueError(f"{signature.where} wants more memory than this node has") from None
            raise
        finally:
            moment._entry = RUNNING.moment = None
        if moment._changed is not None:
            self._watched.ran(signature)
        if len(attributes) != self._attributes and (strays := self._tidy()):
            kind = type(state).__name__
            raise AttributeError(
                f"{signature.where} sets {strays[0]}, which is not declared; write `{strays[0]}: its type` in {kind}"
            )
        return answer

    def _wrong(self, text: str) -> Refused:
        return Refused(text, code="raftify.wrong_call")

    def _unknown(self, call: EncodedCall) -> Refused:
        name = self.interface.name
        if call.cls != name:
            places = [part.where for part in self.interface.parts.values() if part.kind == call.cls]
            hint = f", which is {places[0]} here: call it with at(…)" if places else ""
            return self._wrong(f"the state machine of this cluster is {name}, and the command is for {call.cls}{hint}")
        return self._wrong(
            f"{name} has no command {call.name!r}; it has {', '.join(sorted(self.interface.commands)) or 'none'}"
        )

    def _taken(self) -> WrongDirectory:
        kind = type(self.state).__name__
        return WrongDirectory(
            f"the {kind} of this node was given to another one, too; each node needs an object of its own: {kind}()"
        )

    def _tidy(self) -> list[str]:
        """Removes attributes that no snapshot would have, at once and on every node alike. Returns
        their names."""
        state, known = self.state.__dict__, self.interface.attributes
        # Queries on other threads may add some meanwhile.
        strays = [name for name in list(state) if name not in known and name != OURS]
        for name in strays:
            state.pop(name, None)
        self._attributes = len(state)
        return strays

    def forget_strays(self) -> None:
        """Removes what a query has kept in an undeclared attribute. Otherwise the next command would be blamed for it on
        this node alone."""
        if len(self.state.__dict__) != self._attributes:
            self._tidy()

    def ask(
        self,
        interface: Interface,
        signature: Signature | PartMethod,
        arguments: bytes,
        ended: Callable[[], None] | None,
    ) -> bytes | None:
        """Runs a query of that interface, or returns None if another version is in force by now. The
        exceptions of the query are raised as a client would get them."""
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
        """Goes over to a version that is in force from this index on. If that fails, the exception is
        the same on every node, and the state stays as it was."""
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
        strict = new.format >= 2
        if strict and (problems := problems_of_upgrade(old, new)):
            raise TypeError(f"version {old.version} of {new.name} stays active: {problems[0]}")
        moment._entry, RUNNING.moment = b"", moment
        try:
            state = self._upgraded(new)
        finally:
            moment._entry = RUNNING.moment = None
        if state is not old_state:
            await self._check_upgraded(new, state, strict)
        self.versions.switch(old, new, strict)
        self._enter(new, state)
        if enums_of(new) != enums_of(old):
            self.snapshot_is_due.set()

    def _upgraded(self, new: Interface) -> Any:
        """Returns the state of the new version. The old one stays in force if this raises."""
        old = self.state
        if new.cls is type(old):
            return old
        state = self._object(new)
        attributes = state.__dict__
        for name in attributes.keys() - {OURS}:
            del attributes[name]  # it was made by `__init__` on this node alone
        if has_upgrade(new.cls):
            state.upgrade(old)
        else:
            attributes.update({name: getattr(old, name) for name in new.attributes})
            for name in new.attributes & new.parts.keys():
                attributes[name] = new.parts[name].renewed(attributes[name], self._moment)
        for name, default in new.layout.defaults(1).items():
            attributes.setdefault(name, getattr(old, name, default))  # `upgrade` cannot know the library's fields
        if wrong := sorted((attributes.keys() - {OURS}) ^ new.attributes):
            what = "sets no" if wrong[0] in new.attributes else "sets an undeclared"
            raise AttributeError(
                f"{new.name}.upgrade {what} {wrong[0]}; the cluster goes on with version {self.interface.version}"
            )
        return state

    async def _check_upgraded(self, new: Interface, state: Any, strict: bool) -> None:
        """Raises if no snapshot could hold the new state. There is no way back once it is in force, so
        the whole of it is looked at before."""
        self._rested = time.monotonic()
        read_back = ReadBack(new, "strict" if strict else "lenient", {})
        try:
            async for _ in await captured(read_back, state, 0, 0.0, self.versions, self._rest):
                pass
        except TypeError as error:
            raise TypeError(f"version {self.interface.version} of {new.name} stays in force: {error}") from None

    def _object(self, interface: Interface) -> Any:
        """Returns an object for the state of that version."""
        for state in (self.state, self._own):
            if type(state) is interface.cls:
                return state
        kind: Any = interface.cls
        state = kind.__new__(kind)
        state.__dict__[OURS] = self._moment
        return state

    def _enter(self, interface: Interface, state: Any) -> None:
        """Goes on with this version, its library format and this state."""
        self.interface, self.state = interface, state
        self.interfaces, self._moment._format = in_format(self._declared, interface.format), interface.format
        self._moment._strict = self.versions.strict
        self.alarmed.set()  # it may have alarms that no command has set here
        self._attributes = len(state.__dict__)
        self._name_at = len(interface.beginning("")) - 1
        since, in_force = self.versions.since, interface.version
        # Calls of older versions count where they mean the same.
        self._beginnings = {
            beginning: one
            for name, one in interface.commands.items()
            for version in range(since.get(name, 1), in_force + 1)
            if len(beginning := interface.beginning(name, version)) == len(interface.beginning(name))
        }
        self.called.clear()
        self.part_methods.clear()
        self._watched.forget()

    # ---- the first state ---------------------------------------------------------------------------------------------------------------

    def _begin(self, entry: bytes, applied: Applied) -> bytes:
        """Applies entries that are no calls, and those that come before the first state."""
        if not entry.startswith(ROW):
            if self.foreign is None and not _is_call(entry):
                self.foreign = applied
            raise Refused(f"{self.interface.name} has no state yet; send it again", code="raftify.no_state")
        if self.has_begun:
            # It is not looked at, because nodes of other releases would see something else in it.
            raise self._wrong(f"{self.interface.name} has its first state already")
        try:
            # A state of a later release stops this node. Bytes that are no state at all stop none.
            version = head_of(entry)["version"]
            if version != applied.version:
                raise self._wrong(f"a state of version {version}, while version {applied.version} is in force")
            self.restore(entry)
            self._moment.index, self._moment.now = applied.index, applied.time
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise self._wrong(f"a state that cannot be read: {error}") from None
        return b""

    # ---- snapshots ---------------------------------------------------------------------------------------------------------------------

    async def snapshot(self) -> AsyncIterator[bytes] | bytes:
        if self.foreign is not None and not self.has_begun:
            raise WrongDirectory(
                f"the command at index {self.foreign.index} is of another program, and nothing of it would be in the snapshot"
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
        if time.monotonic() - self._rested > _TURN:
            await asyncio.sleep(0)
            self._rested = time.monotonic()

    def restore(self, data: bytes) -> None:
        """Restores a state in one go."""
        reading = Reading(self._declared, self._moment)
        for _ in reading.take(data):
            pass
        self._take(reading)

    async def restore_chunks(self, chunks: Any) -> None:
        reading = Reading(self._declared, self._moment)
        self._rested = time.monotonic()
        async for chunk in chunks:
            for _ in reading.take(chunk):
                await self._rest()
        if not reading.is_empty:
            self._take(reading)

    def _take(self, reading: Reading) -> None:
        head, interface = reading.head, reading.interface
        versions = Versions(interface.version, head or {})
        state = self._object(interface)
        reading.into(state)  # raises if the state is not whole
        assert head is not None
        self.versions = versions
        self._moment.index, self._moment.now = head["index"], head["time"] / 1e6
        self.has_begun = True
        self._enter(interface, state)
        self.first = b""
        if versions.enums is None and enums_of(interface):
            self.snapshot_is_due.set()
        for problem in (*problems_of(interface), *self.problems):
            self._warn_once(problem, f"{problem}. A new cluster or class version would be rejected for this")
        self.begun.set(None)


def _is_call(entry: bytes) -> bool:
    try:
        read_call(entry)
    except (ValueError, RecursionError, msgspec.MsgspecError):
        return False
    return True


def machine_of(store: object) -> Machine | None:
    return Machine(store) if isinstance(store, Replicated) else None
