"""Hosts a node's store: opens it, passes it the engine's requests, and closes it."""

import asyncio
import math
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from .._apply.applier import Applier
from .._apply.loop_queries import LoopQueries
from .._apply.queries import Queries
from .._apply.query_threads import QueryThreads
from .._apply.thread_queries import ThreadQueries
from .._apply.traceback_log import TracebackLog
from .._capacity.plan import NodePlan, ShareOwner
from .._errors import RaftError
from .._ffi.constants import (
    EVENT_APPLY,
    EVENT_DIGEST,
    EVENT_PREPARE,
    EVENT_QUERY,
    EVENT_QUERY_CANCELLED,
    EVENT_RESTORE,
    EVENT_SNAPSHOT,
)
from .._ffi.event_queue import Record
from .._ffi.node import NativeNode
from .._model.config import Config, hung_program_of
from .._model.native_config import checked
from .._model.reentrancy import as_store
from .._model.status import ShareStatus
from .._model.store_interface import Host
from .._model.store_requests import ApplyRequest, DigestRequest, PrepareRequest, RestoreRequest, SnapshotRequest
from .._telemetry.tracing import ApplySpans
from .._util.resident_memory import resident_memory
from .read import store_damage
from .readiness import watch_readiness
from .rebuild import Rebuild
from .running import RunningNode
from .services import NodeAccess, StoreServices
from .store_reports import StoreReports
from .switch_check import check_until_switch

#: The library format of a store that declares none.
_FIRST_FORMAT: Final = 1

#: The `index` of a query's record if it has no deadline.
_NO_WAIT_LIMIT: Final = 2**64 - 1


class StoreHost:
    """The store of one run of a node, and the tasks that serve it. Used on the home loop."""

    def __init__(
        self,
        node: RunningNode,
        new_services: Callable[[NodeAccess], StoreServices],
        config: Config,
        plan: NodePlan,
        spans: ApplySpans | None,
    ) -> None:
        self._node = node
        self._config = config
        self._spans = spans
        self._reports = StoreReports(node)
        #: Everything that depends on the kind of the store.
        self.services = new_services(NodeAccess(node, config, self._reports, self._store_failed))
        self.store = self.services.store
        #: Set if startup has emptied a diverged store.
        self._rebuild: Rebuild | None = None

        self.plan = plan
        #: The use of the share `runtime`. Later, it cannot be told apart from the use of the other shares.
        self._memory_at_start = resident_memory()
        if isinstance(self.store, ShareOwner):
            self.store.use_plan(plan)

        #: Resolved when the store is ready and the engine is listening. Holds the error if the node stops first.
        self.serving: asyncio.Future[None] = node.home.create_future()
        self._store_is_ready = False
        self._queries: Queries | None = None
        #: The tasks that are cancelled when the node stops.
        self._background: list[asyncio.Task[None]] = []

    # ---- opening -----------------------------------------------------------------------------------------------------

    async def open(self, directory: Path, check_free: Callable[[Path], None]) -> dict[str, object]:
        """Prepares the store before the engine opens the directory. Returns the engine settings that result."""
        settings = await self.services.open(directory, check_free)
        if self.store.is_durable:
            settings["applied_index"] = await self._open_durable_store(directory)
        return settings

    async def _open_durable_store(self, directory: Path) -> int:
        """Returns the store's applied index."""
        self.store.host = Host(
            self._config.max_proposal_size,
            self._node.log.warning,
            self._reports.set_notice,
            self._store_failed,
            self._reports.state_quota,
            self._reports.set_disk_room,
            self._reports.disk_status,
            log_dir=str(directory),
            addr=self._node.addr,
        )
        return int(checked("store.applied_index()", "count", await as_store(self.store.open)))

    async def reset_diverged(self, directory: Path, index: int | None) -> bool:
        """Empties a store that diverged at `index`, at most once. Returns whether the node can try to open again."""
        if self._rebuild is not None:
            return False
        self._rebuild = await Rebuild.begin(self.store, str(directory), index)
        if self._rebuild is None:
            return False

        node = self._node
        node.loggers["raft"].error(f"{node.name} {self._rebuild}", extra={"node_id": node.node_id})
        return True

    def attach(self, native: NativeNode) -> Applier:
        """Connects the store to the engine's node, which has just opened. Returns its applier, which is not running."""
        node = self._node
        self._reports.node_opened()
        status = native.status()
        self.services.attach(native, status)

        applier = Applier(
            native,
            node.log,
            self.store,
            self._config.on_apply_error == "stop",
            node.bridge.waiters,
            held_index=status.held_index,
            on_progress=self.services.on_progress,
            durations=node.measures.apply,
            spans=self._spans,
            tasks=node.tasks,
            set_notice=self._reports.set_notice,
            tracebacks=TracebackLog(node.log, set_notice=self.services.note_exceptions),
        )
        applier.has_started = False
        node.applier = applier

        if self.store.queries_on_thread:
            scheduler = applier.scheduler
            patience = hung_program_of(self._config)
            damage = partial(store_damage, node)
            scheduler.read_on(
                QueryThreads(
                    patience, scheduler, applier.decimal_context, damage, node.explain, node.log, self.store.isolation
                )
            )
        queries_class = ThreadQueries if self.store.queries_on_thread else LoopQueries
        self._queries = queries_class(native, self.store.query, applier, node.log)
        return applier

    def start_checks(self) -> None:
        """Starts the tasks that find out when the store has caught up, and when it is ready for the switch."""
        node = self._node
        readiness = watch_readiness(node, self.services.wait_for_state)
        self._background.append(node.spawn("readiness", "the readiness check", readiness))
        if self.store.switch_version and node.directory is not None:
            checks = check_until_switch(self.store, Path(node.directory), node.native)
            self._background.append(node.spawn("switch_check", "the switch check", checks))

    # ---- serving -----------------------------------------------------------------------------------------------------

    async def begin_serving(self, applier: Applier) -> None:
        """Makes the store ready for its first request. The applier's task awaits this before it runs the applier."""
        await self.services.before_serving(applier)
        self._store_is_ready = True
        self._report_serving(applier)

    def on_listening(self) -> None:
        """Called when the engine has restored the snapshot and accepts connections."""
        applier = self._node.applier
        assert applier is not None
        applier.has_started = True
        self._report_serving(applier)

    def _report_serving(self, applier: Applier) -> None:
        if self._store_is_ready and applier.has_started and not self.serving.done():
            self.serving.set_result(None)

    def on_request(self, record: Record) -> None:
        """Passes a request of the engine to the applier, or a query to the store."""
        applier = self._node.applier
        assert applier is not None and self._queries is not None

        if record.kind == EVENT_APPLY:
            format = _FIRST_FORMAT
            if self.store.format > _FIRST_FORMAT:  # the record then ends with the active format
                format = int.from_bytes(record.data[-4:], "little")
            applier.put(ApplyRequest(record.token, record.count, record.data, record.version, record.index, format))
        elif record.kind == EVENT_PREPARE:
            applier.put(PrepareRequest(record.token, record.count, record.data, record.version, time.monotonic()))
        elif record.kind == EVENT_QUERY:
            is_watch = record.count != 0
            if is_watch and self.store.watched is not None:
                self.store.watched.add(record.token, record.data)
            wait = math.inf if record.index == _NO_WAIT_LIMIT else record.index / 1e6
            more_follow = bool(self._node.bridge.records)
            self._queries.put(record.token, record.data, record.term, wait, is_rerun=is_watch, more_follow=more_follow)
        elif record.kind == EVENT_QUERY_CANCELLED:
            self._queries.cancel(record.token)
        elif record.kind == EVENT_SNAPSHOT:
            applier.put(SnapshotRequest(record.token, record.index))
        elif record.kind == EVENT_RESTORE:
            applier.put(RestoreRequest(record.token, record.index))
            self.services.note_restore(record.index)
        elif record.kind == EVENT_DIGEST:
            applier.put(DigestRequest(record.token, record.index, record.data))

    def shares(self) -> list[ShareStatus]:
        """Returns the shares of memory and disk that the engine does not know."""
        memory = self.plan.memory
        return [
            *(self.store.shares() if isinstance(self.store, ShareOwner) else ()),
            ShareStatus("memory", "runtime", memory.runtime, self._memory_at_start),
            ShareStatus("memory", "total", memory.total, resident_memory()),
        ]

    # ---- failing and closing -----------------------------------------------------------------------------------------

    def _store_failed(self, error: Exception) -> None:
        applier = self._node.applier
        if applier is not None and not applier.has_ended:
            self._node.log.critical("stopped, because its store failed: %s", error)
            applier.failed(error)
            applier.stop()

    def explain(self, error: RaftError, fault: BaseException | None) -> RaftError:
        """Adds the store's fault, or advice, to the error that has stopped the node."""
        if self._rebuild is not None:
            error = self._rebuild.explain(error, fault)
        return self.services.explain(error, fault)

    async def stop_queries(self, timeout: float) -> None:
        if self._queries is not None:
            await self._queries.stop(timeout)

    async def close(self, error: RaftError | None) -> None:
        """Closes the store. If startup is still waiting for it, that fails with `error`."""
        if not self.serving.done():
            if self._node.native_or_none is None:
                self.serving.cancel()  # startup raises its own error
            else:
                self.serving.set_exception(error or self._node.closed_during_startup())

        for task in self._background:
            task.cancel()
        await self.services.close()
