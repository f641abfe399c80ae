"""`Machine`: what the stores of all replicated classes share.

It holds the application's object and its active version. `dispatch.py` finds the command of a call, `queries.py` answers
queries, and `bootstrap.py` explains where the first state comes from. Each kind of class has a subclass, which decides how
entries are applied, and how the state is stored.
"""

import asyncio
import hashlib
from abc import abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Self

import msgspec

from .._apply.faults import is_node_fault
from .._bridge.recording import Recording
from .._capacity.admission import WorkShare
from .._capacity.limits import Limits
from .._capacity.plan import AMPLE_PLAN, NodePlan, ShareOwner, with_headroom
from .._classes.definition.erasure_plan import ErasurePlan
from .._classes.definition.interface import Interface, in_format
from .._classes.definition.methods import Method
from .._classes.definition.part_paths import PartMethod, Recent, ResolvedPath
from .._classes.definition.replicated import Replicated, versions_of
from .._classes.definition.signature import Signature, wrong_call
from .._classes.definition.upgrades import check_marks
from .._classes.host.checkpoints import checked_afterwards, with_checkpoints
from .._classes.host.machine_host import MachineHost
from .._classes.size.estimate import COMMAND_OVERHEAD_BYTES, StateSize
from .._classes.snapshot.framing import ROW, head_of
from .._classes.snapshot.read_back import ReadBack
from .._classes.timed import timed_parts
from .._classes.versions.class_checks import warnings_of
from .._classes.versions.history import Versions
from .._context.index_gaps import MIN_GAP, IndexGap, merged
from .._context.moment import RESERVED_ATTRIBUTE, Moment, share
from .._errors import InvalidConfig, Refused, WrongDirectory
from .._ffi.logs import raft_log
from .._formats import ADMIN_PREFIX, INTERNAL_PREFIX, NEWEST_FORMAT
from .._migrations.activation import Activation
from .._model.call_format import is_call
from .._model.digests import StateDigest
from .._model.isolation import Ended
from .._model.status import ShareStatus
from .._model.store import Applied, placed
from .._model.store_interface import Apply, Batch, Digests, Quota, Store, WatchIndex
from .._model.store_kind import CLASS_PREFIX
from .._model.store_requests import ENTRY_POSITION
from .._values.stepwise import Steps
from .admin_source import Source
from .bootstrap import Bootstrap
from .class_facts import ClassFacts, facts_of
from .deployment import Deployment
from .digest.passes import DIGEST_VERSION, ClassDigests
from .digest.state_walk import StateWalk
from .dispatch import Dispatcher
from .erasure import erasure_plan
from .queries import answer_query
from .watch_index import Watched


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
    watched: WatchIndex
    #: Exists once there is a state.
    dispatcher: Dispatcher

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
        self.judges_all_commands = any(map(_has_checked_commands, self.declared.values()))
        self.node_host = MachineHost()
        #: The warnings that have already been logged.
        self._warned: set[str] = set()

        #: The object passed to the node. It holds the state of the newest version.
        self.application_object = self._own = state
        self.state = state
        #: Whether this node has received the cluster's state.
        self.has_begun = False
        self.versions = Versions.first(self.interfaces)
        self.moment = Moment()
        self.moment._format = 1
        state.__dict__[RESERVED_ATTRIBUTE] = self.moment
        share(self.moment, state)
        #: Another number of attributes means that the object has undeclared ones.
        self.attribute_count = len(state.__dict__)
        #: Set when a snapshot must replace the entry at which an upgrade failed. Otherwise a node with fixed code would
        #: succeed there on replay, and diverge from the others. Also set when a snapshot is needed to record the names
        #: of the enums, or the defaults of tables' rows.
        self.snapshot_is_due = asyncio.Event()

        self.activation = Activation(self, self.moment)
        self.digests = self.quota = self
        self.watched = self.named_changes = Watched(lambda: self.interface, self.moment)
        self._digests = ClassDigests(self.new_walk)
        self.size = self._new_size()
        self.limits = Limits(self.size.accounts, self.size, lambda *change: self.node_host.note_prefix_quota(*change))
        self.use_plan(AMPLE_PLAN)

        #: Caches the queries that this process has recently called, for the active version.
        self.query_routes = Recent()
        #: Caches the recently called methods of parts, whether they were called on this node or through the log.
        self.part_methods = Recent()

    @property
    def index(self) -> int:
        """The index of the last command."""
        return self.moment.index

    @property
    def time_us(self) -> int:
        """The time of the last command."""
        return round(self.moment.now * 1e6)

    @property
    def undoes_failed_commands(self) -> bool:
        return self.interface.is_atomic

    def _new_size(self) -> StateSize:
        return StateSize(self._measured_state, lambda: self.moment.index)

    def _measured_state(self) -> Replicated:
        return self.state

    def begin_start(self) -> None:
        """Called before the replay of a stored log."""

    def attach(self, host: MachineHost) -> None:
        """Called before the first entry or snapshot."""
        self.node_host = host
        if self.has_begun:
            # An abandoned start has left a state. The log is replayed from its beginning, so it must replace that.
            self.has_begun = False
            self.bootstrap = Bootstrap()
            self.moment._random = None  # the command that used it runs again

    def detach(self) -> None:
        """Called when the node has stopped. The state stays readable."""
        self.node_host = MachineHost()

    def blank_copy(self) -> Self:
        """Returns a machine of the same class that has no state, and repeats no warnings."""
        kind: Any = type(self._own)
        copy = self._blank_machine(kind.__new__(kind))
        copy._warned = self._warned
        copy.begin_start()
        return copy

    def _blank_machine(self, state: Replicated) -> Self:
        return type(self)(state, is_blank=True)

    @property
    def alarmed(self) -> asyncio.Event:
        """Set when the state's alarms need to be checked."""
        return self.moment._alarmed

    def of_part(self, target: ResolvedPath, signature: Signature, path: bytes | None) -> PartMethod:
        """Returns a method of a part: a command whose encoded calls end with `path`, or a query if `path` is None."""
        return PartMethod(target, signature, self.moment, path)

    def machine_for(self, method: Method[Any, Any, Any], has_path: bool) -> Machine:
        """Returns the machine that serves a call of this node's own application."""
        return self

    def monitored_state(self) -> Replicated:
        """Returns the object whose queues and locks the metrics show."""
        return self.state

    def query(self, data: bytes, ended: Ended = None, frozen: Any = None) -> bytes:
        return answer_query(self, frozen or self, data, ended)

    def erasure_plan(self, retired: list[str]) -> ErasurePlan:
        """Returns the calls that clear the history of the kit's parts, and what an erasure keeps."""
        return erasure_plan(self.interface, self.state, retired)

    def use_plan(self, plan: NodePlan) -> None:
        self.work = WorkShare(plan.memory)
        self.judged_command_size = plan.memory.small_command

    def shares(self) -> list[ShareStatus]:
        work, quota = self.work, self.size.limit
        return [
            ShareStatus("memory", "state", with_headroom(quota or work.plan.state_quota), self.state_size()),
            ShareStatus("memory", "work", work.plan.work, self._work_in_use()),
            ShareStatus("memory", "histories", work.plan.histories, self.size.accounts.history_bytes()),
        ]

    def _work_in_use(self) -> int:
        return self.work.used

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

    def duplicates(self) -> str:
        """Describes the rows that break a unique index, or returns `""`."""
        return ""

    def room(self) -> int | None:
        return self.limits.room()

    @abstractmethod
    def admin_source(self) -> Source:
        """Presents the state to admins. Any thread may call it."""

    @abstractmethod
    def new_walk(self) -> StateWalk:
        """Begins one pass over the state, for its digests."""

    async def digest(self, cursor: bytes) -> StateDigest:
        """Hashes a slice of the state, for comparison with the other nodes."""
        if not self.has_begun:
            return StateDigest([])
        digest = await self._digests.digest(cursor)
        self.node_host.replay_checks.record_digest(cursor, digest)
        return digest

    async def whole_digest(self) -> bytes:
        """Hashes all slices. The state must not change meanwhile."""
        hasher, cursor = hashlib.sha256(), b""
        while True:
            digest = await self.digest(cursor)
            for part in digest.parts or ():
                hasher.update(part.hash)
            if not (cursor := digest.next):
                return hasher.digest()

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

    @abstractmethod
    def _applier(self, positions: Iterator[tuple[int, int, int]], format: int) -> Callable[[bytes], bytes]:
        """Returns the function that applies the entries at these positions."""

    def active_format(self) -> int:
        """The state enters a new format only with its next command, and the node's status may lag behind the state."""
        return max(self.interface.format, self.node_host.active_format())

    def raise_format(self, format: int) -> None:
        if format > self.moment._format and self.has_begun:
            self.enter(self.declared[self.interface.version].in_format(format), self.state)

    @property
    def owns_original(self) -> bool:
        """False once another machine has been created with the same object."""
        return vars(self._own).get(RESERVED_ATTRIBUTE) is self.moment

    def shared_state_error(self) -> WrongDirectory:
        kind = type(self.state).__name__
        return WrongDirectory(
            f"this node's {kind} object was also passed to another node; create a separate {kind}() for each node"
        )

    def remove_undeclared(self) -> list[str]:
        """Removes attributes that a snapshot would not contain, and returns their names. This happens immediately and
        identically on every node.
        """
        state, known = self.state.__dict__, self.interface.attributes
        # Queries on other threads may add attributes concurrently.
        strays = [name for name in list(state) if name not in known and name != RESERVED_ATTRIBUTE]
        for name in strays:
            state.pop(name, None)
        self.attribute_count = len(state)
        return strays

    def forget_strays(self) -> None:
        """Removes undeclared attributes that a query has set. Otherwise the next command would be blamed for them, on
        this node only.
        """
        if len(self.state.__dict__) != self.attribute_count:
            self.remove_undeclared()

    # ---- versions ----------------------------------------------------------------------------------------------------

    async def upgrade(self, version: int, index: int, format: int = 1) -> None:
        """Upgrades to the version that is active from this index on. On failure, every node raises the same exception
        and the state is unchanged.
        """
        self.moment.index = index
        self.raise_format(format)
        async with checked_afterwards(self.node_host.replay_checks, index):
            await self.activation.advance_to(version, index)

    def open_added_fields(self, new: Interface) -> Steps:
        """Prepares the state for the activation of a version. Returns the value for `RUNNING.drafts` in its methods."""
        yield from ()

    async def reload(self, read_back: ReadBack) -> None:
        """Replaces the state with its own snapshot. Only formats that are older than datastores need that."""
        raise NotImplementedError

    def object_for(self, interface: Interface) -> Any:
        """Returns an object for the state of that version."""
        for state in (self.state, self._own):
            if type(state) is interface.cls:
                return state
        kind: Any = interface.cls
        state = kind.__new__(kind)
        state.__dict__[RESERVED_ATTRIBUTE] = self.moment
        return state

    def enter(self, interface: Interface, state: Any) -> None:
        """Switches to this version, its library format and this state."""
        self.interface, self.state = interface, state
        self.interfaces, self.moment._format = in_format(self.declared, interface.format), interface.format
        self.moment._strict, self.moment.version = self.versions.strict, interface.version
        for warning in warnings_of(interface):
            self.warn_once(warning, warning)
        self.alarmed.set()  # the state may have alarms that no command has set on this node
        self.attribute_count = len(state.__dict__)
        self.dispatcher = Dispatcher(interface, self.versions, self.moment, self.part_methods)
        self.part_methods.clear()
        self.query_routes = Recent()
        self.named_changes.forget()
        self.limits.eviction.forget_sweeps()
        self._digests.abandon_pass()
        self.size.written += COMMAND_OVERHEAD_BYTES

    # ---- the first state ---------------------------------------------------------------------------------------------

    @abstractmethod
    def _offer(self, state: Replicated) -> Bootstrap:
        """Offers an object that has just run `__init__`. Raises `TypeError` if a snapshot cannot hold it."""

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
            self.moment.index, self.moment.now = applied.index, applied.time
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise wrong_call(f"cannot decode the initial state: {error}") from None
        self.raise_format(applied.format)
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
        return await self._capture()

    @abstractmethod
    async def _capture(self) -> AsyncIterator[bytes]:
        """Captures the state. Commands may resume once this returns."""

    @abstractmethod
    def restore(self, data: bytes) -> None:
        """Restores a state in a single step."""

    def reached(self, index: int) -> None:
        if self.has_begun and index - self.moment.index >= MIN_GAP:
            self.add_index_gaps([IndexGap(self.moment.index, index)])

    def add_index_gaps(self, gaps: list[IndexGap]) -> None:
        self.moment._index_gaps = merged([*self.moment._index_gaps, *gaps])

    def warn_once(self, key: str, text: str) -> None:
        if key not in self._warned:
            self._warned.add(key)
            raft_log.warning("%s", text)

    def finish_install(self) -> None:
        """Called when a snapshot or the initial state has replaced the state."""
        self.node_host.code_checks.record_restore()
        self._warn_of_obstacle()
        for problem in self.bootstrap.problems:
            self.warn_once(problem, f"{problem}. A new cluster would be rejected for this")
        self.bootstrap.finish()

    def _warn_of_obstacle(self) -> None:
        if obstacle := self.facts.obstacles.get(self.interface.version + 1):
            self.warn_once(obstacle, f"version {self.interface.version + 1} cannot be activated: {obstacle}")

    # ---- for the testing tools, which have no node -------------------------------------------------------------------

    def entry_for(self, call: bytes, time: float, version: int, format: int) -> bytes:
        """Returns what a leader would log for a call. Raises what a command that it runs has raised."""
        return call

    def stops_node(self, error: BaseException) -> bool:
        """Whether this exception from a command would stop a node."""
        return is_node_fault(error)

    def stored_values(self) -> dict[str, Any] | None:
        """Returns what nodes compare, by its place, or None if they compare the application's object."""
        return None

    def stored_types(self) -> dict[int, Any]:
        """Returns the `OwnSchema` of each version whose state records its types."""
        return {}

    def check_directory(self, recording: Recording) -> Deployment | None:
        """Returns a result only if the recorded types would keep a node from starting its replay."""
        return None

    def check_data(self) -> Deployment | None:
        """Ends a start, and returns how the release fits the recorded types and the data, if the class records any."""
        return None


def _has_checked_commands(interface: Interface) -> bool:
    commands = (*interface.commands.values(), *interface.part_commands.values())
    return any(one.needs_check_before_log for one in commands)
