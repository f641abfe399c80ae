"""Stops a node. `Shutdown._stop_node` has the sequence, and `stop_state.py` its phases.

A stop begins with `close_gracefully`, with `begin_close`, which skips the final snapshot, or with `on_engine_stopped`.
If the home loop is blocked or closed, the node is shut down without it.
"""

import asyncio
import contextlib
import warnings
from functools import partial
from typing import Final, NamedTuple

from .._apply.applier import Applier
from .._apply.replies import text_of
from .._bridge.cross_loop import stands_still
from .._bridge.routing import Source
from .._errors import RaftError, Removed
from .._ffi.node import NativeNode
from .._ffi.timeouts import milliseconds
from .._model.config import DEFAULT_DRAIN_TIMEOUT_S, Config
from .._model.status import Role
from .._util.cancel_scope import cancel_all
from .._util.latch import Latch
from .._util.threads import EXIT_TIMEOUT_S, in_thread, tell
from .running import RunningNode
from .stop_state import Phase, Reason
from .store_host import StoreHost

#: How many extra seconds to wait for the engine after the deadline of a close.
_CLOSE_SLACK_S: Final = 2.0
#: The deadline of a close after the store has failed, or while the event loop ends.
_URGENT_CLOSE_S: Final = 1.0
#: How long a graceful stop during startup waits for the node to restore its snapshot.
_RESTORE_TIMEOUT_S: Final = 1.0


class _Timeouts(NamedTuple):
    """The seconds that a graceful stop has for its final snapshot, and then for the engine."""

    snapshot: float
    engine: float | None


class Shutdown:
    """The end of one run of a node. `source` is the object that represents the node on its bridge."""

    def __init__(self, source: Source, node: RunningNode, host: StoreHost, config: Config) -> None:
        self._source = source
        self._node = node
        self._host = host
        self._services = host.services
        self._config = config

        self._stop = node.stop
        self._timeouts = _Timeouts(0.0, None)
        #: How many seconds a running store method has to return, once the engine has stopped.
        self._grace = config.request_timeout
        #: Set when the engine has stopped the node, to None or to its error.
        self._engine_stopped: Latch[RaftError | None] = Latch()
        self._applier_done = asyncio.Event()
        #: Whether the directory was released without the home loop. The home loop completes the shutdown if it ever
        #: runs again.
        self._is_released = False

        self._applier_task: asyncio.Task[None] | None = None
        self._stop_task: asyncio.Task[None] | None = None

    def supervise(self, applier: Applier, native: NativeNode) -> None:
        """Starts serving the store. From now on, if either the applier or the engine stops, so does the other."""
        self._applier_task = self._node.create_task(self._supervise_applier(applier))
        # The node reports a `SystemExit` of the store itself, so asyncio need not log it.
        self._applier_task.add_done_callback(lambda task: task.cancelled() or task.exception())
        self._stop_task = self._node.create_task(self._stop_node(applier, native))

    async def _stop_node(self, applier: Applier, native: NativeNode) -> None:
        """This task lasts as long as the node, because `asyncio.run` waits only for the tasks that it has cancelled."""
        error = None
        try:
            await _wait_past_cancellation(self._stop.reason)

            if self._stop.phase is Phase.FINAL_SNAPSHOT:
                await self._take_final_snapshot()
            if self._stop.phase is Phase.FINAL_SNAPSHOT:  # nothing has cut the snapshot short
                self.begin_close(self._timeouts.engine)

            engine_error = await _wait_past_cancellation(self._engine_stopped)
            error = self._save_outcome(applier, engine_error)

            await self._stop_store(applier)
            if not self._is_released:
                await self._services.after_stop(applier, max(self._grace, _URGENT_CLOSE_S))
            await in_thread(native.free, is_essential=True)
        except asyncio.CancelledError:
            # The event loop is shutting down, so do the rest without awaiting.
            self.close_hard()
            raise
        finally:
            self._node.bridge.sources.detach(native.number)
            await self.end(error)

    # ---- noticing that the node must stop ----------------------------------------------------------------------------

    async def _supervise_applier(self, applier: Applier) -> None:
        """Closes the node if the applier exits first, because commands would no longer be applied."""
        was_cancelled = False

        def stop_gracefully() -> bool:
            # `asyncio.run` cancels all remaining tasks at the same time, and so do some signal handlers.
            nonlocal was_cancelled
            if was_cancelled or not self._services.takes_final_snapshot or self._stop.phase >= Phase.CLOSING_ENGINE:
                return False
            was_cancelled = True
            self.close_gracefully(_URGENT_CLOSE_S)
            return True

        applier.outlives_cancellation = stop_gracefully
        try:
            await self._host.begin_serving(applier)
            await applier.run()
            if was_cancelled:
                raise asyncio.CancelledError
        except asyncio.CancelledError:
            self._applier_done.set()
            if was_cancelled or self._stop.phase < Phase.CLOSING_STORE:
                await self._end_with_loop()
            raise
        except BaseException as error:
            applier.failed(error)
            if not isinstance(error, Exception):
                raise
        finally:
            self._applier_done.set()
            if applier.fault is not None and not applier.fault_reported:
                self.begin_close(_URGENT_CLOSE_S, Reason.STORE_FAILED)

    async def _end_with_loop(self) -> None:
        """Stops the node when the application cancels all tasks, which means that the event loop is shutting down."""
        self.begin_close(_URGENT_CLOSE_S)
        try:
            await self._node.ended.wait()
            if self._stop_task is not None:
                # Otherwise the event loop would be closed while that task still runs.
                await asyncio.wait([self._stop_task])
        finally:
            # This comes last, because it raises if warnings are treated as errors.
            warnings.warn(
                f"{self._node.name} was closed because its event loop ended; call close() before the loop ends",
                ResourceWarning,
                stacklevel=1,
            )

    # ---- beginning to stop -------------------------------------------------------------------------------------------

    @property
    def drain_timeout(self) -> float:
        """How long a stop may wait for the open transaction."""
        if self._host.store.prepare_step is None:
            return 0.0
        return DEFAULT_DRAIN_TIMEOUT_S if self._config.drain_timeout is None else self._config.drain_timeout

    def close_gracefully(self, limit: float | None, *, limits_snapshot: bool = False) -> None:
        """Takes the final snapshot if the store needs one, and then calls `begin_close(limit)`. Thread-safe.

        The snapshot may take `shutdown_snapshot_timeout`, but with `limits_snapshot` no longer than `limit`.
        """
        node = self._node
        snapshot_limit = self._config.shutdown_snapshot_timeout
        if limits_snapshot and limit is not None:
            snapshot_limit = min(snapshot_limit, limit)

        is_serving = self._stop.phase < Phase.CLOSING_ENGINE and self._may_store_commands()
        if not self._services.takes_final_snapshot or snapshot_limit <= 0 or not is_serving:
            self.begin_close(limit)
        elif not self._stop.has_begun:
            self._timeouts = _Timeouts(snapshot_limit, limit)
            self._stop.advance(Phase.FINAL_SNAPSHOT, Reason.CLOSED)
            node.discard_outboxes()

    def _may_store_commands(self) -> bool:
        """A member follows its leader, which may count on it, even while it restores its snapshot."""
        applier = self._node.applier
        return applier is not None and (applier.has_started or bool(self._node.status().peers))

    def begin_close(self, limit: float | None, reason: Reason = Reason.CLOSED) -> None:
        """Asks the engine to stop the node within `limit` seconds. Thread-safe."""
        self._stop.advance(Phase.CLOSING_ENGINE, reason)
        native = self._node.native_or_none
        if native is None:
            return
        if limit is not None:
            self._grace = limit

        try:
            native.close(milliseconds(limit))
        except RaftError:
            return  # the node has already stopped

        if limit is not None:
            home = self._node.home
            tell(home, lambda: home.call_later(limit + _CLOSE_SLACK_S, self.on_engine_stopped, None))

    def on_engine_stopped(self, error: RaftError | None) -> None:
        """Called with CLOSED, which is the engine's last record, or if that is overdue. Thread-safe."""
        self._stop.advance(Phase.CLOSING_STORE, Reason.ENGINE_STOPPED)
        self._engine_stopped.set(error)

    # ---- the steps of `_stop_node` -----------------------------------------------------------------------------------

    async def _take_final_snapshot(self) -> None:
        """Gives up when the engine has stopped."""
        node = self._node
        snapshot = asyncio.ensure_future(self._services.before_stop(self._timeouts.snapshot))
        engine_stopped = asyncio.ensure_future(self._engine_stopped.wait())
        restore_deadline = node.home.call_later(_RESTORE_TIMEOUT_S, self._close_if_restoring)
        with contextlib.suppress(asyncio.CancelledError):  # the event loop ends
            await asyncio.wait([snapshot, engine_stopped], return_when=asyncio.FIRST_COMPLETED)
        restore_deadline.cancel()
        await cancel_all([snapshot, engine_stopped])

        if snapshot.cancelled():
            if self._stop.phase < Phase.CLOSING_STORE:
                node.log.warning(
                    "stopping without a final snapshot, because the event loop ended before close() had returned. "
                    "Start this node with the same code, and stop it again before you change a command"
                )
        elif (error := snapshot.exception()) is not None:
            node.log.warning("stopping without a final snapshot: %s", text_of(error), exc_info=error)

    def _close_if_restoring(self) -> None:
        applier = self._node.applier
        assert applier is not None
        if applier.has_started or self._stop.phase is not Phase.FINAL_SNAPSHOT:
            return

        status = self._node.status()
        if status.last_index > status.snapshot_index:
            self._node.log.warning(
                "stopping without a final snapshot, because it is still restoring the previous one. If commands were "
                "logged after that one, start this node with the same code, and stop it again before you change a command"
            )
        self.begin_close(self._timeouts.engine)

    def _save_outcome(self, applier: Applier, error: RaftError | None) -> RaftError | None:
        """Saves the final status, and returns the error that stopped the node, or None after a close."""
        node = self._node
        if error is None:
            error = node.store_failure()
        if error is not None:
            error = self._host.explain(error, applier.fault)

        last = node.save_final_status(error)
        if error is None and self._stop.reason.peek() is Reason.ENGINE_STOPPED and last.role is Role.REMOVED:
            # The node was not closed, so `terminate_on_remove` must have stopped it.
            return Removed(f"{node.name} was removed from its cluster, and terminate_on_remove is set", committed=None)
        return error

    async def _stop_store(self, applier: Applier) -> None:
        """Waits for the running store method to finish, and cancels it after the grace period."""
        assert self._applier_task is not None
        applier.stop()
        if not self._applier_done.is_set():
            await asyncio.wait([asyncio.ensure_future(self._applier_done.wait())], timeout=self._grace)
        if not self._applier_done.is_set():
            self._applier_task.cancel()
            await asyncio.wait([self._applier_task], timeout=self._grace)

        await applier.snapshots.stopped(self._grace)
        await self._host.stop_queries(self._grace)

    async def end(self, error: RaftError | None) -> None:
        """Closes the store, leaves the bridge and notifies the waiters. This also ends a node that failed to open."""
        node = self._node
        if asyncio._get_running_loop() is not node.home:
            return  # the caller is being garbage collected, and `close_hard` has ended the node

        self._stop.advance(Phase.CLOSING_STORE)
        node.events.end(error)
        try:
            await self._host.close(error)
            self._stop.advance(Phase.STOPPED)
        finally:
            try:
                await node.bridge.unregister(self._source, lambda: node.ended.set(error))
            finally:
                node.ended.set(error)
            if not node.home.is_closed():
                node.progress.set()

    # ---- waiting, and stopping without the home loop -----------------------------------------------------------------

    @property
    def is_complete(self) -> bool:
        """Whether shutdown is complete, or as complete as a loop other than the home loop can make it."""
        home_has_work = self._is_released and asyncio._get_running_loop() is self._node.home
        return self._node.ended.is_set() and not home_has_work

    async def wait(self, limit: float | None) -> None:
        """Waits for shutdown to complete after `begin_close`. If the home loop is blocked for longer than `limit`, the
        directory is released without it, and the home loop completes the shutdown when it runs again.
        """
        node = self._node
        other_loop = node.bridge.watch(asyncio.get_running_loop())
        if other_loop is None:
            await node.ended.wait()
            if self._is_released and self._stop_task is not None:
                await asyncio.wait([self._stop_task])
            return

        while True:
            try:
                await node.ended.wait(limit)
                return
            except TimeoutError:
                if await other_loop.home_runs():
                    continue
            if node.native_or_none is None:
                raise stands_still(node.home, limit or 0, None)
            await in_thread(partial(self._release_directory, node.native_or_none), is_essential=True)

    def _release_directory(self, native: NativeNode) -> None:
        """Runs on a separate thread, regardless of the home loop. The directory's next user may also take over the
        store's files, so this node applies nothing further.
        """
        self._is_released = True
        if self._node.applier is not None:
            self._node.applier.request_stop()
        self._node.log.warning("closed without its event loop, because that loop is blocked or not running")

        native.free(EXIT_TIMEOUT_S)
        self.on_engine_stopped(None)
        self._notify_other_loops()

    def close_hard(self) -> bool:
        """Closes the node without an event loop. Returns False if it could not be freed."""
        self._stop.advance(Phase.CLOSING_STORE, Reason.CLOSED)

        is_freed = True
        if (native := self._node.native_or_none) is not None:
            with contextlib.suppress(RaftError):  # the node may have stopped
                native.close(0)
            is_freed = native.free(EXIT_TIMEOUT_S)

        applier = self._node.applier
        if applier is not None and applier.scheduler.threads is not None:
            applier.scheduler.threads.end_threads()
        self._notify_other_loops()
        return is_freed

    def _notify_other_loops(self) -> None:
        """Notifies everything that is waiting for events, shutdown or startup. The home loop may be closed."""
        node = self._node
        node.events.end_from_anywhere()
        node.ended.set(self._stop.error or node.store_failure())
        node.started.set(node.closed_during_startup())


async def _wait_past_cancellation[T](latch: Latch[T]) -> T:
    """Ignores one cancellation. It means that the event loop ends, so the applier's task closes the node."""
    with contextlib.suppress(asyncio.CancelledError):
        return await latch.wait()
    return await latch.wait()
