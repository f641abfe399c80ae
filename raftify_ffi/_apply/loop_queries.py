"""Starts the queries of a byte store or of SQL on the event loop, and yields to other tasks after 5 ms."""

import asyncio
import inspect
import time
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from .._ffi.logs import NodeLog
from .._ffi.node import NativeNode
from .._model.store import contiguous_bytes
from .._util.tracebacks import drop_tracebacks
from .applier import Applier
from .queries import Queries
from .query_queue import QueryQueue
from .query_ticket import Ticket, current_ticket
from .scheduler import TURN_SECONDS

#: How many queries are taken from the queue at a time.
_MAX_BATCH_QUERIES: Final = 64


class LoopQueries(Queries):
    """Calls a store's sync or async `query` method."""

    def __init__(self, node: NativeNode, query: Callable[..., Any], applier: Applier, log: NodeLog) -> None:
        super().__init__(node, query, applier, log)
        #: The order of the tokens in `_waiting`.
        self._queue: QueryQueue[int] = QueryQueue(self._waiting.__contains__)

    def _add(self, ticket: Ticket, data: bytes) -> None:
        self._waiting[ticket.token] = ticket, data
        self._queue.put(ticket, [ticket.token])

    def cancel(self, token: int) -> None:
        if self._waiting.pop(token, None) is not None:
            self._queue.drop_ended()
        elif (task := self._running.get(token)) is not None:
            task.cancel()

    def _serve(self, _: object = None) -> None:
        self._is_due = False
        ends = time.monotonic() + TURN_SECONDS
        while self._waiting:
            if self._applier.has_ended:
                self._waiting.clear()
            elif self._applier.scheduler.postpone_queries(self._serve):
                self._is_due = True
                return
            elif time.monotonic() > ends:
                self._serve_soon()
                return
            else:
                self._start_batch(ends)

    def _start_batch(self, ends: float) -> None:
        """Starts the next queries, until the time `ends`."""
        begun = now = time.monotonic()
        taken = deque(self._queue.take(_MAX_BATCH_QUERIES, now))
        if not taken:
            return

        # Consecutive queries of one caller are charged together.
        durations = []
        charged, since = taken[0][0], now
        try:
            while taken and now <= ends:
                ticket, [token] = taken.popleft()
                if (waiting := self._waiting.pop(token, None)) is not None:
                    if ticket.caller != charged.caller:
                        durations.append((charged, now - since))
                        charged, since = ticket, now
                    self._begin(token, *waiting)
                    now = time.monotonic()
        except KeyboardInterrupt:
            self._serve_soon()
            raise
        finally:
            self._queue.put_back(taken, now)

        durations.append((charged, now - since))
        for ticket, seconds in durations:
            self._queue.charge(ticket, seconds)
        self._applier.scheduler.queries_ran(begun)

    def _begin(self, token: int, ticket: Ticket, data: bytes) -> None:
        try:
            answer = self._applier.decimal_context.query_context().run(self._query, data)
            if type(answer) is not bytes and inspect.isawaitable(answer):
                task = self._running[token] = self._loop.create_task(self._finish(token, ticket, answer))
                task.add_done_callback(partial(self._task_ended, token, answer))
            else:
                self._answered(token, answer)
        except KeyboardInterrupt as error:
            self._failed(token, error)
            raise
        except BaseException as error:
            # Any client can send a query, so `sys.exit()` in one must not end the process.
            self._failed(token, error)

    def _task_ended(self, token: int, answer: Awaitable[Any], _: object) -> None:
        del self._running[token]
        # A task that is cancelled before its first step has never awaited the query.
        if inspect.iscoroutine(answer):
            answer.close()
        elif isinstance(answer, asyncio.Future):
            answer.cancel()

    async def _finish(self, token: int, ticket: Ticket, answer: Awaitable[Any]) -> None:
        self._applier.decimal_context.enter()
        current_ticket.set(ticket)
        try:
            self._answered(token, await answer)
        except (Exception, SystemExit) as error:
            self._failed(token, error)
        except asyncio.CancelledError as error:
            drop_tracebacks(error)  # this task keeps the error
            raise

    def _answered(self, token: int, answer: object) -> None:
        data = b"" if answer is None else contiguous_bytes(answer)
        if data is None:
            raise TypeError(f"query must return bytes, a contiguous buffer or None, not {type(answer).__name__}")
        self._reply(token, data, failed=False)

    async def stop(self, seconds: float) -> None:
        self._queue.clear()
        await super().stop(seconds)
