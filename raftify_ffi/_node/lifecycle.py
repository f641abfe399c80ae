"""The lifecycle of a node: how it starts, serves its store, and stops.

1. Startup runs in its own task. It asks the store for its applied index, opens the node in the engine on a
   thread, creates the applier, and waits until the node is listening.
2. While the node runs, its records are dispatched to the applier and to the event streams. The calls that it
   accepts are in `running.py`.
3. The engine stops the node, on request or on its own, and sends CLOSED as the last record. The running store
   method is then allowed to finish, the node is freed, and waiters are notified.

The node belongs to its home loop, the event loop on which `run()` was called. That loop's bridge keeps it alive until
it has stopped. If the loop is blocked or closed, the node is shut down without it.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
import warnings
from collections.abc import Coroutine, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from .._apply.applier import Applier
from .._apply.byte_store import ByteStore
from .._apply.queries import Queries
from .._apply.query_threads import QueryThreads
from .._apply.replies import text_of
from .._apply.reused_stores import reset_if_reused
from .._bridge.cross_loop import stands_still
from .._bridge.open_node import Opening
from .._bridge.proposals import Outboxes
from .._bridge.registry import nodes_and_clients
from .._capacity.host import resident_memory
from .._capacity.plan import NodePlan, ShareOwner
from .._errors import ApplyError, Closed, RaftError, Removed, StateDiverged, WrongDirectory, error_from_json
from .._ffi.event_queue import Record
from .._ffi.library import lib
from .._ffi.logs import LEVEL_POLL_INTERVAL_S, NodeLog, hand_over, level_name, loggers_of
from .._ffi.pointer import Pointer
from .._ffi.timeouts import milliseconds
from .._model.config import DEFAULT_DRAIN_TIMEOUT_S, Config, hung_program_of
from .._model.events import RoleChanged, event_from_json
from .._model.native_config import checked
from .._model.paths import expand_path, resolved
from .._model.prepare import DiskRoom
from .._model.reentrancy import as_store
from .._model.status import DiskStatus, Role, ShareStatus
from .._model.store_interface import Host, Store
from .._model.store_kind import SQL_STORE
from .._model.store_requests import ApplyRequest, DigestRequest, PrepareRequest, RestoreRequest, SnapshotRequest
from .._model.task_reports import TaskReports
from .._replicated.machine import Machine
from .._replicated.state_id import repair_index_of
from .._telemetry.tracing import ApplySpans
from .._util.cancel_scope import shielded
from .._util.latch import Latch
from .._util.monkey_patching import in_notebook, uses_gevent
from .._util.threads import EXIT_TIMEOUT_S, in_thread, tell
from .changed_code import CodeWatch
from .final_snapshot import take_final_snapshot
from .readiness import watch_readiness
from .rebuild import Rebuild
from .running import NodeCalls
from .switch_check import check_until_switch

_EVENT_COMPLETION: Final[int] = lib.RAFTIFY_EVENT_COMPLETION
_EVENT_APPLY: Final[int] = lib.RAFTIFY_EVENT_APPLY
_EVENT_PREPARE: Final[int] = lib.RAFTIFY_EVENT_PREPARE
_EVENT_SNAPSHOT: Final[int] = lib.RAFTIFY_EVENT_SNAPSHOT
_EVENT_DIGEST: Final[int] = lib.RAFTIFY_EVENT_DIGEST
_EVENT_RESTORE: Final[int] = lib.RAFTIFY_EVENT_RESTORE
_EVENT_NOTICE: Final[int] = lib.RAFTIFY_EVENT_NOTICE
_EVENT_CLOSED: Final[int] = lib.RAFTIFY_EVENT_CLOSED
_EVENT_LOG: Final[int] = lib.RAFTIFY_EVENT_LOG
_EVENT_QUERY: Final[int] = lib.RAFTIFY_EVENT_QUERY
_EVENT_QUERY_CANCELLED: Final[int] = lib.RAFTIFY_EVENT_QUERY_CANCELLED

#: The library format of a store that declares none.
_FIRST_FORMAT: Final = 1

#: How many extra seconds to wait for the engine after the deadline of a close.
_CLOSE_SLACK_S: Final = 2.0


class RunningNode(NodeCalls):
    """One run of a node, from startup to shutdown."""

    def __init__(
        self,
        node_id: int,
        addr: str,
        store: Store,
        config: Config,
        peers: Mapping[int, str] | None,
        logger: object = None,
        machine: Machine | None = None,
    ) -> None:
        super().__init__(node_id, addr, config.request_timeout)
        self._given_addr = addr
        self._store = store
        self._config = config
        self._peers = peers
        self._plan = NodePlan.of_node(node_id, peers or {}, store.kind == SQL_STORE, config.disk_reserve)
        #: The use of the share `runtime`. Later, it cannot be told apart from the use of the other shares.
        self._memory_at_start = resident_memory()
        if isinstance(store, ShareOwner):
            store.use_plan(self._plan)
        #: The value of the setting `store_disk_room`, which a store may set before its node has opened.
        self._disk_room = ""
        #: The state machine of a `Replicated` class, and the checks of its code.
        self._machine = machine
        self.code: CodeWatch | None = None
        self._loggers = loggers_of(logger)
        self._log = NodeLog(node_id, self._loggers["raft"])
        #: The lowest level at which the engine emits log records.
        self._level = level_name(self._loggers)

        # Startup.
        #: Whether the startup task has begun to run.
        self._begun = False
        #: Resolved when the node is listening. Holds the error if the node stops first.
        self._ready: asyncio.Future[None] = self.home.create_future()
        self._store_is_ready = False
        #: The exception that made startup fail.
        self.failure: BaseException | None = None
        #: Whether the caller has stopped waiting for startup.
        self.given_up = False
        #: Set if startup has emptied a diverged store.
        self._rebuilt: Rebuild | None = None

        #: Creates tracing spans for `apply`. Set before startup begins, if tracing is enabled.
        self.spans: ApplySpans | None = None

        # The task that serves the store.
        self._applier_task: asyncio.Task[None] | None = None
        self._applier_done = asyncio.Event()
        self._queries: Queries | None = None
        #: The tasks that are cancelled when the node stops.
        self._background: list[asyncio.Task[None]] = []

        # Shutdown.
        #: Whether the node was asked to stop.
        self._closing = False
        #: The grace period in seconds for a running store method after that.
        self._grace = config.request_timeout
        #: Whether shutdown has begun, and the task that completes it.
        self._finishing = False
        self._finisher: asyncio.Task[None] | None = None
        #: Set when the engine has stopped the node, to None or to the reason.
        self._engine_stopped: Latch[RaftError | None] = Latch()
        #: The task that takes the final snapshot.
        self._stopper: asyncio.Task[None] | None = None
        self._snapshot_covers_log = False
        #: Whether the directory was released without the home loop. The home loop completes the shutdown if it ever
        #: runs again.
        self._released = False

        self.bridge.register(self)
        self._starting = self.home.create_task(self._start())
        self._starting.add_done_callback(self._started)
        self.bridge.keep(self._starting)

    # ---- start ---------------------------------------------------------------------------------------------------------------------------

    async def _start(self) -> None:
        """Starts the node, and returns once it is listening."""
        self._begun = True
        if uses_gevent():
            self._log.warning(
                "gevent has monkey-patched this process, so slow queries and disk writes block all of its greenlets; "
                "run the node in a process of its own, such as `raftify_cli serve`, and connect to it as a client"
            )
        self.bridge.sources.starts()
        try:
            pointer = await self._open()
        except BaseException as error:
            self.failure = error
            self.bridge.sources.started()
            # After a close, callers waiting for the node to stop get no error.
            await self._end(error if isinstance(error, RaftError) and not self._closing else None)
            raise
        self._pointer = pointer
        self.tasks = TaskReports(pointer)
        if self._disk_room:
            self.change_setting("store_disk_room", self._disk_room)
        if self.code is not None:
            facts = json.loads(self.status_text())
            self.code.begin(self, facts["held_index"], facts["snapshot_index"])
        self._begin_to_serve(pointer)
        self.bridge.sources.attach(pointer.number, self)
        self.bridge.sources.started()
        self._poll()
        if self._closing:
            self.begin_close(0)
        await self._ready
        if self._closing:
            raise self._closed_while_it_started()

    async def _open(self) -> Pointer:
        """Opens the node in the engine. From then on, it holds its directory."""
        name = f"node-{self.node_id}"
        log_dir = expand_path("log_dir", self._config.log_dir, holding=name)
        directory = resolved(Path(log_dir, name))
        settings: dict[str, object] = {"log_level": self._level, "log_dir": log_dir}
        if in_notebook():
            await self._close_predecessor(directory)
        if self._store.is_durable:
            settings["applied_index"] = await self._applied_index(directory)
        if self._machine is not None:
            self.code = CodeWatch(self.node_id, self._machine, directory, self._config, self._store_failed)
            settings |= self.code.settings()
            await self.code.check_release()
        if self._closing:
            raise self._closed_while_it_started()
        opening = Opening(
            self.bridge.runtime, self.bridge.queue.raw, self._config, self.node_id, self.addr, self._peers,
            self._store, self._plan, directory, settings,
        )  # fmt: skip
        try:
            raw = await self.bridge.open(opening)
        except StateDiverged as error:
            if self._rebuilt or not (rebuild := await Rebuild.begin(self._store, str(directory), error.index)):
                raise
            self._rebuilt = rebuild
            self._loggers["raft"].error(f"{self.name} {rebuild}", extra={"node_id": self.node_id})
            return await self._open()
        self.directory = str(directory)
        return Pointer(raw, lib.raftify_node_number(raw), self.name)

    async def _close_predecessor(self, directory: Path) -> None:
        """Closes the node that an earlier run of the same notebook cell has started. Its variable is usually gone."""
        for node in nodes_and_clients():
            if isinstance(node, RunningNode) and (node.directory, node._given_addr) == (str(directory), self.addr):
                self._log.warning("closing the node that was started earlier in %s, to start it again", directory)
                node.close_gracefully(node._config.shutdown_snapshot_timeout, node.request_timeout)
                await node.closed(node.request_timeout)

    def _poll(self) -> None:
        """Tells the engine what changes without notice: the levels of the loggers, and the use of the shares."""
        if self._finishing or self._pointer is None:
            return
        self.home.call_later(LEVEL_POLL_INTERVAL_S, self._poll)
        with contextlib.suppress(RaftError):  # the node has stopped
            if (level := level_name(self._loggers)) != self._level:
                text = level.encode()
                self._pointer.call(lib.raftify_node_set_log_level, text, len(text))
                self._level = level
            self.change_setting("shares", msgspec.json.encode(self._shares()).decode())

    def _shares(self) -> list[ShareStatus]:
        """Returns the shares that the engine does not know."""
        plan, store = self._plan.memory, self._store
        return [
            *(store.shares() if isinstance(store, ShareOwner) else ()),
            ShareStatus("memory", "runtime", plan.runtime, self._memory_at_start),
            ShareStatus("memory", "total", plan.total, resident_memory()),
        ]

    async def _applied_index(self, directory: Path) -> int:
        """Opens a durable store, and returns its applied index."""
        self._store.host = Host(
            self._config.max_proposal_size,
            self._log.warning,
            partial(self._report, {}),
            self._store_failed,
            self._state_quota,
            self._set_disk_room,
            self._disk_status,
            log_dir=str(directory),
            addr=self.addr,
        )
        return int(checked("store.applied_index()", "count", await as_store(self._store.open)))

    def _report(self, parts: dict[str, tuple[str, str]], part: str, text: str, is_alarm: bool) -> None:
        if parts.get(part, ("", "")) != (report := (text, text if is_alarm else "")):
            parts[part] = report
            with contextlib.suppress(RaftError):  # the node has stopped
                for setting, texts in zip(("store_notice", "store_alarm"), zip(*parts.values())):
                    self.change_setting(setting, ". Also, ".join(filter(None, texts)))

    def _state_quota(self) -> int | None:
        try:
            quota = json.loads(self.status_text()).get("quota")
        except RaftError:  # the node has stopped
            return None
        return int(quota["limit"]) if quota and quota["enforced"] else None

    def _set_disk_room(self, room: DiskRoom | None) -> None:
        self._disk_room = "" if room is None else f"{max(room.for_growth, 0)} {max(room.for_freeing, 0)} {room.reason}"
        with contextlib.suppress(RaftError):  # the node has stopped, or has yet to open
            self.change_setting("store_disk_room", self._disk_room)

    def _disk_status(self) -> DiskStatus | None:
        try:
            disk = json.loads(self.status_text()).get("disk")
        except RaftError:  # the node has stopped
            return None
        return None if disk is None else DiskStatus(disk["state"], disk["room"])

    def _store_failed(self, error: Exception) -> None:
        if self.applier is not None and not self.applier.has_ended:
            self._log.critical("stopped, because its store failed: %s", error)
            self.applier.failed(error)
            self.applier.stop()

    def _started(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is None or isinstance(error, RaftError):
            self._opened.set(error if not task.cancelled() else self._closed_while_it_started())
        else:
            failed = Closed(f"{self.name} did not start: {text_of(error)}")
            failed.__cause__ = error
            self._opened.set(failed)
        if task.cancelled() and not self._begun:
            # The event loop is shutting down before startup has begun. The bridge is torn down when the closed loop is
            # detected.
            self.events.end(None)
            self.ended.set(None)

    def _closed_while_it_started(self) -> Closed:
        return Closed(f"{self.name} was closed while it was starting")

    async def start(self) -> None:
        """Returns once the node has restored its snapshot and is listening. If this call is cancelled, startup
        continues; use `give_up` to abort it.
        """
        await shielded(self._starting)

    async def give_up(self) -> None:
        """Aborts startup, and waits up to `request_timeout` for the node to close, so that a caller that retries finds
        the directory free.
        """
        self.given_up = True
        if not self.ended.is_set():
            self._closing = True
            self.begin_close(0)
            try:
                await self.ended.wait(self.request_timeout)
            except asyncio.TimeoutError:
                pass  # the disk may be slow; the node keeps closing in the background

    # ---- the store -----------------------------------------------------------------------------------------------------------------------

    def _begin_to_serve(self, pointer: Pointer) -> None:
        """Creates the applier, and starts the task that runs it."""
        self.applier = Applier(
            pointer,
            self._log,
            self._store,
            self._config.on_apply_error == "stop",
            self.bridge.waiters,
            held_index=json.loads(self.status_text()).get("held_index", 0),
            on_progress=self._progress.set,
            durations=self.measures.apply,
            spans=self.spans,
            tasks=self.tasks,
        )
        self.applier.has_started = False
        if self._store.queries_on_thread:
            patience, scheduler = hung_program_of(self._config), self.applier.scheduler
            scheduler.read_on(QueryThreads(patience, scheduler.postpone, self._log))
        if self._machine is not None:
            self._machine.repair_index = self._repair_index
        self._queries = Queries(pointer, self._store.query, self.applier, self._log)
        self._applier_task = asyncio.create_task(self._serve_store(self.applier))
        self.bridge.keep(self._applier_task)
        self._finisher = self.home.create_task(self._finish())
        self.bridge.keep(self._finisher)
        self._run_in_background("readiness", "the readiness check", watch_readiness(self, self._machine))
        if self._store.switch_version and self.directory is not None:
            checks = check_until_switch(self._store, Path(self.directory), self.status_text, self.change_setting)
            self._run_in_background("switch_check", "the switch check", checks)

    def _run_in_background(self, name: str, what: str, work: Coroutine[Any, Any, None]) -> None:
        task = self.tasks.spawn(name, f"{what} of {self.name}", work)
        self._background.append(task)
        self.bridge.keep(task)

    def _repair_index(self) -> int:
        """Returns the `repair_index` of the state's id. May be called from any thread."""
        return repair_index_of(self.status_text())

    def report_state_size(self) -> None:
        """Tells the engine about a change of the state's size that no command has caused."""
        if self.applier is not None:
            self.applier.report_state_size()

    async def _serve_store(self, applier: Applier) -> None:
        """Runs the applier until the node stops. If the applier exits first, this closes the node, because commands
        would no longer be applied.
        """
        cancelled = False

        def stop_gracefully() -> bool:
            # Before Python 3.11, Ctrl-C makes `asyncio.run` cancel all tasks at the same time.
            nonlocal cancelled
            if cancelled or self._machine is None or self._closing:
                return False
            cancelled = True
            self.close_gracefully(self._config.shutdown_snapshot_timeout, 1.0)
            return True

        applier.outlives_cancellation = stop_gracefully
        try:
            if isinstance(self._store, ByteStore) and not self._store.is_durable and self.directory is not None:
                reset = partial(reset_if_reused, self._store, Path(self.directory), self.ended, self._log)
                await applier.scheduler.wait_for(as_store(reset))
            self._store_is_ready = True
            self._report_ready()
            await applier.run()
            if cancelled:
                raise asyncio.CancelledError
        except asyncio.CancelledError:
            self._applier_done.set()
            if cancelled or not self._finishing:
                await self._end_with_loop()
            raise
        except BaseException as error:
            applier.failed(error)
            if not isinstance(error, Exception):
                raise
        finally:
            self._applier_done.set()
            if applier.fault is not None and not applier.fault_reported:
                self.begin_close(1000)

    async def _end_with_loop(self) -> None:
        """Stops the node when the application cancels all tasks, which means that the event loop is shutting down."""
        self.begin_close(1000)
        try:
            await self.ended.wait()
            if self._finisher is not None:
                # Otherwise the event loop would be closed while the finisher still runs.
                await asyncio.wait([self._finisher])
        finally:
            # This comes last, because it raises if warnings are treated as errors.
            warnings.warn(
                f"{self.name} was closed because its event loop ended; call close() before the loop ends",
                ResourceWarning,
                stacklevel=1,
            )

    # ---- records of the queue ------------------------------------------------------------------------------------------------------------

    def on_record(self, record: Record) -> None:
        token, index, _, data, _, kind, status, count, version = record
        if kind == _EVENT_LOG:
            hand_over(data, self._loggers)
            return
        applier = self.applier
        if applier is None:
            return
        if kind == _EVENT_APPLY:
            # The record ends with the format if the store supports more than one.
            format = int.from_bytes(data[-4:], "little") if self._store.format > _FIRST_FORMAT else _FIRST_FORMAT
            applier.put(ApplyRequest(token, count, data, version, index, format))
        elif kind == _EVENT_PREPARE:
            applier.put(PrepareRequest(token, count, data, version, time.monotonic()))
        elif kind == _EVENT_QUERY:
            assert self._queries is not None
            if count and self._store.watched is not None:
                self._store.watched.add(token, data)
            self._queries.put(token, data)
        elif kind == _EVENT_QUERY_CANCELLED:
            assert self._queries is not None
            self._queries.cancel(token)
        elif kind == _EVENT_NOTICE:
            event = event_from_json(data)
            if isinstance(event, RoleChanged):
                self.tasks.role_changed()
            self.events.publish(event)
            self._progress.set()
        elif kind == _EVENT_SNAPSHOT:
            applier.put(SnapshotRequest(token, index))
        elif kind == _EVENT_RESTORE:
            applier.put(RestoreRequest(token, index))
        elif kind == _EVENT_DIGEST:
            applier.put(DigestRequest(token, index, data))
        elif kind == _EVENT_CLOSED:
            self._on_closed(error_from_json(data or {"code": status}) if status != 0 else None)
        elif kind == _EVENT_COMPLETION and status == 0:
            self.addr, applier.has_started = json.loads(data)["addr"], True
            self._report_ready()

    def _report_ready(self) -> None:
        """Completes startup once both the engine and the store are ready."""
        if self._store_is_ready and self.applier is not None and self.applier.has_started and not self._ready.done():
            self._ready.set_result(None)

    def completed_with(self, error: RaftError) -> RaftError:
        if isinstance(error, ApplyError) and error.index is not None and self.applier is not None:
            error.__cause__ = self.applier.raised.pop(error.index, None)
        self.measures.failed(error)
        return error

    # ---- shutdown ------------------------------------------------------------------------------------------------------

    @property
    def drain_timeout(self) -> float:
        """How long a stop may wait for the open transaction."""
        if self._store.prepare_step is None:
            return 0.0
        return DEFAULT_DRAIN_TIMEOUT_S if self._config.drain_timeout is None else self._config.drain_timeout

    def close_gracefully(self, snapshot_limit: float, limit: float | None) -> None:
        """Takes the final snapshot of a `Replicated` class, and then asks the engine to stop the node. Thread-safe."""
        machine = self._machine
        if machine is None or snapshot_limit <= 0 or self._closing or self.applier is None or not self.is_open:
            self.begin_close(milliseconds(limit))
        elif not self._draining:
            self._draining = True
            self.outboxes.clear()
            self.once_outboxes.clear()

            def start() -> None:
                self._stopper = self.home.create_task(self._final_snapshot(machine, snapshot_limit))
                self._stopper.add_done_callback(lambda _: self.begin_close(milliseconds(limit)))
                self.bridge.keep(self._stopper)

            tell(self.home, start)

    async def _final_snapshot(self, machine: Machine, limit: float) -> None:
        # Without a snapshot, the previous code can still rebuild the state that was acknowledged.
        if not (self._closing or (self.code is not None and self.code.has_rewritten_history)):
            self._snapshot_covers_log = await take_final_snapshot(self, machine, limit)

    def begin_close(self, timeout_ms: int) -> None:
        """Asks the engine to stop the node. The CLOSED record that follows completes the shutdown. Thread-safe."""
        self._closing = True
        pointer = self._pointer
        if pointer is None:
            return
        if timeout_ms >= 0:
            self._grace = timeout_ms / 1000
        try:
            with pointer as node:
                lib.raftify_node_close(node, timeout_ms)
        except RaftError:
            return  # the node has already stopped
        if timeout_ms != -1:
            wait = (timeout_ms / 1000 if timeout_ms >= 0 else self._grace) + _CLOSE_SLACK_S
            tell(self.home, lambda: self.home.call_later(wait, self._on_closed, None))

    def _on_closed(self, error: RaftError | None) -> None:
        self._finishing = True
        self._engine_stopped.set(error)

    async def _finish(self) -> None:
        """Completes the shutdown after the engine's last record: lets the running store method finish, frees the node,
        and notifies the waiters.

        This task lasts as long as the node, because `asyncio.run` waits only for the tasks that it has cancelled.
        """
        with contextlib.suppress(asyncio.CancelledError):  # `_serve_store` closes the node when the event loop ends
            await self._engine_stopped.wait()
        applier, pointer = self.applier, self._pointer
        assert applier is not None and pointer is not None
        error = None
        try:
            error = self._reason_of_end(applier, await self._engine_stopped.wait())
            await self._stop_store(applier)
            if self._stopper is not None:
                self._stopper.cancel()
                await asyncio.wait([self._stopper])
            # Otherwise other members may have applied the rest of this node's log.
            knows_last_command = self._snapshot_covers_log or not self.status().peers
            if self.code is not None and self._machine is not None and knows_last_command and not self._released:
                # The machine's index omits the entries that it could not decode.
                self.code.end(max(self._machine.index, applier.applied_index))
            await in_thread(lambda: pointer.retire(lib.raftify_node_free))
        except asyncio.CancelledError:
            # The event loop is shutting down, so do the rest without awaiting.
            self.close_hard()
            raise
        finally:
            self.bridge.sources.detach(pointer.number)
            await self._end(error)

    def _reason_of_end(self, applier: Applier, error: RaftError | None) -> RaftError | None:
        """Saves the final status, and returns the error that stopped the node, or None after a close."""
        if error is None:
            error = self._store_failure()
        if error is not None and self._rebuilt is not None:
            error = self._rebuilt.explain(error, applier.fault)
        is_unread = self._machine is not None and not self._machine.has_begun
        if error is not None and is_unread and isinstance(applier.fault, WrongDirectory):
            # The message includes that of the fault.
            advice = f"you can delete {self.directory} and the directories of all other nodes, to start without data"
            if self._config.changed_code != "refuse":
                error.args = (f"{error}. During development, {advice}",)
        elif error is not None:
            error.__cause__ = applier.fault
        last = self._keep_last_status(error)
        if error is None and not self._closing and last.role is Role.REMOVED:
            # The node was not closed, so `terminate_on_remove` must have stopped it.
            error = Removed(f"{self.name} was removed from its cluster, and terminate_on_remove is set", committed=None)
        return error

    async def _stop_store(self, applier: Applier) -> None:
        """Waits for the running store method to finish, and cancels it after the grace period."""
        task = self._applier_task
        assert task is not None
        applier.stop()
        if not self._applier_done.is_set():
            await asyncio.wait([asyncio.ensure_future(self._applier_done.wait())], timeout=self._grace)
            if not self._applier_done.is_set():
                task.cancel()
                await asyncio.wait([task], timeout=self._grace)
        await applier.snapshots.stopped(self._grace)
        if self._queries is not None:
            await self._queries.stop(self._grace)

    async def _end(self, error: RaftError | None) -> None:
        if self.home.is_closed():
            return  # the caller is being garbage collected, and `close_hard` has ended the node
        self._finishing = True
        self.events.end(error)
        if not self._ready.done():
            if self._pointer is None:
                self._ready.cancel()  # `_start` raises its own error
            else:
                self._ready.set_exception(error or self._closed_while_it_started())
        for task in self._background:
            task.cancel()
        try:
            await self._store.close()
        finally:
            try:
                await self.bridge.unregister(self, lambda: self.ended.set(error))
            finally:
                self.ended.set(error)
            if not self.home.is_closed():
                self._progress.set()

    # ---- shutdown without the home loop --------------------------------------------------------------------------------

    @property
    def is_over(self) -> bool:
        """Whether shutdown is complete, or as complete as a loop other than the home loop can make it."""
        return self.ended.is_set() and not (self._released and asyncio._get_running_loop() is self.home)

    async def closed(self, limit: float | None) -> None:
        """Waits for shutdown to complete after `begin_close`. If the home loop is blocked for longer than `limit`, the
        directory is released without it, and the home loop completes the shutdown when it runs again.
        """
        other = self.bridge.watch(asyncio.get_running_loop())
        if other is None:
            await self.ended.wait()
            if self._released and self._finisher is not None:
                await asyncio.wait([self._finisher])
            return
        while True:
            try:
                await self.ended.wait(limit)
                return
            except asyncio.TimeoutError:
                if await other.home_runs():
                    continue
            if self._pointer is None:
                raise stands_still(self.home, limit or 0, None)
            await in_thread(self._release)

    def _release(self) -> None:
        """Releases the directory from a separate thread, regardless of the home loop. The directory's next user may
        also take over the store's files, so this node applies nothing further.
        """
        self._released = True
        if self.applier is not None:
            self.applier.request_stop()
        self._log.warning("closed without its event loop, because that loop is blocked or not running")
        if self._pointer is not None:
            self._pointer.retire(lib.raftify_node_free, EXIT_TIMEOUT_S)
        self._on_closed(None)
        self._over_without_home()

    def close_hard(self) -> bool:
        self._closing = self._finishing = True
        pointer = self._pointer
        freed = True
        if pointer is not None:
            try:
                with pointer as node:
                    lib.raftify_node_close(node, 0)
            except RaftError:
                pass
            freed = pointer.retire(lib.raftify_node_free, EXIT_TIMEOUT_S)
        if self.applier is not None and self.applier.scheduler.threads is not None:
            self.applier.scheduler.threads.end_threads()
        self._over_without_home()
        return freed

    def _over_without_home(self) -> None:
        """Notifies everything that is waiting for events, shutdown or startup. The waiters are on other event loops,
        and the home loop may be closed.
        """
        self.events.end_from_anywhere()
        self.ended.set(None)
        self._opened.set(self._closed_while_it_started())

    def forked(self) -> None:
        self.outboxes, self.once_outboxes = Outboxes(), Outboxes()
        self.readers = None
        if self._pointer is not None:
            self._pointer.abandon_in_child()
