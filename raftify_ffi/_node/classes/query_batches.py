"""Runs the typed queries of a node's own process in batches.

The queries that share a read barrier also share its wake-up, its deadline and one trip to a worker thread. Each caller
waits for a single future.

Invariant: a query joins a batch only while its barrier could still confirm a new read (`Readers.next_barrier`).
"""

import asyncio
import math
import time
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial

from ..._apply.query import Query
from ..._apply.query_ticket import LATE_QUERY_ADVICE, Ticket, wait_before_deadline
from ..._bridge.reads import Barrier
from ..._errors import OverloadTimeout, RaftError, RaftTimeout, plain_copy
from ..._ffi.timeouts import span
from ..._model.isolation import Work
from ..read import busy_store_error
from ..running import RunningNode


class QueryBatches:
    """Collects the queries of one open node. Used on its home loop only."""

    def __init__(self, node: RunningNode) -> None:
        self.node = node
        self._readers = node.readers or node.open_readers()
        assert node.applier is not None
        self._scheduler = node.applier.scheduler
        assert self._scheduler.threads is not None
        self._threads = self._scheduler.threads
        self.pauses = self._scheduler.pauses
        #: The queries that wait for each barrier.
        self._waiting: dict[Barrier, list[Query]] = {}

    def put(
        self, work: Work, method: str, prefix: bytes, data: bytes, timeout_ms: int, is_isolated: bool
    ) -> asyncio.Future[bytes | None]:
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
        queries.append(
            Query(
                work, method, prefix, data, self._threads.environment, future, copy_context(), is_isolated=is_isolated
            )
        )
        return future

    def _barrier_ended(self, barrier: Barrier, limit: float | None, passed: asyncio.Future[None]) -> None:
        queries = self._waiting.pop(barrier)
        if (error := passed.exception()) is not None:
            for query in queries:
                query.fail(plain_copy(error) if isinstance(error, RaftError) else error)
            return

        now = time.monotonic()
        wait = math.inf if limit is None else wait_before_deadline(barrier.submitted_at + limit - now)
        ticket = Ticket.issue(self, now, wait)
        for query in queries:
            query.ticket = ticket

        try:
            self._threads.run(queries)
        finally:  # also after Ctrl-C
            unfinished = [query for query in queries if not query.future.done()]
            if unfinished and limit is not None:
                self._set_deadline(unfinished, barrier.submitted_at, limit)

    def _set_deadline(self, queries: list[Query], begun: float, limit: float) -> None:
        """Starts one timer for all the queries. It keeps none of their results in memory."""
        unfinished = {query.future: query for query in queries}

        def expire() -> None:
            for query in unfinished.values():
                query.fail(self._timeout_error(query, limit))

        def finished(future: asyncio.Future[bytes | None]) -> None:
            del unfinished[future]
            if not unfinished:
                timer.cancel()

        timer = self.node.home.call_later(begun + limit - time.monotonic(), expire)
        for future in unfinished:
            future.add_done_callback(finished)

    def skip(self, ticket: Ticket, query: Query) -> None:
        """Fails a query that has waited for too long, and counts it in the node's status."""
        text = (
            f"the cluster is overloaded: {query.name} was not run, because it waited behind other queries on "
            f"{self.node.name} until shortly before its deadline; send fewer or cheaper queries, or retry with backoff"
        )
        query.fail(OverloadTimeout(text, committed=False, retryable=True))
        with suppress(RaftError):  # the node is stopping
            self.node.native.skip_query()

    def _timeout_error(self, query: Query, limit: float) -> RaftTimeout:
        if self._scheduler.busy and not query.begun:
            return busy_store_error(self.node, limit)
        text = f"{query.name} did not finish within {limit:g} s on {self.node.name}; {LATE_QUERY_ADVICE}"
        return RaftTimeout(text, committed=False)
