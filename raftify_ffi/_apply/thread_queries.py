"""Passes the library's queries for a replicated class to its threads."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any, Final

from .._errors import Closed, MachineFailed, RaftError
from .._ffi.logs import NodeLog
from .._ffi.node import NativeNode
from .applier import Applier
from .queries import Queries
from .query import Query
from .query_ticket import Ticket
from .replies import OUTCOME

#: A larger result is sent separately, which saves a copy.
_MAX_PACKED_RESULT_BYTES: Final = 16 << 10


class ThreadQueries(Queries):
    """Runs equal queries once, and gives the result to all their callers."""

    def __init__(self, node: NativeNode, query: Callable[..., Any], applier: Applier, log: NodeLog) -> None:
        super().__init__(node, query, applier, log)
        assert applier.scheduler.threads is not None
        self._threads = applier.scheduler.threads
        #: The unfinished queries, by their bytes. An equal query shares the result instead of building a copy.
        self._shared: dict[bytes, Query] = {}

    def _add(self, ticket: Ticket, data: bytes) -> None:
        self._waiting[ticket.token] = ticket, data

    def cancel(self, token: int) -> None:
        self._waiting.pop(token, None)
        if (running := self._running.get(token)) is None:
            return
        if any(future is running and other != token for other, future in self._running.items()):
            del self._running[token]
        else:
            running.cancel()

    def _serve(self) -> None:
        self._is_due = False
        if self._applier.has_ended:
            self._waiting.clear()
            return

        passed, new = [], []
        for token, (ticket, data) in self._waiting.items():
            query = self._shared.get(data)
            # An isolated watch must record its own reads.
            if query is None or (ticket.is_rerun and query.is_isolated) or not query.can_be_shared():
                query = self._new_query(ticket, data)
                self._shared[data] = query
                new.append(query)
            self._running[token] = query.future
            passed.append((token, ticket, query))
        self._waiting.clear()

        try:
            self._threads.run(new)
        finally:  # also after Ctrl-C
            self._reply_to_finished(passed)

    def _reply_to_finished(self, passed: list[tuple[int, Ticket, Query]]) -> None:
        """Sends the small results in one call. The unfinished queries each reply when they end."""
        packed: list[bytes] = []
        for token, ticket, query in passed:
            answer = self._running[token]
            if answer.done():
                self._ended(token, query.data, answer, packed if len(passed) > 1 else None)
            else:
                answer.add_done_callback(partial(self._ended, token, query.data))
            del answer  # it may hold an error, whose traceback holds this frame

            if ticket is not query.ticket:
                self._threads.share(query, ticket)

        if packed:
            with suppress(RaftError):  # the node is stopping, which also ends the queries
                self._node.answer_packed(b"".join(packed))

    def _new_query(self, ticket: Ticket, data: bytes) -> Query:
        future = self._loop.create_future()
        query = Query(self._query, "", b"", data, self._threads.environment, future, copy_context(), ticket)
        isolation = self._threads.isolation
        if isolation is not None and isolation.covers(data):
            query.is_isolated = True
            if ticket.is_rerun:
                query.work, query.watch = isolation.watch_work(ticket.token), ticket.token
        return query

    def _ended(self, token: int, query: bytes, answer: asyncio.Future[Any], packed: list[bytes] | None = None) -> None:
        """Replies to a query, or adds its result to `packed`."""
        shared = self._shared.get(query)
        if shared is not None and shared.future.done():
            del self._shared[query]
        if self._running.pop(token, None) is None or answer.cancelled():
            return
        if (error := answer.exception()) is not None:
            self._failed(token, error)
            return

        result = answer.result()
        if packed is not None and len(result) <= _MAX_PACKED_RESULT_BYTES:
            packed += OUTCOME.pack(token, 0, len(result)), result
        else:
            self._reply(token, result, failed=False)

    def _failed(self, token: int, error: BaseException) -> None:
        is_stopping = self._threads.is_stopped or self._applier.has_ended
        if is_stopping and isinstance(error, (Closed, MachineFailed)):
            return  # the query did not fail, and the caller will ask another node
        super()._failed(token, error)
