"""Runs the queries of a replicated class on worker threads.

Queries are arbitrary Python code: they can take any amount of time, and cannot be interrupted.

    query ─┬─► was fast recently, with the same part and arguments: runs on the event loop
           └─► thread ─┬─► finishes within 5 ms, while the event loop blocks on it
                       └─► takes longer: the event loop continues, and gets the result later

Queries that arrive together are sent to one thread together, because waking a thread costs more than most
queries do. If one of them is slow, the rest move to other threads. `QueryQueue` decides their order, and
`ThreadLimit` how many run at once.

A store with `Isolation` gives a query a frozen state, so commands do not wait for it. In any other store, nothing is
applied while a query runs. But commands wait only for a limited time. After that they proceed, and the query is
abandoned: its caller gets an error, and although the query keeps running, its result is discarded.

Invariant: every result reflects the state at a single index.
"""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any, Final, Protocol

from .._errors import Closed, RaftError, Refused
from .._ffi.logs import NodeLog
from .._model.isolation import Frozen, Isolation
from .._util.allocator import release_free_memory
from .._util.threads import start_daemon, tell
from .decimal_context import DecimalContext
from .fast_queries import FastQueries
from .query import Query, QueryEnvironment
from .query_queue import Group, QueryQueue
from .query_ticket import SLOW_QUERY_ADVICE, Ticket
from .thread_limit import ThreadLimit

#: How long the event loop blocks on a thread, in seconds. Most queries finish within this time.
_BLOCKING_WAIT_S: Final = 0.005
#: Queries that take at least this many seconds are logged, if commands must wait for them.
_SLOW_QUERY_S: Final = 1.0
#: The maximum number of threads. Further queries are queued.
_MAX_THREADS: Final = 8
#: The most queries that go to a thread together. Simple ones then finish well within `_BLOCKING_WAIT_S`.
_MAX_BATCH_QUERIES: Final = 256

_ticket_of: Final = attrgetter("ticket")
_begun_of: Final = attrgetter("begun")


class _Schedule(Protocol):
    """The parts of `Scheduler` that say when queries may read the store."""

    busy: bool

    def postpone(self, read: Callable[[object], None]) -> bool: ...

    def postpone_queries(self, run: Callable[[object], None]) -> bool: ...


def _by_ticket(queries: list[Query]) -> list[Group[Query]]:
    return [(ticket, list(group)) for ticket, group in groupby(queries, _ticket_of)]


def _mark_as_taken(groups: list[Group[Query]], frozen: Frozen | None) -> list[Query]:
    """Returns the queries that still waited. One that several callers share appears once, with its first ticket."""
    queries = []
    for ticket, group in groups:
        for query in filter(Query.is_waiting, group):
            query.ticket, query.is_taken = ticket, True
            query.frozen = frozen if query.is_isolated else None
            queries.append(query)
    return queries


class _Thread:
    """A worker thread that runs batches of queries, one query at a time."""

    def __init__(self, ended: Callable[[_Thread, int], bool]) -> None:
        #: Called on the worker thread after a batch that the event loop stopped waiting for. Returns False if the loop
        #: is closed.
        self._ended = ended
        self._batch: deque[Query] | None = None
        #: The number of batches so far.
        self.number = 0
        #: Whether the event loop has stopped waiting, and the query that was running at that point.
        self.is_detached = False
        self.query: Query | None = None
        #: The process's CPU time at that point, the time itself, and this thread's CPU time for its last such batch.
        self.process_cpu = self.detached_at = self.cpu = 0.0
        # Each of these is released by one side to wake the other.
        self._begin, self._done = threading.Lock(), threading.Lock()
        self._begin.acquire()
        self._done.acquire()
        start_daemon(self._run, "raftify-query", awaited=False)

    def _run(self) -> None:
        while True:
            self._begin.acquire()
            batch, number = self._batch, self.number
            if batch is None:
                return
            cpu = time.thread_time()
            while True:
                try:
                    batch.popleft().run_on_thread()
                except IndexError:
                    break
            if self.is_detached:
                self.cpu = time.thread_time() - cpu
            self._done.release()
            # The event loop sets `is_detached` before its final check of whether the batch has finished.
            if self.is_detached and not self._ended(self, number):
                return

    def begin(self, batch: deque[Query] | None) -> None:
        """Gives the thread a batch of queries, or None to make it exit."""
        self._batch, self.query, self.is_detached = batch, None, False
        self.number += 1
        self._begin.release()

    def detach(self, first: Query) -> None:
        """Notes that the event loop stops waiting, and takes back the queries that have not started, except `first`."""
        self.is_detached = True
        self.detached_at, self.process_cpu = time.monotonic(), time.process_time()

        assert self._batch is not None
        try:
            while self._batch[-1] is not first:
                self._batch.pop().is_taken = False
        except IndexError:  # the thread has taken the last one
            pass

    @property
    def runs_slow_query(self) -> bool:
        """Whether it is in the middle of a query that the event loop has stopped waiting for."""
        return self.query is not None and self.query.begun > 0 and not self.query.has_ended

    def has_ended(self, seconds: float = 0.0) -> bool:
        """Returns whether the batch finishes within `seconds`. Returns True only once per batch."""
        return self._done.acquire(timeout=seconds)


class QueryThreads:
    """The query thread pool of one node. Used on its home loop only."""

    def __init__(
        self,
        patience: float,
        schedule: _Schedule,
        decimal_context: DecimalContext,
        damage: Callable[[], RaftError | None],
        explain: Callable[[RaftError], RaftError],
        log: NodeLog,
        isolation: Isolation[Any] | None = None,
    ) -> None:
        #: How long commands wait for a query, in seconds.
        self._patience = patience
        self._schedule = schedule
        #: Returns an error if a store method has failed partway, which makes the store unreadable.
        self._damage = damage
        #: Adds the reason to a `Closed` error if the node has failed.
        self._explain = explain
        self._log = log
        self.isolation = isolation
        self._loop = asyncio.get_running_loop()
        self.environment = QueryEnvironment(decimal_context)
        self._fast_queries = FastQueries()

        #: The queries that wait for a thread or for a store method, and whether `_flush` is scheduled.
        self._queue = QueryQueue(Query.is_waiting)
        self._is_due = False
        self._limit = ThreadLimit(_MAX_THREADS)
        #: Calls `_flush` once the limit allows a further thread.
        self._resume_timer: asyncio.TimerHandle | None = None

        self._threads: list[_Thread] = []
        self._idle: list[_Thread] = []
        #: The abandoned queries that still occupy a thread, although they have had `patience` seconds to finish.
        self._lost: set[Query] = set()
        #: Queries that run concurrently with the event loop: on the store itself, and on a frozen state.
        self.reading: set[Query] = set()
        self._isolated: set[Query] = set()
        #: When the isolated query began that the last warning has named.
        self._warned_of = -1.0
        #: Resolved when `reading` becomes empty.
        self._unread: asyncio.Future[None] | None = None
        self.is_stopped = False

    # ---- starting queries --------------------------------------------------------------------------------------------

    def run(self, queries: list[Query], _: object = None) -> None:
        """Runs the queries, and resolves their futures. Most have their outcome when this returns."""
        if self.is_stopped or self._damage() is not None:
            self._refuse(queries)
            return

        fast, others = self._fast_queries.split(queries, time.monotonic())
        if others and not fast and self._start_if_idle(others):
            return

        self._enqueue(others)
        if fast and self._schedule.busy:
            self._enqueue(fast)  # only the queue notices if they are late
            self._schedule.postpone(partial(self.run, fast))
        elif fast:
            try:
                self._run_on_loop(fast)
            finally:  # also after Ctrl-C
                if rest := list(filter(Query.is_waiting, fast)):
                    self._enqueue(rest)
                    self._flush_soon()

        if self._is_due:
            self._queue.drop_ended()
        elif self._queue:
            self._flush()

    def share(self, query: Query, ticket: Ticket) -> None:
        """Lets a query that has been passed to `run` also start in the turn of another caller."""
        if query.is_waiting():
            self._queue.put(ticket, [query])
            self._flush_soon()

    def _start_if_idle(self, queries: list[Query]) -> bool:
        """Starts a batch that has nothing to take turns with. That saves a sequential caller a tenth of its CPU time."""
        is_idle = 0 < len(self._idle) == len(self._threads) and not (self._is_due or self._queue)
        if not is_idle or len(queries) > _MAX_BATCH_QUERIES or self.environment.encoding.locked():
            return False
        if self._schedule.postpone_queries(self._flush):
            self._is_due = True
            return False

        self._hand_over(self._idle.pop(), _by_ticket(queries), _BLOCKING_WAIT_S)
        return True

    def _enqueue(self, queries: list[Query]) -> None:
        for ticket, group in _by_ticket(queries):
            self._queue.put(ticket, group)

    def _refuse(self, queries: list[Query]) -> None:
        for query in queries:
            query.fail(self._damage() or self._closed())

    def _run_on_loop(self, queries: list[Query]) -> None:
        """Runs as many of the queries as the event loop has time for, and at least one."""
        ends = time.monotonic() + _BLOCKING_WAIT_S
        started, frozen = [], self._current_state()
        try:
            for query in filter(Query.is_waiting, queries):
                started.append(query)
                query.frozen = frozen if query.is_isolated else None
                query.run_on_loop()
                self._fast_queries.ran_on_loop(query)
                if time.monotonic() > ends:
                    break
        finally:  # also after Ctrl-C
            self._settle([query for query in started if query.has_ended])

    def _current_state(self) -> Frozen | None:
        return None if self.isolation is None else self.isolation.current()

    def _flush_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._flush)

    def _flush(self, _: object = None) -> None:
        """Starts one batch of the queued queries, if it may."""
        self._is_due = False
        self._queue.drop_ended()
        if not self._queue:
            return
        if self._damage() is not None:
            self._refuse(self._queue.clear())
            return
        if self._schedule.postpone_queries(self._flush):
            self._is_due = True
            return
        if self.environment.encoding.locked():
            return  # they would wait for the turn anyway, and every further thread keeps the memory that it has freed
        if self._isolated and self.isolation is not None and not self.isolation.has_room():
            self._warn_of_old_states()
            return

        if self._resume_timer is not None:
            self._resume_timer.cancel()
        has_backlog = len(self._queue) > _MAX_THREADS
        delay = self._next_start(has_backlog) - time.monotonic()
        if delay > 0:
            self._resume_timer = self._loop.call_later(delay, self._flush_soon)
        elif thread := self._free_thread():
            # Beside a slow query, a few others each get their own thread, and the event loop does not block.
            if not has_backlog and any(other.runs_slow_query for other in self._threads):
                self._hand_over(thread, self._take(1), 0.0)
            else:
                self._hand_over(thread, self._take(_MAX_BATCH_QUERIES), _BLOCKING_WAIT_S)
        elif not self._threads:  # no thread could be started, so this one stands in
            for query in _mark_as_taken(self._take(1), self._current_state()):
                query.run_on_thread()
                self._settle([query])
        elif len(self._lost) == len(self._threads):
            text = (
                f"node {self._log.node_id} has no free query thread, because {len(self._lost)} abandoned queries are "
                "still running; use another node, or restart this one"
            )
            for query in self._queue.clear():
                query.fail(Refused(text, code="raftify.given_up", committed=False))

    def _warn_of_old_states(self) -> None:
        oldest = min(self._isolated, key=_begun_of)
        if oldest.begun != self._warned_of:
            self._warned_of = oldest.begun
            text = (
                "new queries are waiting, because running ones such as %s keep too many rows that commands have replaced; "
                "read the data in pages, or give the node more memory"
            )
            self._log.warning(text, oldest.name)

    def _next_start(self, has_backlog: bool) -> float:
        """Returns when the next batch may start, unless a running query ends earlier."""
        start = 0.0 if self._queue.has_calls else self._limit.reruns_resume_at
        if has_backlog:
            slow_since = [thread.detached_at for thread in self._threads if thread.query is not None]
            start = max(start, self._limit.backlog_resumes_at(slow_since))
        return start

    def _take(self, count: int) -> list[Group[Query]]:
        now = time.monotonic()
        groups = self._queue.take(count, now, calls_only=now < self._limit.reruns_resume_at)
        if self._queue:
            self._flush_soon()
        return groups

    def _free_thread(self) -> _Thread | None:
        if self._idle:
            return self._idle.pop()
        if len(self._threads) == _MAX_THREADS:
            return None
        try:
            thread = _Thread(partial(tell, self._loop, self._ended))
        except RuntimeError:  # the system is out of threads
            return None
        self._threads.append(thread)
        return thread

    def _hand_over(self, thread: _Thread, groups: list[Group[Query]], seconds: float) -> None:
        """Passes queries to the thread, and waits up to `seconds` for it to finish."""
        queries = _mark_as_taken(groups, self._current_state())
        if not queries:
            self._idle.append(thread)
            return
        thread.begin(deque(queries))

        ended = False
        try:
            ended = thread.has_ended(seconds)
        finally:  # also after Ctrl-C
            if not ended:
                thread.detach(queries[0])
                self._queue.put_back(groups, thread.detached_at)
                ended = thread.has_ended()
            if ended:
                thread.is_detached = False
                self._idle.append(thread)

            finished = []
            for query in queries:
                if query.has_ended:
                    finished.append(query)
                elif query.is_taken:
                    self._continue_in_background(thread, query)
            self._settle(finished)

            if self._queue:
                for query in finished:
                    self._queue.charge(query.ticket, query.seconds)
                self._flush_soon()

    def _continue_in_background(self, thread: _Thread, query: Query) -> None:
        thread.query = query
        if query.frozen is None or self.isolation is None:
            self.reading.add(query)
        else:
            self._isolated.add(query)
            self.isolation.keep(query.frozen, query.watch)
        if query.ticket.is_rerun:
            self._limit.rerun_is_slow(thread.detached_at)
        # Once its caller stops waiting for the query, commands need not wait for it either, and its state is freed.
        query.future.add_done_callback(partial(self._caller_left, query))

    # ---- results -----------------------------------------------------------------------------------------------------

    def _ended(self, thread: _Thread, number: int) -> None:
        """Collects the result of a query that the event loop stopped waiting for."""
        if not thread.is_detached or thread.number != number:
            return
        thread.has_ended()  # consume the signal, so that the next batch is waited for
        thread.is_detached, query, thread.query = False, thread.query, None  # an idle thread must not keep a result
        if self.is_stopped:
            thread.begin(None)
        else:
            self._idle.append(thread)
        if query is not None:
            self._lost.discard(query)
            self._end_reading(query)
            self._settle([query])
            self._queue.charge(query.ticket, query.seconds)
            self._adjust_limit(thread, query)
        if self._queue:
            self._flush_soon()
        self._free()

    def _end_reading(self, query: Query) -> None:
        self.reading.discard(query)
        if query in self._isolated and self.isolation is not None:
            self._isolated.remove(query)
            self.isolation.release(query.frozen)

    def _adjust_limit(self, thread: _Thread, ended: Query) -> None:
        if ended.ticket.is_rerun:
            self._limit.slow_rerun_ended(time.monotonic())

        seconds = time.monotonic() - thread.detached_at
        if min(seconds, ended.seconds) > _BLOCKING_WAIT_S:
            self._limit.slow_query_ended(seconds, thread.cpu, time.process_time() - thread.process_cpu)

    def _settle(self, finished: list[Query]) -> None:
        """Resolves the futures of finished queries, and records how long they took."""
        for query in finished:
            if query.has_turn:  # two iterations later, the future's callbacks have delivered the result
                self._loop.call_soon(self._loop.call_soon, self._delivered, query)
            if query.error is not None:
                query.fail(query.error)
            elif not query.future.done():
                query.future.set_result(query.result)

            if query.seconds >= _SLOW_QUERY_S and query.frozen is None:
                self._log.warning("the query %s took %.1f s; %s", query.name, query.seconds, SLOW_QUERY_ADVICE)
            elif query.ticket.is_rerun and query.seconds < _BLOCKING_WAIT_S:
                self._limit.fast_rerun_ended()
        self._fast_queries.record(finished)

    def _delivered(self, query: Query) -> None:
        if len(self._threads) > 1:
            release_free_memory()
        query.end_turn()
        self._flush_soon()

    # ---- commands ----------------------------------------------------------------------------------------------------

    async def ended(self) -> None:
        """Waits until no thread is reading the store, abandoning queries that take too long."""
        while self.reading:
            self._unread = self._loop.create_future()
            timer = self._loop.call_later(self._patience, self._give_up_all)
            try:
                await self._unread
            finally:
                timer.cancel()
                self._unread = None

    def _free(self) -> None:
        if not self.reading and self._unread is not None and not self._unread.done():
            self._unread.set_result(None)

    def _caller_left(self, query: Query, _: object) -> None:
        if self._give_up(query):
            self._loop.call_later(self._patience, self._count_as_lost, query)

    def _count_as_lost(self, query: Query) -> None:
        if not query.has_ended:
            self._lost.add(query)
            self._flush_soon()

    def _give_up(self, query: Query) -> bool:
        """Abandons the query so that commands can proceed. Returns False if it is already encoding its result."""
        if (query not in self.reading and query not in self._isolated) or not query.give_up():
            return False
        self._end_reading(query)
        self._free()
        if self._queue:
            self._flush_soon()
        return True

    def _give_up_all(self) -> None:
        for query in list(self.reading):
            if self._give_up(query):
                self._count_as_lost(query)
                name = query.name
                message = "commands waited %.1f s for the query %s, so it was abandoned; %s"
                self._log.warning(message, self._patience, name, SLOW_QUERY_ADVICE)
                node_id = self._log.node_id
                text = f"{name} was abandoned, because it blocked commands on node {node_id}; {SLOW_QUERY_ADVICE}"
                query.fail(Refused(text, code="raftify.given_up", committed=False))

    # ---- shutdown ----------------------------------------------------------------------------------------------------

    def _closed(self) -> RaftError:
        return self._explain(Closed(f"node {self._log.node_id} was closed", committed=False))

    def stop(self) -> None:
        """Stops the threads and stops waiting for queries. A busy thread exits when its query finishes."""
        for query in (*self._queue.clear(), *self.reading, *self._isolated):
            query.fail(self._closed())
            self._end_reading(query)
        if self._resume_timer is not None:
            self._resume_timer.cancel()
        self._free()
        self.end_threads()

    def end_threads(self) -> None:
        """Stops the threads. Thread-safe, and works even if the event loop is gone."""
        self.is_stopped = True
        while self._idle:
            self._idle.pop().begin(None)
