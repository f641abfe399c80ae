"""Starts a node: opens its store, opens the engine's node on a thread, and waits until both are serving."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from .._apply.replies import text_of
from .._bridge.open_node import Opening
from .._bridge.routing import Source
from .._errors import (
    Closed,
    DirectoryInUse,
    RaftError,
    RaftTimeout,
    StateDiverged,
)
from .._ffi.logs import LEVEL_POLL_INTERVAL_S, level_name
from .._ffi.node import NativeNode
from .._model.config import Config
from .._model.paths import expand_path, resolved
from .._util.cancel_scope import shielded
from .._util.monkey_patching import uses_gevent
from .directory_conflict import DirectoryConflict, WorkerDismissed
from .running import RunningNode
from .shutdown import Shutdown
from .stop_state import Phase, Reason
from .store_host import StoreHost


class Startup:
    """The start of one run of a node. It has its own task, so that a cancelled caller leaves nothing half open."""

    def __init__(
        self,
        source: Source,
        node: RunningNode,
        host: StoreHost,
        shutdown: Shutdown,
        config: Config,
        peers: Mapping[int, str] | None,
        before_open: Callable[[Path], Awaitable[None]],
        conflict: DirectoryConflict,
    ) -> None:
        """`source` receives the node's records. `before_open` is awaited with the node's directory."""
        self._source = source
        self._node = node
        self._host = host
        self._shutdown = shutdown
        self._config = config
        self._peers = peers
        self._before_open = before_open
        self._conflict = conflict

        #: The lowest level at which the engine emits log records.
        self._log_level = level_name(node.loggers)
        #: The exception that kept the node from opening.
        self._failure: BaseException | None = None
        #: Whether `wait` has raised, and has therefore closed the node.
        self.was_aborted = False

        self._task_has_run = False
        node.bridge.register(source)
        self._task = node.create_task(self._run())
        self._task.add_done_callback(self._on_done)

    async def wait(self, limit: float | None) -> None:
        """Returns once the node has restored its snapshot and is listening. If this raises, it closes the node."""
        try:
            async with asyncio.timeout(limit):
                await shielded(self._task)
        except GeneratorExit:
            raise  # the event loop is gone, so nothing can be awaited
        except BaseException as error:
            await self._abort()
            if isinstance(error, WorkerDismissed):
                raise SystemExit(0) from None  # gunicorn would take an error for a failed boot, and shut down
            is_from_node = error is self._failure or isinstance(error, RaftError)
            if isinstance(error, TimeoutError) and not is_from_node:
                raise RaftTimeout(f"{self._node.name} did not start within {limit:g} s; it was closed") from None
            raise

    async def _abort(self) -> None:
        """Waits a limited time for the node to close, so that a caller that retries finds the directory free."""
        node = self._node
        self.was_aborted = True
        if node.ended.is_set():
            return

        self._shutdown.close_gracefully(0)
        limit = node.request_timeout
        if node.stop.phase is Phase.FINAL_SNAPSHOT:
            limit += self._config.shutdown_snapshot_timeout
        with contextlib.suppress(TimeoutError):  # the disk is slow, and closing continues in the background
            await node.ended.wait(limit)

    async def _run(self) -> None:
        self._task_has_run = True
        node = self._node
        sources = node.bridge.sources
        if uses_gevent():
            node.log.warning(
                "gevent has monkey-patched this process, so slow queries and disk writes block all of its greenlets; "
                "run the node in a process of its own, such as `raftify_cli serve`, and connect to it as a client"
            )

        sources.starts()
        try:
            native = await self._open()
        except BaseException as error:
            self._failure = error
            sources.started()
            # After a close, callers waiting for the node to stop get no error.
            reason = error if isinstance(error, RaftError) and not node.stop.has_begun else None
            await self._shutdown.end(reason)
            raise

        node.attach(native)
        applier = self._host.attach(native)
        self._shutdown.supervise(applier, native)
        self._host.start_checks()
        sources.attach(native.number, self._source)
        sources.started()
        self._report_periodically(native)

        if node.stop.reason.peek() is Reason.CLOSED:
            self._shutdown.begin_close(0)  # the close came before the engine had a node
        await self._host.serving
        if node.stop.reason.peek() in (Reason.CLOSED, Reason.STORE_FAILED):
            # The node also closes itself when its store fails, and then has a reason to report.
            failure = await node.ended.wait() if applier.fault is not None else None
            raise failure or node.closed_during_startup()

    async def _open(self) -> NativeNode:
        """Opens the store, and then the node in the engine. From then on, the node holds its directory."""
        node = self._node
        name = f"node-{node.node_id}"
        log_dir = expand_path("log_dir", self._config.log_dir, holding=name)
        directory = resolved(Path(log_dir, name))
        await self._before_open(directory)

        while not node.stop.has_begun:
            has_read_store = False
            try:
                store_settings = await self._host.open(directory, self._conflict.check_free)
                has_read_store = self._host.store.is_durable
                return await self._open_engine(directory, {"log_dir": log_dir, **store_settings})
            except DirectoryInUse as error:
                await self._conflict.resolve(directory, error, has_read_store=has_read_store)
        raise node.closed_during_startup()

    async def _open_engine(self, directory: Path, settings: Mapping[str, object]) -> NativeNode:
        node = self._node
        if node.stop.has_begun:
            raise node.closed_during_startup()

        opening = Opening(
            node.bridge.runtime,
            node.bridge.queue,
            self._config,
            node.node_id,
            node.addr,
            self._peers,
            self._host.store,
            self._host.plan,
            directory,
            {"log_level": self._log_level, **settings},
        )
        try:
            native = await node.bridge.open(opening)
        except StateDiverged as error:
            if not await self._host.reset_diverged(directory, error.index):
                raise
            return await self._open()

        node.directory = str(directory)
        return native

    def _on_done(self, task: asyncio.Task[None]) -> None:
        """Passes the outcome to the calls that arrived during startup."""
        node = self._node
        error = node.closed_during_startup() if task.cancelled() else task.exception()
        if error is None or isinstance(error, RaftError):
            node.started.set(error)
        else:
            failure = Closed(f"{node.name} did not start: {text_of(error)}")
            failure.__cause__ = error
            node.started.set(failure)

        if task.cancelled() and not self._task_has_run:
            # The event loop is shutting down. The bridge is torn down when the closed loop is detected.
            node.events.end(None)
            node.ended.set(None)

    def _report_periodically(self, native: NativeNode) -> None:
        """Tells the engine what changes without notice: the levels of the loggers, and the use of the shares."""
        if self._node.stop.phase >= Phase.CLOSING_STORE:
            return
        self._node.home.call_later(LEVEL_POLL_INTERVAL_S, self._report_periodically, native)

        with contextlib.suppress(RaftError):  # the node has stopped
            if (level := level_name(self._node.loggers)) != self._log_level:
                native.set_log_level(level)
                self._log_level = level
            native.report_shares(self._host.shares())
