"""Runs the typed queries of a node's own process in batches.

The queries that share a read barrier also share its wake-up, its deadline and one trip to a worker thread. Each caller
waits for a single future.

Invariant: a query joins a batch only while its barrier could still confirm a new read (`Readers.next_barrier`).
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from contextvars import Context
from functools import partial

from .._apply.query import Query, Work
from .._apply.query_queue import NO_DEADLINE, Ticket
from .._apply.query_threads import SLOW_QUERY_ADVICE
from .._bridge.reads import Barrier
from .._errors import OverloadTimeout, RaftError, RaftTimeout, plain_copy
from .._ffi.timeouts import span
from .read import busy_store_error, damaged_store_error
from .running import RunningNode


class QueryBatches:
    """Collects the queries of one open node. Used on its home loop only."""

    def __init__(self, node: RunningNode) -> None:
        self.node = node
        self._readers = node.readers or node.open_readers()
        assert node.applier is not None
        self._applier = node.applier
        #: The queries that wait for each barrier.
        self._waiting: dict[Barrier, list[Query]] = {}

    def put(self, work: Work, method: str, path: bytes, data: bytes, timeout_ms: int) -> asyncio.Future[bytes | None]:
        """Returns a future for the result of `work`, which runs once all previously acknowledged writes are applied."""
        loop = self.node.home
        barrier = self._readers.next_barrier(timeout_ms)
        queries = self._waiting.get(barrier)
        if queries is None:
            passed: asyncio.Future[None] = loop.create_future()
            limit = span(timeout_ms, self.node.request_timeout)
            # The batch may outlive this caller, so it must not keep the caller's context variables.
            passed.add_done_callback(partial(self._barrier_ended, barrier, limit), context=Context())
            barrier.futures.append(passed)
            queries = self._waiting[barrier] = []

        future: asyncio.Future[bytes | None] = loop.create_future()
        context = self._applier.decimal_context.query_context()
        queries.append(Query(work, method, path, data, future, context))
        return future

    def _barrier_ended(self, barrier: Barrier, limit: float | None, passed: asyncio.Future[None]) -> None:
        queries = self._waiting.pop(barrier)
        if (error := passed.exception()) is not None:
            for query in queries:
                query.fail(plain_copy(error) if isinstance(error, RaftError) else error)
            return

        ticket = NO_DEADLINE
        if limit is not None:
            ticket = Ticket.before_deadline(time.monotonic(), barrier.submitted_at + limit)
        for query in queries:
            query.ticket = ticket

        try:
            self._run(queries)
        finally:  # also after Ctrl-C
            unfinished = [query for query in queries if not query.future.done()]
            if unfinished and limit is not None:
                self._set_deadline(unfinished, ticket.start_by, barrier.submitted_at, limit)

    def _run(self, queries: list[Query], _: object = None) -> None:
        scheduler = self._applier.scheduler
        if scheduler.busy:
            scheduler.postpone(partial(self._run, queries))
        elif (fault := self._applier.fault) is not None:
            for query in queries:
                query.fail(damaged_store_error(self.node, fault))
        else:
            assert scheduler.threads is not None
            scheduler.threads.run(queries)

    def _set_deadline(self, queries: list[Query], start_by: float, begun: float, limit: float) -> None:
        """Starts one timer for all the queries. It keeps none of their results in memory."""
        unfinished = {query.future: query for query in queries}
        timer: asyncio.TimerHandle

        def skip_waiting() -> None:
            nonlocal timer
            timer = self.node.home.call_later(begun + limit - time.monotonic(), expire)
            if not self._applier.scheduler.delays_queries:
                for query in filter(Query.is_waiting, unfinished.values()):
                    self._skip(query)

        def expire() -> None:
            for query in unfinished.values():
                query.fail(self._timeout_error(query, limit))

        def finished(future: asyncio.Future[bytes | None]) -> None:
            del unfinished[future]
            if not unfinished:
                timer.cancel()

        timer = self.node.home.call_later(start_by - time.monotonic(), skip_waiting)
        for future in unfinished:
            future.add_done_callback(finished)

    def _skip(self, query: Query) -> None:
        text = (
            f"the cluster is overloaded: {query.name} was not run, because it waited behind other queries on "
            f"{self.node.name} until shortly before its deadline; send fewer or cheaper queries, or retry with backoff"
        )
        query.fail(OverloadTimeout(text, committed=False, retryable=True))
        with suppress(RaftError):  # the node is stopping
            self.node.native.skip_query()

    def _timeout_error(self, query: Query, limit: float) -> RaftTimeout:
        if self._applier.scheduler.busy and not query.begun:
            return busy_store_error(self.node, limit)
        text = f"{query.name} did not finish within {limit:g} s on {self.node.name}; {SLOW_QUERY_ADVICE}"
        return RaftTimeout(text, committed=False)
