"""Batches reads and submits them to the library. Used on the home loop only.

Reads made in the same event loop iteration share one request. If a caller reads sequentially, each read is submitted
immediately.

A request confirms every read that started before it was submitted. As in `proposals.py`, a rejection reaches the caller
in a later loop iteration.
"""

import asyncio
import time

from .._errors import RaftError, plain_copy
from .._ffi.node import NativeNode
from .completions import TOKENS, Waiters


class Barrier:
    """One request, and the reads that share it. It acts as the request's future, and forwards the outcome to theirs."""

    __slots__ = ("futures", "submitted_at")

    def __init__(self) -> None:
        self.futures: list[asyncio.Future[None]] = []
        #: The `time.monotonic()` from which its timeout counts.
        self.submitted_at = 0.0

    def done(self) -> bool:
        return False

    def set_result(self, _: bytes) -> None:
        for future in self.futures:
            if not future.done():
                future.set_result(None)

    def set_exception(self, error: BaseException) -> None:
        for future in self.futures:
            if not future.done():
                future.set_exception(plain_copy(error) if isinstance(error, RaftError) else error)


class Readers:
    """Collects reads and submits one request per distinct timeout in each event loop iteration.

    If a caller reads sequentially, each read is submitted immediately.
    """

    __slots__ = ("_is_sequential", "_loop", "_node", "_reads", "_waiters", "_waiting")

    def __init__(self, loop: asyncio.AbstractEventLoop, waiters: Waiters, node: NativeNode) -> None:
        self._loop = loop
        self._waiters = waiters
        self._node = node
        #: The barriers that have not been submitted, by timeout. A flush is scheduled whenever this is not empty.
        self._waiting: dict[int, Barrier] = {}
        #: The number of reads that share them.
        self._reads = 0
        #: Whether the last iteration had a single read and nothing else pending, which indicates a sequential caller.
        self._is_sequential = False

    def put(self, timeout_ms: int) -> asyncio.Future[None]:
        """Returns a future that resolves once this node has applied everything acknowledged before this call."""
        future: asyncio.Future[None] = self._loop.create_future()
        self.next_barrier(timeout_ms).futures.append(future)
        return future

    def next_barrier(self, timeout_ms: int) -> Barrier:
        """Returns the barrier for a read that starts now. Add a future to it before the next `await`."""
        barrier = self._waiting.get(timeout_ms)
        if barrier is not None:
            self._reads += 1
            return barrier

        barrier = Barrier()
        if not self._waiting:
            if self._is_sequential and not len(self._waiters):
                self._submit(barrier, timeout_ms)
                return barrier
            self._loop.call_soon(self._flush)
        self._waiting[timeout_ms] = barrier
        self._reads += 1
        return barrier

    def _flush(self) -> None:
        waiting = self._waiting
        self._is_sequential = self._reads == 1 and not len(self._waiters)
        self._waiting = {}
        self._reads = 0
        for timeout_ms, barrier in waiting.items():
            if not all(future.cancelled() for future in barrier.futures):
                self._submit(barrier, timeout_ms)

    def _submit(self, barrier: Barrier, timeout_ms: int) -> None:
        barrier.submitted_at = time.monotonic()
        pending = self._waiters.pending
        token = TOKENS.one()
        pending[token] = barrier
        try:
            self._node.read(token, timeout_ms)
        except BaseException as error:
            pending.pop(token, None)
            self._loop.call_soon(barrier.set_exception, error)
            if not isinstance(error, Exception):
                raise
