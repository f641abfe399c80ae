"""The queries that are asked of a node's store, by clients, by other programs, and by those who watch.

They are no requests of the log: the library waits for no answer, and ends a query at its deadline
whatever happens here.

Invariants:
- A query never sees a command half done. Commands go on while an async one waits.
- Whatever a query raises is the answer to whoever has asked. It ends neither the node nor the event
  loop.
- After 5 ms of queries the event loop gets a turn. Those of a class run on threads.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from .._errors import RaftError, Refused
from .._ffi.library import lib
from .._ffi.pointer import Pointer
from .._model.call_format import name_of_call
from .._model.store import contiguous_bytes
from .applier import Applier
from .replies import text_of
from .scheduler import TURN_SECONDS


class Queries:
    """Answers the queries of one node. Used on the home loop only."""

    def __init__(
        self, node: Pointer, node_id: int, query: Callable[..., Any] | None, applier: Applier, log: logging.Logger
    ) -> None:
        self._node = node
        self._node_id = node_id
        self._query = query
        self._applier = applier
        self._log = log
        self._loop = asyncio.get_running_loop()
        #: The queries that have not begun, with their tokens.
        self._waiting: deque[tuple[int, bytes]] = deque()
        #: Whether `_serve` is going to be called.
        self._called = False
        #: The tasks of async queries.
        self._tasks: set[asyncio.Task[None]] = set()

    def put(self, token: int, data: bytes) -> None:
        """Takes a query of the library. It is answered at once unless something is half way."""
        self._waiting.append((token, data))
        if not self._called:
            self._serve()

    def _serve(self, _: object = None) -> None:
        self._called = False
        turns, ends = self._applier.turns, time.monotonic() + TURN_SECONDS
        while self._waiting:
            if self._applier.has_ended:
                self._waiting.clear()
            elif turns.busy:
                # A reader is told as soon as no method of the store is half way, and before the next
                # one begins.
                self._called = True
                reader: asyncio.Future[bool] = self._loop.create_future()
                reader.add_done_callback(self._serve)
                turns.readers.append(reader)
                return
            elif time.monotonic() > ends:
                self._called = True
                self._loop.call_soon(self._serve)
                return
            else:
                self._begin(*self._waiting.popleft())

    def _begin(self, token: int, data: bytes) -> None:
        assert self._query is not None
        threads, query = self._applier.turns.threads, self._query
        try:
            if threads is None:
                answer = query(data)
            else:
                answer = threads.run(partial(query, data), partial(name_of_call, data), ("", data))
            if threads is not None and isinstance(answer, asyncio.Future):
                answer.add_done_callback(partial(self._ended, token))
            elif inspect.isawaitable(answer):
                task = self._loop.create_task(self._finish(token, answer))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
            else:
                self._answered(token, answer)
        except KeyboardInterrupt as error:
            self._failed(token, error)
            raise
        except BaseException as error:
            # `sys.exit()` in a query, which anybody may ask, must not end the program.
            self._failed(token, error)

    def _ended(self, token: int, answer: asyncio.Future[Any]) -> None:
        if answer.cancelled():
            return
        try:
            self._answered(token, answer.result())
        except BaseException as error:
            self._failed(token, error)

    async def _finish(self, token: int, answer: Awaitable[Any]) -> None:
        try:
            self._answered(token, await answer)
        except (Exception, SystemExit) as error:
            self._failed(token, error)

    def _answered(self, token: int, answer: object) -> None:
        data = b"" if answer is None else contiguous_bytes(answer)
        if data is None:
            raise TypeError(
                f"query returned {type(answer).__name__}; it may return bytes, a contiguous buffer, or None"
            )
        self._tell(token, 0, data)

    def _failed(self, token: int, error: BaseException) -> None:
        text = text_of(error)
        if isinstance(error, Refused):
            try:
                text = error.to_text()
            except Exception:
                pass  # a class that a program has derived from `Refused` cannot say it
        else:
            extra = {"node_id": self._node_id, "term": None}
            self._log.debug("node %d: a query raised %s", self._node_id, text, exc_info=error, extra=extra)
        self._tell(token, 1, text.encode("utf-8", "replace"))

    def _tell(self, token: int, failed: int, data: bytes) -> None:
        try:
            self._node.call(lib.raftify_answer, token, failed, data, len(data))
        except RaftError:
            pass  # the node is ending, which ends the query, too

    async def stop(self, seconds: float) -> None:
        """Cancels the async queries that are under way, and waits until they have ended."""
        self._waiting.clear()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=seconds)
