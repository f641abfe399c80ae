"""The store for a state machine written as a class.

`Machine` holds the state and runs commands on it. `dispatch.py` finds the command of an entry, `queries.py` answers
queries, `activation.py` switches to a new version, and `snapshot/rows.py` writes and reads snapshots. `bootstrap.py`
explains where the first state comes from.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Final

import msgspec

from ..._apply.faults import has_memory
from ..._capacity.admission import WorkShare
from ..._capacity.limits import Limits
from ..._capacity.plan import AMPLE_PLAN, NodePlan, ShareOwner, with_headroom
from ..._errors import InvalidConfig, Refused, WrongDirectory
from ..._ffi.logs import raft_log
from ..._model.call_format import is_call
from ..._model.digests import StateDigest
from ..._model.prepare import PrepareBatch, Verdict
from ..._model.status import ShareStatus
from ..._model.store import Applied, placed
from ..._model.store_interface import Apply, Batch, Digests, Quota, Store
from ..._model.store_kind import CLASS_PREFIX
from ..._model.store_requests import ENTRY_POSITION
from ..._util.blame import blame
from ..context import RESERVED_ATTRIBUTE, RUNNING, Moment, share
from ..definition.alarm_handlers import interfaces_for_state
from ..definition.interface import Interface, in_format
from ..definition.part_paths import PartMethod, Recent, ResolvedPath
from ..definition.replicated import Replicated, versions_of
from ..definition.signature import Signature, wrong_call
from ..definition.transactions import transactions_of
from ..definition.upgrades import check_marks
from ..digest.passes import DIGEST_VERSION, ClassDigests
from ..formats import ADMIN_PREFIX, INTERNAL_PREFIX, NEWEST_FORMAT, REFUSED_SUBCLASS_FORMAT
from ..index_gaps import MIN_GAP, IndexGap, merged
from ..size.estimate import COMMAND_OVERHEAD_BYTES, StateSize
from ..snapshot.chunks import ROW
from ..snapshot.rows import Reading, head_of, snapshot_of
from ..timed import timed_parts
from ..versions.class_checks import enums_of, warnings_of
from ..versions.history import Versions
from .activation import Activation
from .bootstrap import Bootstrap
from .checkpoints import checked_afterwards, with_checkpoints
from .class_facts import ClassFacts, facts_of
from .dispatch import Dispatcher
from .host import MachineHost
from .inactive_fields import Drafts, guard_fields
from .mistake_checks import CallChecks, RowChecks
from .out_of_memory import explain_held_rows, raise_out_of_memory
from .queries import answer_query
from .row_defaults import row_defaults, use_row_defaults
from .verdicts import frees_space, judge
from .watch_index import Watched

#: The arguments of entries smaller than this are copied. Larger entries use a memoryview.
_MAX_COPY_BYTES: Final = 4096


class Machine(Store, Digests, Quota, ShareOwner):
    """Holds the state object of the active version. The object is only replaced when another version is activated; a
    restore sets its fields in place.
    """

    facts: ClassFacts
    reserved_prefix = INTERNAL_PREFIX
    admin_prefix = ADMIN_PREFIX
    queries_on_thread = True
    digest_version = DIGEST_VERSION
    in_memory = True
    work: WorkShare
    watched: Watched
    #: Exists once there is a state.
    _dispatcher: Dispatcher
    _call_check: CallChecks
    _row_check: RowChecks

    def __init__(self, state: Replicated, *, is_blank: bool = False) -> None:
        """A blank object has not run `__init__`, so it cannot be the initial state of a cluster."""
        #: The interfaces of all versions: as callers see them, and in the library format of the last command.
        self.declared = versions_of(type(state))
        self.interfaces = in_format(self.declared, 1)
        #: The interface of the active version, or of the newest version until there is a state.
        self.interface = self.interfaces[max(self.interfaces)]
        check_marks(self.interface)
        try:
            self.bootstrap = Bootstrap() if is_blank else self._offer(state)
            timed = {version: timed_parts(one) for version, one in self.declared.items()}
        except TypeError as error:
            raise InvalidConfig(f"store: {error}", field="store", value=state) from None

        self.kind = f"{CLASS_PREFIX}{self.interface.name}"
        self.format = NEWEST_FORMAT
        self.facts = facts_of(type(state), self.declared, timed)
        self.node_host = MachineHost()
        #: The warnings that have already been logged.
        self._warned: set[str] = set()

        #: The object passed to the node. It holds the state of the newest version.
        self.application_object = self._own = state
        self.state = state
        #: Whether this node has received the cluster's state.
        self.has_begun = False
        self.versions = Versions.first(self.interfaces)
        self._moment = Moment()
        self._moment._format = 1
        state.__dict__[RESERVED_ATTRIBUTE] = self._moment
        share(self._moment, state)
        self._attributes = len(state.__dict__)
        #: Whether the state has fields that the active version lacks.
        self._has_inactive = False
        #: Set when a snapshot must replace the entry at which an upgrade failed. Otherwise a node with fixed code would
        #: succeed there on replay, and diverge from the others. Also set when a snapshot is needed to record the names
        #: of the enums, or the defaults of tables' rows.
        self.snapshot_is_due = asyncio.Event()

        self.activation = Activation(self, self._moment)
        self.digests = self.quota = self
        self.watched = Watched(lambda: self.interface, self._moment)
        self._digests = self.new_digests()
        self.size = StateSize(self._measured_state, lambda: self._moment.index)
        self.limits = Limits(self.size.accounts, self.size, lambda *change: self.node_host.note_prefix_quota(*change))
        self.use_plan(AMPLE_PLAN)

        #: Caches the queries that this process has recently called, for the active version.
        self.query_routes = Recent()
        #: Caches the recently called methods of parts, whether they were called on this node or through the log.
        self.part_methods = Recent()

    def _offer(self, state: Replicated) -> Bootstrap:
        return Bootstrap.of(state, self.interface)

    def _measured_state(self) -> Replicated:
        return self.state

    def new_digests(self) -> ClassDigests:
        """Returns an object that hashes this machine's state, one pass at a time."""
        return ClassDigests()

    @property
    def index(self) -> int:
        """The index of the last command."""
        return self._moment.index

    @property
    def time_us(self) -> int:
        """The time of the last command."""
        return round(self._moment.now * 1e6)

    @property
    def undoes_failed_commands(self) -> bool:
        return self.interface.is_atomic

    def attach(self, host: MachineHost) -> None:
        """Called before the first entry or snapshot."""
        self.node_host = host
        if self.has_begun:
            # An abandoned start has left a state. The log is replayed from its beginning, so it must replace that.
            self.has_begun = False
            self.bootstrap = Bootstrap()
            self._moment._random = None  # the command that used it runs again

    def detach(self) -> None:
        """Called when the node has stopped. The state stays readable."""
        self.node_host = MachineHost()
        self._call_check, self._row_check = CallChecks(), RowChecks()  # the host's checks report to the node

    def blank_copy(self) -> Machine:
        """Returns a machine of the same class that has no state, and repeats no warnings."""
        kind: Any = type(self._own)
        copy = type(self)(kind.__new__(kind), is_blank=True)
        copy._warned = self._warned
        return copy

    @property
    def alarmed(self) -> asyncio.Event:
        """Set when the state's alarms need to be checked."""
        return self._moment._alarmed

    def check_time_report(self, result: bytes) -> None:
        """Raises `ApplyError` if the result of a time report says that a handler has failed. Here the report raises."""

    def of_part(self, target: ResolvedPath, signature: Signature, path: bytes | None) -> PartMethod:
        """Returns a method of a part: a command whose encoded calls end with `path`, or a query if `path` is None."""
        return PartMethod(target, signature, self._moment, path)

    def query(self, data: bytes, ended: Callable[[], None] | None = None) -> bytes:
        return answer_query(self, data, ended)

    def use_plan(self, plan: NodePlan) -> None:
        self.work = WorkShare(plan.memory)
        self.judged_command_size = plan.memory.small_command

    def shares(self) -> list[ShareStatus]:
        work, quota = self.work, self.size.limit
        return [
            ShareStatus("memory", "state", with_headroom(quota or work.plan.state_quota), self.state_size()),
            ShareStatus("memory", "work", work.plan.work, work.used),
            ShareStatus("memory", "histories", work.plan.histories, self.size.accounts.history_bytes()),
        ]

    def release_state(self) -> None:
        # A reference cycle keeps the machine and its parts alive, so each must drop what it holds of the state.
        self._digests.abandon_pass()
        self.limits.release_state()
        self.size.release_state()
        self.bootstrap = Bootstrap()  # a rejection names the state
        del self.state, self._own, self.application_object

    def state_size(self) -> int:
        return self.size.estimate()

    def report_contents(self) -> None:
        """Passes the host what the status shows about the state. Called soon after that has changed."""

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
        digest = await self._digests.digest(self.interface, self.state, cursor)
        self.node_host.replay_checks.record_digest(cursor, digest)
        return digest

    # ---- commands ----------------------------------------------------------------------------------------------------

    def apply(self, entry: bytes, applied: Applied) -> bytes:
        """Applies a single command, as a batch of its own."""
        return self._enter_batch(Batch.of((entry, applied)))(entry)

    def begin_batch(self, batch: Batch) -> Apply | Awaitable[Apply]:
        if self.size.is_copying or self.node_host.code_checks.needs_cluster:
            return self._enter_batch_later(batch)
        return self._enter_checked_batch(batch)

    async def _enter_batch_later(self, batch: Batch) -> Apply:
        last_index = max(index for index, _, _ in batch.positions())
        await self.node_host.code_checks.check_cluster(batch.version, last_index)
        if self.size.is_copying:
            await self.size.finish_copy()
        return self._enter_checked_batch(batch)

    def _enter_checked_batch(self, batch: Batch) -> Apply:
        apply = self._enter_batch(batch)
        checks = self.node_host.replay_checks
        return with_checkpoints(apply, batch, checks) if checks.is_comparing else apply

    def _enter_batch(self, batch: Batch) -> Callable[[bytes], bytes]:
        positions = ENTRY_POSITION.iter_unpack(batch.table)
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
        if format > self.interface.format:
            self._raise_format(format)
        moment, state, size = self._moment, self.state, self.size
        replays_until = self.node_host.code_checks.replays_until
        dispatcher = self._dispatcher
        name_at, signature_at = dispatcher.name_offset, dispatcher.by_prefix.get
        has_inactive = self._has_inactive
        is_shared = has_inactive or bool(self.interface.parts)
        transactions = transactions_of(self.interface.layout) if self.interface.is_atomic else None
        call_check, row_check = self._call_check, self._row_check
        observes_calls = call_check.has_commands
        watches_rows = row_check.has_tables and not has_inactive  # a row does not store its inactive fields

        def apply(entry: bytes) -> bytes:
            index, term, time_us = next(positions)
            length = len(entry)
            size.written += length + COMMAND_OVERHEAD_BYTES
            # The byte at `name_at` is 0xA0 plus the length of the command's name, so the name ends at `end`. Calls from
            # Python always start with such a prefix; other clients may encode the same call differently.
            end = name_at + entry[name_at] - 0x9F if length > name_at else 0
            signature: Signature | PartMethod | None = signature_at(entry[:end])
            arguments: bytes | memoryview | msgspec.Raw
            if signature is not None:
                arguments = entry[end:] if length < _MAX_COPY_BYTES else memoryview(entry)[end:]
            else:
                signature, arguments = dispatcher.decode(entry, format)
            attributes = state.__dict__  # a command may have replaced it
            if attributes[RESERVED_ATTRIBUTE] is not moment:
                raise self._shared_state_error()
            moment.index, moment._term, moment.now = index, term, time_us / 1e6
            moment._entry = entry
            if index <= replays_until:
                self._check_replay(signature, index)
            if is_shared:
                RUNNING.moment = moment
                if has_inactive:
                    RUNNING.drafts = Drafts(moment.version, moment._format)
            RUNNING.format = moment._format
            if watches_rows:
                command = (signature.signature if isinstance(signature, PartMethod) else signature).where
                if command not in row_check.finished:
                    RUNNING.row_log = row_check.log
            is_observed = observes_calls and signature.where not in call_check.finished
            try:
                if is_observed:
                    call_check.begin_command(signature.signature if isinstance(signature, PartMethod) else signature)
                if transactions is None:
                    answer = signature.run(state, arguments)
                else:
                    answer = transactions.run(signature.where, state, signature.run, arguments)
            except BaseException as error:
                self._command_raised(signature, arguments, error)
                raise
            finally:
                moment._entry = None
                RUNNING.format = 0
                if watches_rows:
                    RUNNING.row_log = None
                if is_shared:
                    RUNNING.moment = None
                    if has_inactive:
                        RUNNING.drafts = None
                if is_observed:
                    call_check.end()
            if watches_rows and row_check.log.uses:
                row_check.after_command(command, state)
            if moment._changed is not None:
                self.watched.ran(signature)
            if len(attributes) != self._attributes and (strays := self._remove_undeclared()) and transactions is None:
                name, kind = strays[0], type(state).__name__
                text = f"{signature.where} sets {name}, which is not declared; add `{name}: <type>` to {kind}"
                raise blame(signature.where, AttributeError(text))
            return answer

        return apply

    def _check_replay(self, signature: Signature | PartMethod, index: int) -> None:
        for name in self._dispatcher.fingerprint_names(signature):
            self.node_host.code_checks.check_replay(name, index)
            self.node_host.replay_checks.note_replayed(index)

    def _command_raised(
        self, signature: Signature | PartMethod, arguments: bytes | memoryview | msgspec.Raw, error: BaseException
    ) -> None:
        """Cleans up after an exception, which is either the command's outcome or a fault of this node."""
        self._remove_undeclared()
        if self._row_check.log.uses:
            self._row_check.count_run(signature.where)
        if isinstance(error, Refused):
            if self.interface.format >= REFUSED_SUBCLASS_FORMAT:
                error._include_subclass()
            if self._moment._changed is not None:
                self.watched.ran(signature)
        if isinstance(error, MemoryError) and has_memory():
            own_signature = signature.signature if isinstance(signature, PartMethod) else signature
            raise_out_of_memory(error, own_signature, arguments, self.interface.format, self.work.plan)
        if isinstance(error, MemoryError) and self.interface.is_atomic and self.interface.layout.tables:
            explain_held_rows(error, signature.where)

    def _raise_format(self, format: int) -> None:
        if format > self._moment._format and self.has_begun:
            self.enter(self.declared[self.interface.version].in_format(format), self.state)

    @property
    def owns_original(self) -> bool:
        """False once another machine has been created with the same object."""
        return vars(self._own).get(RESERVED_ATTRIBUTE) is self._moment

    def _shared_state_error(self) -> WrongDirectory:
        kind = type(self.state).__name__
        return WrongDirectory(
            f"this node's {kind} object was also passed to another node; create a separate {kind}() for each node"
        )

    def _remove_undeclared(self) -> list[str]:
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
            self._remove_undeclared()

    # ---- versions ----------------------------------------------------------------------------------------------------

    async def upgrade(self, version: int, index: int, format: int = 1) -> None:
        """Upgrades to the version that is active from this index on. On failure, every node raises the same exception
        and the state is unchanged.
        """
        self._moment.index = index
        self._raise_format(format)
        async with checked_afterwards(self.node_host.replay_checks, index):
            await self.activation.advance_to(version, index)

    async def reload(self, chunks: AsyncIterator[bytes]) -> None:
        """Replaces the state with its own snapshot."""
        reading = Reading(self.declared, self._moment)
        await reading.take_all(chunks)
        self._remove_undeclared()
        self._replace_state(reading)

    def object_for(self, interface: Interface) -> Any:
        """Returns an object for the state of that version."""
        for state in (self.state, self._own):
            if type(state) is interface.cls:
                return state
        kind: Any = interface.cls
        state = kind.__new__(kind)
        state.__dict__[RESERVED_ATTRIBUTE] = self._moment
        return state

    def enter(self, interface: Interface, state: Any) -> None:
        """Switches to this version, its library format and this state."""
        self.interface, self.state = interface, state
        self.interfaces, self._moment._format = in_format(self.declared, interface.format), interface.format
        self._moment._strict, self._moment.version = self.versions.strict, interface.version
        self._has_inactive = guard_fields(interface)
        for warning in warnings_of(interface):
            self.warn_once(warning, warning)
        self.alarmed.set()  # the state may have alarms that no command has set on this node
        self._attributes = len(state.__dict__)
        self._dispatcher = Dispatcher(interface, self.versions, self._moment, self.part_methods)
        self._call_check = self.node_host.mistake_checks.call_checks(interface)
        self._row_check = self.node_host.mistake_checks.row_checks(interface)
        self.part_methods.clear()
        self.query_routes = Recent()
        self.watched.forget()
        self.limits.eviction.forget_sweeps()
        self._digests.abandon_pass()
        self.size.written += COMMAND_OVERHEAD_BYTES

    # ---- the first state ---------------------------------------------------------------------------------------------

    def _begin(self, entry: bytes, applied: Applied) -> bytes:
        """Applies the initial state, or rejects an entry that precedes it."""
        if not entry.startswith(ROW):
            if self.bootstrap.foreign is None and not is_call(entry):
                self.bootstrap.foreign = applied
            raise Refused(f"{self.interface.name} has no state yet; retry the command", code="raftify.no_state")
        try:
            # A state from a later release stops this node. Bytes that are not a state at all stop no node.
            version = head_of(entry)["version"]
            if version != applied.version:
                raise wrong_call(f"the initial state has version {version}, but version {applied.version} is active")
            self.restore(entry)
            self._moment.index, self._moment.now = applied.index, applied.time
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise wrong_call(f"cannot decode the initial state: {error}") from None
        self._raise_format(applied.format)
        return b""

    # ---- snapshots ---------------------------------------------------------------------------------------------------

    async def snapshot(self) -> AsyncIterator[bytes] | bytes:
        foreign = self.bootstrap.foreign
        if foreign is not None and not self.has_begun:
            raise WrongDirectory(
                f"cannot take a snapshot: the command at index {foreign.index} belongs to another application, "
                "and its data would be lost"
            )
        if not self.has_begun:
            return b""
        await self.node_host.mistake_checks.check_shared_objects(self.state)
        format = self.node_host.active_format()
        return await snapshot_of(self.interface, self.state, self._moment, self.versions, self.warn_once, format)

    def reached(self, index: int) -> None:
        if self.has_begun and index - self._moment.index >= MIN_GAP:
            self._add_index_gaps([IndexGap(self._moment.index, index)])

    def _add_index_gaps(self, gaps: list[IndexGap]) -> None:
        self._moment._index_gaps = merged([*self._moment._index_gaps, *gaps])

    def warn_once(self, key: str, text: str) -> None:
        if key not in self._warned:
            self._warned.add(key)
            raft_log.warning("%s", text)

    def restore(self, data: bytes) -> None:
        """Restores a state in a single step."""
        reading = Reading(self.declared, self._moment)
        for _ in reading.take(data):
            pass
        self._install(reading)

    async def restore_chunks(self, chunks: Any) -> None:
        reading = Reading(self.declared, self._moment)
        async with self.work.install():
            await reading.take_all(chunks)
            if reading.is_empty:
                return
            await self.node_host.code_checks.check_snapshot(reading.interface.version)
            self._install(reading)

    def _replace_state(self, reading: Reading) -> None:
        head, interface = reading.head, reading.interface
        versions = Versions(interface.version, head or {})
        state = self.object_for(interface)
        reading.into(state)  # raises if the state is incomplete
        assert head is not None

        recorded = versions.row_defaults
        versions.row_defaults = row_defaults(interface, interface, recorded)
        use_row_defaults(interface, state, versions.row_defaults)
        is_unrecorded = head["index"] and versions.row_defaults.keys() != recorded.keys()
        if is_unrecorded or (versions.enums is None and enums_of(interface)):
            self.snapshot_is_due.set()

        self.declared = interfaces_for_state(self.declared, head)
        self.versions = versions
        self._moment.index, self._moment.now = head["index"], head["time"] / 1e6
        if head["index"]:  # an initial state is a log entry, which must be read as in earlier releases
            self._add_index_gaps(msgspec.convert(head.get("index_gaps", []), type=list[IndexGap]))
        self.has_begun = True
        self.enter(interface, state)
        self.size.reset(reading.size)

    def _install(self, reading: Reading) -> None:
        """Replaces the state with a snapshot or an initial state that has been read."""
        if reading.head is not None:
            self.node_host.code_checks.check_state(reading.interface, reading.head)
        self._replace_state(reading)
        self._finish_install()

    def _finish_install(self) -> None:
        self.node_host.code_checks.record_restore()
        self._warn_of_obstacle()
        for problem in self.bootstrap.problems:
            self.warn_once(problem, f"{problem}. A new cluster would be rejected for this")
        self.bootstrap.finish()

    def _warn_of_obstacle(self) -> None:
        if obstacle := self.facts.obstacles.get(self.interface.version + 1):
            self.warn_once(obstacle, f"version {self.interface.version + 1} cannot be activated: {obstacle}")
