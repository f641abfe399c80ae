"""Keeps a client's new queries from blocking the transfers of its large results.

A node takes one connection's queries in order, and only 64 at a time. New queries can wait there for the memory that
open cursors hold, so the requests for those cursors' batches must not be queued behind them. While a client has a
transfer, it therefore keeps all but a few unanswered queries to itself, and withdraws those that it has already sent.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Final
from weakref import WeakKeyDictionary

from ..._client.caller import Caller
from ..._errors import RaftTimeout
from ..._util.cancel_scope import finishes

_MAX_SENT_QUERIES: Final = 32


class QueryWindow:
    """The unanswered queries of one client on one event loop."""

    def __init__(self) -> None:
        self._sent = self._transfers = 0
        #: The queries that were sent beyond the limit, oldest first.
        self._excess: dict[asyncio.Task[bytes], None] = {}
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def send(self, ask: Callable[[], Coroutine[Any, Any, bytes]], time_left: Callable[[], float | None]) -> bytes:
        """Returns the reply of `ask()`, which is called again if its query was withdrawn."""
        while True:
            if self._waiting or (self._transfers and self._sent >= _MAX_SENT_QUERIES):
                await self._wait(time_left())
            else:
                self._sent += 1
            try:
                if self._sent - len(self._excess) <= _MAX_SENT_QUERIES:
                    return await ask()
                task = asyncio.create_task(ask())
                self._excess[task] = None
                try:
                    if await finishes(task):
                        return task.result()
                finally:
                    del self._excess[task]
            finally:
                self._sent -= 1
                self._admit()

    @contextlib.contextmanager
    def transfer(self) -> Iterator[None]:
        self._transfers += 1
        for task in list(self._excess)[::-1][: max(0, self._sent - _MAX_SENT_QUERIES)]:
            task.cancel()
        try:
            yield
        finally:
            self._transfers -= 1

    async def _wait(self, limit: float | None) -> None:
        """Waits until `_admit` has counted the query as sent."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        self._admit()
        try:
            await asyncio.wait([turn], timeout=limit)
            if not turn.done():
                raise RaftTimeout(
                    "the query timed out behind this client's large results; send fewer queries at a time, or pass a "
                    "larger timeout="
                )
        except BaseException:
            if not turn.cancel():
                self._sent -= 1
                self._admit()
            raise

    def _admit(self) -> None:
        while self._waiting and self._sent < _MAX_SENT_QUERIES:
            if not (turn := self._waiting.popleft()).done():
                self._sent += 1
                turn.set_result(None)


_WINDOWS: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, WeakKeyDictionary[Caller, QueryWindow]]] = (
    WeakKeyDictionary()
)


def window_of(caller: Caller) -> QueryWindow:
    loop = asyncio.get_running_loop()
    try:
        return _WINDOWS[loop][caller]
    except KeyError:
        return _WINDOWS.setdefault(loop, WeakKeyDictionary()).setdefault(caller, QueryWindow())
