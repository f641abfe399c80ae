"""Serves queries to a node's store from clients, other processes and watches.

Queries do not go through the log. The library does not block on a reply, and times a query out at its deadline
regardless of what happens here. It then cancels the query, as it does when the caller disconnects or gives up.

Invariants:

- A query never sees a partly applied command. Commands continue while an async query is suspended.
- Any exception from a query is the reply to its caller. It stops neither the node nor the event loop.
- A query that cannot start immediately waits in a `QueryQueue`. If that skips it, its caller gets `Overloaded`.
"""

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .._errors import RaftError, Refused
from .._ffi.logs import NodeLog
from .._ffi.node import NativeNode
from .._util.tracebacks import drop_tracebacks
from .applier import Applier
from .query_ticket import Ticket
from .replies import text_of


class Queries(ABC):
    """Answers the queries of one node, with `LoopQueries` or `ThreadQueries`. Used on the home loop only."""

    def __init__(self, node: NativeNode, query: Callable[..., Any], applier: Applier, log: NodeLog) -> None:
        self._node = node
        self._query = query
        self._applier = applier
        self._log = log
        self._loop = asyncio.get_running_loop()
        self.pauses = applier.scheduler.pauses
        #: The queries that `_serve` has not reached, by token.
        self._waiting: dict[int, tuple[Ticket, bytes]] = {}
        #: Whether a call to `_serve` is scheduled.
        self._is_due = False
        #: The tasks or futures of the other unanswered queries, by token.
        self._running: dict[int, asyncio.Future[Any]] = {}

    def put(self, token: int, data: bytes, caller: int, wait: float, *, is_rerun: bool, more_follow: bool) -> None:
        """Accepts a query that must start within `wait` seconds.

        `more_follow` says that further records have arrived with it, with which it may have to take turns.
        """
        self._add(Ticket.issue(self, time.monotonic(), wait, caller, is_rerun, token), data)
        if self._is_due:
            return
        if more_follow:
            self._serve_soon()
        else:
            self._serve()

    @abstractmethod
    def _add(self, ticket: Ticket, data: bytes) -> None:
        """Adds a query to `_waiting`."""

    def _serve_soon(self) -> None:
        self._is_due = True
        self._loop.call_soon(self._serve)

    @abstractmethod
    def _serve(self) -> None:
        """Starts the waiting queries, or arranges for them to start."""

    @abstractmethod
    def cancel(self, token: int) -> None:
        """Drops a query that no caller is waiting for, or cancels it if it has started."""

    def skip(self, ticket: Ticket, query: object) -> None:
        """Tells the library that a query has waited for too long."""
        token = ticket.token
        if token not in self._waiting and token not in self._running:
            return  # its caller has left, but shares the query with others

        self.cancel(token)
        with suppress(RaftError):  # the node is stopping, which also ends the query
            self._node.skip_query(token)

    def _failed(self, token: int, error: BaseException) -> None:
        text = text_of(error)
        if isinstance(error, Refused):
            try:
                text = error.to_text()
            except Exception:
                pass  # the application's subclass of `Refused` failed to serialize
        else:
            self._log.debug("a query raised %s", text, exc_info=error)
            if isinstance(error, Exception):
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
        for running in self._running.values():
            running.cancel()
        if self._running:
            await asyncio.wait(self._running.values(), timeout=seconds)
