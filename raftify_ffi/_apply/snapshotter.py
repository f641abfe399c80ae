"""The snapshots of one node's store: taken when the library asks for one, and restored from it.

`snapshot()` captures the state while nothing is applied, so that the snapshot is the state of
exactly one index. A task of its own writes the bytes afterwards, while commands are applied again.
"""

from __future__ import annotations

import asyncio
import logging

from .._errors import RaftError
from .._ffi.pointer import Pointer
from .._model.store import StoreMethods
from .._model.store_requests import RestoreRequest, SnapshotRequest
from . import snapshot_io
from .replies import Answers, text_of
from .scheduler import Turns


class Snapshotter:
    """Serves the library's snapshot and restore requests to one store. Its calls are awaited by the
    applier's task."""

    def __init__(
        self, node: Pointer, node_id: int, methods: StoreMethods, turns: Turns, answers: Answers, log: logging.Logger
    ) -> None:
        self._node = node
        self._node_id = node_id
        self._methods = methods
        self._turns = turns
        self._answers = answers
        self._log = log
        #: The tasks that write a captured state.
        self._writing: set[asyncio.Task[None]] = set()

    async def take(self, request: SnapshotRequest) -> None:
        """Captures the state, and begins to write it. An exception of the store means that there is
        no snapshot, and the node goes on. Raises only what must not be swallowed."""
        try:
            if self._methods.reached is not None:
                self._methods.reached(request.at)
            chunks = snapshot_io.captured(await self._turns.call(self._methods.snapshot))
        except BaseException as error:
            self._done(request, error)
            if isinstance(error, Exception) or _is_of_the_store(error):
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
        if error is not None and not isinstance(error, (asyncio.CancelledError, RaftError)):
            self._log.error(
                "node %d: no snapshot at index %d: %s",
                self._node_id,
                request.at,
                text_of(error).encode("utf-8", "replace").decode(),
                exc_info=error,
                extra={"node_id": self._node_id, "term": None, "index": request.at},
            )
        self._answers.snapshot_done(request.request, error)

    async def restore(self, request: RestoreRequest) -> None:
        """Replaces the state of the store. Raises what the store does."""
        methods, call = self._methods, self._turns.call
        if methods.restore_chunks is not None:
            await call(methods.restore_chunks, snapshot_io.Reader(self._node, request.request))
        else:
            await call(methods.restore, await snapshot_io.read_all(self._node, request.request))
        if methods.reached is not None:
            methods.reached(request.at)

    def stop(self) -> None:
        """Gives up the snapshots that are being written."""
        for writing in self._writing:
            writing.cancel()

    async def stopped(self, seconds: float) -> None:
        """Waits after `stop` until the iterators of the store have ended, for so many seconds at
        most."""
        if self._writing:
            await asyncio.wait(list(self._writing), timeout=seconds)


def _is_of_the_store(error: BaseException) -> bool:
    """Returns whether a `CancelledError` came from something that the store awaited, and not from a
    cancel of this task. Before Python 3.11 nobody can tell the two apart, and the error counts as
    meant for this task."""
    task = asyncio.current_task()
    cancelling = getattr(task, "cancelling", lambda: 1)
    return isinstance(error, asyncio.CancelledError) and cancelling() == 0
