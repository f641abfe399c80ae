"""Batches reads and submits them to the library. Used on the home loop only.

Reads made in the same event loop iteration share one request. If a caller reads sequentially, each read is submitted
immediately.

A request confirms every read that started before it was submitted. As in `proposals.py`, a rejection reaches the caller
in a later loop iteration.
"""

from __future__ import annotations

import asyncio

from .._errors import RaftError, plain_copy
from .._ffi.node import NativeNode
from .completions import TOKENS, Waiters


class _Shared:
    """Acts as the future of one request, and forwards its outcome to all the reads that share it."""

    __slots__ = ("_futures",)

    def __init__(self, futures: list[asyncio.Future[None]]) -> None:
        self._futures = futures

    def done(self) -> bool:
        return False

    def set_result(self, _: bytes) -> None:
        for future in self._futures:
            if not future.done():
                future.set_result(None)

    def set_exception(self, error: BaseException) -> None:
        for future in self._futures:
            if not future.done():
                future.set_exception(plain_copy(error) if isinstance(error, RaftError) else error)


class Readers:
    """Collects reads and submits one request per distinct timeout in each event loop iteration.

    If a caller reads sequentially, each read is submitted immediately.
    """

    __slots__ = ("_is_sequential", "_loop", "_node", "_waiters", "_waiting")

    def __init__(self, loop: asyncio.AbstractEventLoop, waiters: Waiters, node: NativeNode) -> None:
        self._loop = loop
        self._waiters = waiters
        self._node = node
        #: Queued reads, by timeout. A flush is scheduled whenever this is not empty.
        self._waiting: dict[int, list[asyncio.Future[None]]] = {}
        #: Whether the last iteration had a single read and nothing else pending, which indicates a sequential caller.
        self._is_sequential = False

    def put(self, timeout_ms: int) -> asyncio.Future[None]:
        """Returns a future that resolves once this node has applied everything acknowledged before this call."""
        future: asyncio.Future[None] = self._loop.create_future()
        if self._waiting:
            self._waiting.setdefault(timeout_ms, []).append(future)
        elif self._is_sequential and not len(self._waiters):
            self._ask([future], timeout_ms)
        else:
            self._loop.call_soon(self._flush)
            self._waiting[timeout_ms] = [future]
        return future

    def _flush(self) -> None:
        waiting, self._waiting = self._waiting, {}
        self._is_sequential = [len(futures) for futures in waiting.values()] == [1] and not len(self._waiters)
        for timeout_ms, futures in waiting.items():
            # Skip cancelled reads.
            left = [future for future in futures if not future.done()]
            if left:
                self._ask(left, timeout_ms)

    def _ask(self, futures: list[asyncio.Future[None]], timeout_ms: int) -> None:
        asked = _Shared(futures)
        pending = self._waiters.pending
        token = TOKENS.one()
        pending[token] = asked
        try:
            self._node.read(token, timeout_ms)
        except BaseException as error:
            pending.pop(token, None)
            self._loop.call_soon(asked.set_exception, error)
            if not isinstance(error, Exception):
                raise
