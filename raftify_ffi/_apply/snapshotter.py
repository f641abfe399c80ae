"""Takes and restores snapshots of a node's store at the library's request.

`snapshot()` captures the state while nothing is being applied, so the snapshot reflects exactly one index. A separate
task then writes the bytes while commands resume.
"""

import asyncio
import traceback
from collections.abc import Callable

from .._errors import Closed, RaftError, SnapshotFailed
from .._ffi.logs import NodeLog
from .._ffi.node import NativeNode
from .._model.store_interface import Store
from .._model.store_requests import RestoreRequest, SnapshotRequest
from .._util.allocator import release_free_memory, reserve
from .._util.blame import blamed_name
from . import snapshot_io
from .pause_notice import PauseNotice
from .replies import Replies, text_of
from .scheduler import Scheduler

#: Sets a notice in the node's status. It takes the notice's key, its text, and whether it makes `health` fail.
SetNotice = Callable[[str, str, bool], None]


class Snapshotter:
    """Serves the library's snapshot and restore requests for one store. The applier's task awaits its methods."""

    def __init__(
        self,
        node: NativeNode,
        store: Store,
        scheduler: Scheduler,
        replies: Replies,
        log: NodeLog,
        set_notice: SetNotice,
    ) -> None:
        self._node = node
        self._store = store
        self._scheduler = scheduler
        self._replies = replies
        self._log = log
        self._set_notice = set_notice
        self._notice = PauseNotice(node)
        #: Set for the final snapshot of a byte-level store. An empty one may come from a placeholder behind a wrapper.
        self.rejects_empty_state = False
        #: The tasks that write a captured state.
        self._writing: set[asyncio.Task[None]] = set()

    async def take(self, request: SnapshotRequest) -> None:
        """Captures the state and starts writing it.

        If the store raises, no snapshot is taken and the node keeps running. Only exceptions that must not be swallowed
        propagate.
        """
        try:
            self._store.reached(request.at)
            with self._notice.during_pause():
                chunks = snapshot_io.captured(await self._scheduler.call(self._store.snapshot))
            if self.rejects_empty_state and chunks == b"":
                raise SnapshotFailed("the store's snapshot is empty, so it may not hold the state")
        except BaseException as error:
            self._done(request, error)
            if isinstance(error, Exception) or is_of_the_store(error):
                return
            raise
        writing = asyncio.get_running_loop().create_task(self._write(request, chunks))
        self._writing.add(writing)
        writing.add_done_callback(self._writing.discard)

    async def _write(self, request: SnapshotRequest, chunks: snapshot_io.Chunks) -> None:
        error: BaseException | None = None
        try:
            try:
                await snapshot_io.write(self._node, request.request, chunks)
            finally:
                await snapshot_io.close(chunks)
        except BaseException as raised:
            error = raised
        try:
            self._done(request, error)
            if isinstance(error, (KeyboardInterrupt, SystemExit, asyncio.CancelledError)):
                raise error
        finally:
            error = None  # the traceback of the exception holds this frame

    def _done(self, request: SnapshotRequest, error: BaseException | None) -> None:
        if error is None:
            self._set_notice("snapshot", "", False)
        elif not isinstance(error, (asyncio.CancelledError, RaftError)):
            reason = text_of(error).encode("utf-8", "replace").decode()
            text = "the snapshot at index %d failed: %s"
            self._log.error(text, request.at, reason, exc_info=error, extra={"index": request.at})
            self._set_notice("snapshot", self._failure_notice(error), False)
        self._replies.snapshot_done(request.request, error)

    def _failure_notice(self, error: BaseException) -> str:
        """The engine's task `snapshot` counts only the snapshots that it stores, and so misses failed backups.

        The monitoring port shows this text, so it omits the error's message, which may quote stored values.
        """
        field = blamed_name(error)
        cause = f"the store raised {type(error).__name__}" if field is None else f"{field} holds an invalid value"
        return (
            f"warning: the last snapshot or backup of node {self._log.node_id} failed, because {cause}. See that "
            "node's log, fix the cause, and check with `raftify_cli snapshot create`"
        )

    async def restore(self, request: RestoreRequest) -> bool:
        """Replaces the store's state. Returns False if the node has stopped meanwhile. The store's own errors propagate."""
        reader = snapshot_io.Reader(self._node, request.request)
        try:
            with self._notice.during_pause(), reserve():
                await self._scheduler.call(self._store.restore_chunks, reader)
                self._store.reached(request.at)
        except MemoryError as error:
            traceback.clear_frames(error.__traceback__)  # they hold the partly restored state
            raise MemoryError(
                "the snapshot does not fit in the memory of this process; raise its memory limit and restart the node"
            ) from error
        except Closed:
            if not reader.is_closed:
                raise
            return False
        release_free_memory()
        return True

    def stop(self) -> None:
        """Cancels the snapshot writes in progress."""
        for writing in self._writing:
            writing.cancel()

    async def stopped(self, seconds: float) -> None:
        """After `stop`, waits up to `seconds` for the store's iterators to finish."""
        if self._writing:
            await asyncio.wait(list(self._writing), timeout=seconds)


def is_of_the_store(error: BaseException) -> bool:
    """Returns whether a `CancelledError` came from something the store awaited, rather than from cancelling this task."""
    task = asyncio.current_task()
    return isinstance(error, asyncio.CancelledError) and task is not None and not task.cancelling()
