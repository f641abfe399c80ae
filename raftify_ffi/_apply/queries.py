"""Serves queries to a node's store from clients, other processes and watches.

Queries do not go through the log. The library does not block on a reply, and times a query out at its deadline
regardless of what happens here. It then cancels the query, as it does when the caller disconnects or gives up.

Invariants:

- A query never sees a partly applied command. Commands continue while an async query is suspended.
- Any exception from a query is the reply to its caller. It stops neither the node nor the event loop.
- Serving yields to the event loop after 5 ms. Queries on a replicated class run on threads.
- A query that waits behind others for longer than its ticket allows is skipped, and its caller gets `Overloaded`.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from .._errors import Closed, RaftError, Refused
from .._ffi.logs import NodeLog
from .._ffi.node import NativeNode
from .._model.store import contiguous_bytes
from .._util.tracebacks import drop_tracebacks
from .applier import Applier
from .query import Query
from .query_line import QueryLine, QuerySkipped, Ticket, current_ticket
from .query_threads import QueryThreads
from .replies import text_of
from .scheduler import TURN_SECONDS

_LATE_CHECK_INTERVAL_S: Final = 0.02
#: How many queries for the event loop are taken from the line at a time.
_MAX_BATCH_QUERIES: Final = 64


class Queries:
    """Answers the queries of one node. Used on the home loop only."""

    def __init__(self, node: NativeNode, query: Callable[..., Any], applier: Applier, log: NodeLog) -> None:
        self._node = node
        self._query = query
        self._applier = applier
        self._log = log
        self._loop = asyncio.get_running_loop()
        #: Queries that have not started, by token.
        self._waiting: dict[int, tuple[Ticket, bytes]] = {}
        #: Their order, if they run on the event loop. The threads have their own line.
        self._line: QueryLine[int] = QueryLine(self._waiting.__contains__)
        #: The queries that had to wait for a thread, by token.
        self._queued: dict[int, tuple[Ticket, Query]] = {}
        self._late_check: asyncio.TimerHandle | None = None
        #: Whether a call to `_serve` is scheduled.
        self._called = False
        #: The tasks of async queries, and the futures of queries on threads, by token.
        self._running: dict[int, asyncio.Future[Any]] = {}
        #: The queries on threads, by their bytes. The state cannot change before such a query is done, so an
        #: equal query shares its result instead of building a copy.
        self._shared: dict[bytes, Query] = {}

    def put(self, token: int, data: bytes, ticket: Ticket, *, more_follow: bool) -> None:
        """Accepts a query from the library. `more_follow` says that further records have arrived with it.

        It starts immediately, unless a store method is in progress, or it must take turns with those.
        """
        self._waiting[token] = ticket, data
        if self._applier.scheduler.threads is None:
            self._line.put(ticket, token)

        if not self._called:
            if more_follow:
                self._serve_soon()
            else:
                self._serve()
        if self._late_check is None and self._waiting:
            self._check_late_soon()

    def cancel(self, token: int) -> None:
        """Drops a query that no caller is waiting for, or cancels it if it has started."""
        self._waiting.pop(token, None)
        self._queued.pop(token, None)
        if (running := self._running.get(token)) is None:
            return
        if any(future is running and other != token for other, future in self._running.items()):
            del self._running[token]
        else:
            running.cancel()

    def _check_late_soon(self) -> None:
        if self._late_check is None:
            self._late_check = self._loop.call_later(_LATE_CHECK_INTERVAL_S, self._skip_late)

    def _skip_late(self) -> None:
        self._late_check = None
        if not self._applier.scheduler.delays_queries:
            now = time.monotonic()
            late = [token for token, (ticket, _) in self._waiting.items() if ticket.start_by <= now]
            for token, (ticket, query) in self._queued.items():
                if ticket.start_by <= now and query.is_waiting():
                    late.append(token)
            for token in late:
                self.cancel(token)
                self._skip(token)

        self._line.drop_ended()
        if self._waiting or self._queued:
            self._check_late_soon()

    def _skip(self, token: int) -> None:
        with suppress(RaftError):  # the node is stopping, which also ends the query
            self._node.skip_query(token)

    def _serve_soon(self) -> None:
        self._called = True
        self._loop.call_soon(self._serve)

    def _serve(self, _: object = None) -> None:
        self._called = False
        scheduler, ends = self._applier.scheduler, time.monotonic() + TURN_SECONDS
        while self._waiting:
            if self._applier.has_ended:
                self._waiting.clear()
            elif scheduler.busy:
                self._called = scheduler.postpone(self._serve)
                return
            elif time.monotonic() > ends:
                self._serve_soon()
                return
            elif scheduler.threads is not None:
                self._run_on(scheduler.threads)
            elif scheduler.postpone_queries(self._serve):
                self._called = True
                return
            else:
                self._run_on_loop(ends)

    def _run_on_loop(self, ends: float) -> None:
        """Starts the next queries on the event loop, until the time `ends`."""
        begun = now = time.monotonic()
        taken = deque(self._line.take(_MAX_BATCH_QUERIES, now))
        if not taken:
            return

        # Consecutive queries of one caller are charged together.
        durations = []
        charged, since = taken[0][0], now
        try:
            while taken and now <= ends:
                ticket, token = taken.popleft()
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
            self._line.put_back(taken, now)

        durations.append((charged, now - since))
        for ticket, seconds in durations:
            self._line.charge(ticket, seconds)
        self._applier.scheduler.queries_ran(begun)

    def _run_on(self, threads: QueryThreads) -> None:
        """Passes all waiting queries to the threads."""
        passed, new = [], []
        for token, (ticket, data) in self._waiting.items():
            query = self._shared.get(data)
            if query is None or query.future.done():
                context = self._applier.decimal_context.query_context()
                query = Query(self._query, "", b"", data, self._loop.create_future(), context, ticket)
                self._shared[data] = query
                new.append(query)
            self._running[token] = query.future
            passed.append((token, ticket, query))
        self._waiting.clear()

        try:
            threads.run(new)
        finally:  # also after Ctrl-C
            for token, ticket, query in passed:
                answer = self._running[token]
                if answer.done():
                    self._ended(token, query.data, answer)
                else:
                    answer.add_done_callback(partial(self._ended, token, query.data))
                del answer  # it may hold an error, whose traceback holds this frame

                if query.is_waiting():
                    self._queued[token] = ticket, query
                    self._check_late_soon()
                    if ticket is not query.ticket:
                        threads.share(query, ticket)

    def _begin(self, token: int, ticket: Ticket, data: bytes) -> None:
        """Starts a query on the event loop."""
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

    def _ended(self, token: int, query: bytes, answer: asyncio.Future[Any]) -> None:
        self._queued.pop(token, None)
        shared = self._shared.get(query)
        if shared is not None and shared.future.done():
            del self._shared[query]
        if self._running.pop(token, None) is None or answer.cancelled():
            return
        if (error := answer.exception()) is not None:
            self._failed(token, error)
        else:
            self._reply(token, answer.result(), failed=False)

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
        except QuerySkipped as error:
            drop_tracebacks(error)
            self._skip(token)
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

    def _failed(self, token: int, error: BaseException) -> None:
        threads = self._applier.scheduler.threads
        if isinstance(error, Closed) and threads is not None and threads.is_stopped:
            return  # the query did not fail: the node is stopping, and the caller will ask another one
        text = text_of(error)
        if isinstance(error, Refused):
            try:
                text = error.to_text()
            except Exception:
                pass  # the application's subclass of `Refused` failed to serialize
        else:
            self._log.debug("a query raised %s", text, exc_info=error)
            self._applier.tracebacks.report("a query", error)
        drop_tracebacks(error)
        self._reply(token, text.encode("utf-8", "replace"), failed=True)

    def _reply(self, token: int, data: bytes, *, failed: bool) -> None:
        try:
            self._node.answer(token, data, failed=failed)
        except RaftError:
            pass  # the node is stopping, which also ends the query

    async def stop(self, seconds: float) -> None:
        """Cancels the running async queries and waits for them to finish."""
        self._waiting.clear()
        if self._late_check is not None:
            self._late_check.cancel()
        for running in self._running.values():
            running.cancel()
        if self._running:
            await asyncio.wait(self._running.values(), timeout=seconds)
