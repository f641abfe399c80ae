"""The calls that a running node accepts: proposals, reads, requests, status and events. `Raft` validates its arguments
and then delegates to these.

`lifecycle.py` lists the other parts of a node.
"""

import asyncio
import os
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from typing import Any

from .._apply.applier import Applier
from .._apply.replies import text_of
from .._bridge.proposals import Outbox, Outboxes, outbox_of
from .._bridge.reads import Readers
from .._bridge.registry import bridge_of_running_loop
from .._bridge.senders import CommandSender
from .._errors import Closed, MachineFailed, NotLeader, RaftError, RaftTimeout, plain_copy
from .._ffi.logs import NodeLog, loggers_of
from .._ffi.node import NativeNode, NodeRequest
from .._ffi.timeouts import Timeout, milliseconds, remaining, seconds
from .._model.events import Event, EventHub, EventStream, HeldBack, RoleChanged
from .._model.status import Role, Status
from .._model.task_reports import TaskReports
from .._telemetry.histograms import Durations, Measures
from .._telemetry.metrics import Disk, metrics_of
from .._util.latch import Latch
from .leader_jobs import LeaderJobs
from .stop_state import StopState


class RunningNode:
    """The operations on one run of a node. They can be called from any event loop, unless a method says that it needs
    the home loop, on which the node was started.
    """

    def __init__(self, node_id: int, addr: str, request_timeout: float, logger: object) -> None:
        self.node_id = node_id
        #: The address that others connect to. It has the actual port once the node is listening.
        self.addr = addr
        self.request_timeout = request_timeout
        self.loggers = loggers_of(logger)
        self.log = NodeLog(node_id, self.loggers["raft"])
        self.bridge = bridge_of_running_loop()
        self.home = self.bridge.loop

        # Startup sets these once the engine has opened the node.
        self.native_or_none: NativeNode | None = None
        self.directory: str | None = None
        self.applier: Applier | None = None
        self.tasks = TaskReports()

        #: Set when startup has finished, to None or to the reason why the node cannot be used.
        self.started: Latch[RaftError | None] = Latch()
        #: Whether the store has caught up with the commit index at some point since startup.
        self.caught_up = False
        #: Called just before that. It stops the node, and raises `WrongDirectory`, if the release does not fit the state.
        self.check_before_ready: Callable[[], None] = lambda: None
        #: Whether the engine has ever held this node back. If not, `stale_read` need not read the status.
        self.was_held_back = False
        self.stop = StopState()
        #: Set when shutdown is complete: to None after a close, otherwise to the error that stopped the node.
        self.ended: Latch[RaftError | None] = Latch()

        #: The outboxes for proposals, one for each event loop that calls the node. In a forked child there are none.
        self.outboxes = Outboxes()
        #: The outboxes for commands in a session, which are applied at most once.
        self.session_outboxes = Outboxes()
        #: The home loop's readers, created on the first read.
        self.readers: Readers | None = None

        self.events = EventHub(self.home)
        self.leader_jobs = LeaderJobs()
        self.measures = Measures()
        #: Set when a command is applied or an event occurs.
        self.progress = asyncio.Event()
        self._final_status: Status | None = None

    @property
    def name(self) -> str:
        return f"node {self.node_id}"

    @property
    def is_open(self) -> bool:
        """Whether startup has finished."""
        return self.started.is_set()

    async def opened(self, timeout: Timeout, default: float) -> Timeout:
        """Waits for startup on behalf of a call that arrived early, and returns the call's remaining timeout. If
        startup failed, raises its error.
        """
        limit = seconds(timeout, default)
        begun = time.monotonic()
        self.bridge.watch(asyncio.get_running_loop())
        try:
            error = await self.started.wait(limit)
        except TimeoutError:
            raise RaftTimeout(f"{self.name} was still starting after {limit:g} s", retryable=True) from None
        if error is not None:
            raise plain_copy(error)
        return remaining(limit, begun)

    def closed_during_startup(self) -> Closed:
        return Closed(f"{self.name} was closed while it was starting")

    def attach(self, native: NativeNode) -> None:
        """Takes the engine's node, which has just opened."""
        self.native_or_none = native
        self.tasks = TaskReports(native)
        native.explain = self.explain

    def abandon_in_child(self) -> None:
        """Makes every call in a forked child raise `Forked`."""
        self.outboxes = Outboxes()
        self.session_outboxes = Outboxes()
        self.readers = None
        if self.native_or_none is not None:
            self.native_or_none.abandon_in_child()

    # ---- tasks on the home loop --------------------------------------------------------------------------------------

    def create_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts a task, and keeps it from being garbage collected."""
        task = self.home.create_task(work)
        self.bridge.keep(task)
        return task

    def spawn(self, name: str, what: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Like `create_task`, but the node's status reports a failure under `name`. `what` describes the task."""
        task = self.tasks.spawn(name, f"{what} of {self.name}", work)
        self.bridge.keep(task)
        return task

    # ---- requests ----------------------------------------------------------------------------------------------------

    @property
    def native(self) -> NativeNode:
        """The engine's node. Using it raises `Closed` before the node is open and after it has stopped."""
        self.bridge.check()
        if self.native_or_none is None:
            raise Closed(f"{self.name} is not open")
        return self.native_or_none

    async def request[**P](
        self, method: NodeRequest[P], timeout: Timeout, default: float, *args: P.args, **kwargs: P.kwargs
    ) -> Any:
        """Submits a request with a method of `NativeNode`, and returns its reply. `default` is the engine's default
        deadline for that method, in seconds.
        """
        native = self.native
        timeout_ms = milliseconds(timeout)

        def submit(token: int) -> None:
            method(native, token, timeout_ms, *args, **kwargs)

        # Otherwise a watch would continue for up to 30 seconds after its caller has gone.
        withdraw = native.withdraw if method is NativeNode.query else None
        return await self.bridge.request(submit, seconds(timeout, default), withdraw)

    def outbox(self, *, in_session: bool) -> Outbox:
        """Returns the calling event loop's outbox."""
        self.bridge.check()
        if self.stop.rejects_proposals:
            raise self.explain(Closed(f"{self.name} is closed", committed=False))
        outboxes = self.session_outboxes if in_session else self.outboxes
        sender = CommandSender(self.native, in_session=in_session)
        return outbox_of(outboxes, self.bridge, sender, self.measures, self.request_timeout)

    def discard_outboxes(self) -> None:
        """Makes the next proposal of each event loop call `outbox` again."""
        self.outboxes.clear()
        self.session_outboxes.clear()

    def report_state_size(self) -> None:
        """Tells the engine about a change of the state's size that no command has caused."""
        if self.applier is not None:
            self.applier.report_state_size()

    def set_request_timeout(self, request_timeout: float) -> None:
        """Changes the default deadline of calls."""
        self.request_timeout = request_timeout
        self.discard_outboxes()  # they have the old timeout

    def open_readers(self) -> Readers:
        """Creates the readers. Must be called on the home loop."""
        self.readers = Readers(self.home, self.bridge.waiters, self.native)
        return self.readers

    # ---- status and events -------------------------------------------------------------------------------------------

    def status(self) -> Status:
        """Returns the node's status. After shutdown, this is the final status, with the role `stopped`. Thread-safe."""
        if self._final_status is None:
            try:
                return self._read_status()
            except Closed:
                pass
        return self._final_status or Status(self.node_id, self.addr, Role.STOPPED)

    def note_caught_up(self) -> None:
        self.check_before_ready()
        self.caught_up = True

    def is_ready(self) -> bool:
        return self.caught_up and not self.withholds_state()

    def withholds_state(self) -> bool:
        """Returns whether the node is outvoted (S25), or held back as a canary (S48)."""
        try:
            status = self.native.status()
        except RaftError:  # it has stopped
            return False
        return status.outvoted is not None or status.canary is not None

    def check_serving(self) -> None:
        """Raises `NotLeader` if the node serves nothing. It is for stale reads, which bypass the engine."""
        if (self.was_held_back and self.withholds_state()) or (not self.caught_up and self._has_unconfirmed_move()):
            raise NotLeader(f"{self.name} cannot serve requests: {self.status().error}", retryable=True)

    def _has_unconfirmed_move(self) -> bool:
        """Returns whether the node may be a copy (S55). Nothing else makes a member of a cluster wait."""
        try:
            status = self.native.status()
        except RaftError:  # it has stopped
            return False
        is_member = status.cluster is not None and self.node_id in status.voters + status.learners
        return is_member and status.role == Role.WAITING.value

    def has_invalid_state(self) -> bool:
        """Returns whether the node is held back as a canary (S48)."""
        try:
            return self.native.status().canary is not None
        except RaftError:  # it has stopped
            return False

    def _read_status(self) -> Status:
        status = Status.from_json(self.native.status_json())
        if status.role is Role.STOPPED and status.error is None and (failure := self.store_failure()):
            status = replace(status, error=str(failure))  # the library knows only that it was closed

        # A command counts as applied once its proposer has the result, even if the library has not been told yet.
        applied = self.applier.applied_index if self.applier is not None else 0
        if applied <= status.applied_index:
            return status
        return replace(
            status,
            applied_index=applied,
            commit_index=max(applied, status.commit_index),
            last_index=max(applied, status.last_index),
        )

    def metrics(self) -> str:
        """Returns the metrics of the node. May be called from any thread."""
        durations = {"propose": self.measures.propose.read(), "apply": self.measures.apply.read()}
        try:
            engine = self.native.status().durations
            durations["commit"] = Durations(engine.commit.counts, engine.commit.seconds, engine.bounds)
            durations["sync"] = Durations(engine.sync.counts, engine.sync.seconds, engine.bounds)
        except Closed:
            pass  # the engine has no measurements yet, or freed them with the node
        return metrics_of(self.status(), durations, self.measures.failures(), self.disk())

    def disk(self) -> Disk | None:
        """Returns the space on the node's disk, or None if it is unknown. May be called from any thread."""
        if self.directory is None:
            return None
        try:
            found = os.statvfs(self.directory)
        except OSError:
            return None
        return Disk(found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize)

    def store_failure(self) -> RaftError | None:
        """Returns the error for a node that was closed because its store had failed."""
        if self.applier is None or (fault := self.applier.fault) is None:
            return None
        return MachineFailed(f"{self.name} was stopped, because the task that runs its store failed: {text_of(fault)}")

    def explain(self, error: RaftError) -> RaftError:
        """Returns a call's error. If it is `Closed` and the node has failed, it gets the reason."""
        if not isinstance(error, Closed):
            return error

        if self.stop.error is not None:
            error.args = (f"{self.name} has stopped: {self.stop.error}",)
            error.__cause__ = self.stop.error
        elif self.applier is not None and self.applier.fault is not None:
            error.args = (str(self.store_failure()),)
            error.__cause__ = self.applier.fault
        return error

    def save_final_status(self, error: RaftError | None) -> Status:
        """Saves the final status, including the error that stops the node."""
        self.stop.error = error
        try:
            last = self._read_status()
        except RaftError:
            last = Status(self.node_id, self.addr, Role.STOPPED)
        role = Role.REMOVED if last.role is Role.REMOVED else Role.STOPPED
        self._final_status = replace(last, role=role, error=str(error) if error is not None else last.error)
        return self._final_status

    def publish(self, event: Event) -> None:
        """Passes an event of the engine to the streams. Must be called on the home loop."""
        if isinstance(event, RoleChanged):
            self.tasks.role_changed()
        elif isinstance(event, HeldBack):
            self.was_held_back = True
        self.events.publish(event)
        self.progress.set()

    def event_stream(self, on_event: Any = None, timeout: float | None = None) -> EventStream:
        stream = EventStream(self.status, on_event, timeout)
        self.bridge.watch(stream.loop)
        # Subscribe before reading the current state, so that an event in between appears in the state or in the stream.
        self.events.add(stream)
        stream.begin()
        return stream

    async def progressed(self, seconds: float | None) -> None:
        """Waits up to `seconds` for a command to be applied or an event to occur. Must be called on the home loop."""
        self.progress.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.progress.wait()
