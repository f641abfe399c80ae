"""Runs the queries of a replicated class on worker threads.

Queries are arbitrary Python code: they can take any amount of time, and cannot be interrupted.

    query ─┬─► was fast recently, with the same part and arguments: runs on the event loop
           └─► thread ─┬─► finishes within 5 ms, while the event loop blocks on it
                       └─► takes longer: the event loop continues, and gets the result later

Queries that arrive together are sent to one thread together, because waking a thread costs more than most
queries do. If one of them is slow, the rest move to other threads. `QueryQueue` decides their order.

Nothing is applied while a query runs, because it must see a consistent state. But commands wait only for a limited
time. After that they proceed, and the query is abandoned: its caller gets an error, and although the query keeps
running, its result is discarded.

Invariant: every result reflects the state at a single index.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final

from .._errors import Closed, RaftError, Refused
from .._ffi.logs import NodeLog
from .._util.allocator import release_free_memory
from .._util.threads import start_daemon, tell
from .query import Query
from .query_queue import QueryQueue, Ticket

#: The advice included in messages about slow queries.
SLOW_QUERY_ADVICE: Final = "have the query return only the data that you need, and process that data in the caller"
#: How long the event loop blocks on a thread, in seconds. Most queries finish within this time.
_BLOCKING_WAIT_S: Final = 0.005
#: A query faster than `_FAST_QUERY_S` runs on the event loop if it is repeated within `_REPEAT_WINDOW_S`, since the
#: state is unlikely to have changed enough to make it slow.
_FAST_QUERY_S: Final = 0.0005
_REPEAT_WINDOW_S: Final = 1.0
#: A query that blocked the event loop for `_LOOP_STALL_S` is kept off it for `_LOOP_BAN_S`. Both are in seconds.
_LOOP_STALL_S: Final = 0.1
_LOOP_BAN_S: Final = 600.0
#: The maximum number of queries whose speed is remembered, and the maximum size of each in bytes.
_MAX_TIMED_QUERIES: Final = 4096
_MAX_TIMED_QUERY_BYTES: Final = 200
#: Queries that take at least this many seconds are logged.
_SLOW_QUERY_S: Final = 1.0
#: The maximum number of threads. Further queries are queued.
_MAX_THREADS: Final = 8
#: The most queries that go to a thread together. Simple ones then finish well within `_BLOCKING_WAIT_S`.
_MAX_BATCH_QUERIES: Final = 256
#: A query that has run for this long no longer keeps others from using the remaining threads.
_MAX_HOLD_UP_S: Final = 0.25
#: The pause between slow reruns of watches, in which the event loop has the GIL to itself.
_RERUN_PAUSE_S: Final = 0.001
#: A batch was computing, rather than sleeping, if it used this much CPU time and its process this many cores.
_MIN_COMPUTING_S: Final = 0.002
_MIN_COMPUTING_CORES: Final = 0.2
#: Threads that together use no more than this many cores leave the GIL free enough for the event loop.
_UNCONTENDED_CORES: Final = 0.5

_ticket_of: Final = attrgetter("ticket")


def _useful_threads(seconds: float, thread_cpu: float, process_cpu: float) -> int:
    """Returns how many threads a backlog should use, given the wall and CPU time of a slow query.

    Threads that compete for the GIL finish no more queries, but each of them slows down the event loop.
    """
    if thread_cpu < _MIN_COMPUTING_S or process_cpu <= _MIN_COMPUTING_CORES * seconds:
        return _MAX_THREADS

    threads_for_busy_cores = round(process_cpu / seconds) + 1
    uncontended_threads = int(_UNCONTENDED_CORES * seconds / thread_cpu)
    return min(max(threads_for_busy_cores, uncontended_threads), _MAX_THREADS)


class _Thread:
    """A worker thread that runs batches of queries, one query at a time."""

    def __init__(self, turn: threading.Lock, ended: Callable[[_Thread, int], bool]) -> None:
        self._turn = turn
        #: Called on the worker thread after a batch that the event loop stopped waiting for. Returns False if the loop
        #: is closed.
        self._ended = ended
        self._line: deque[Query] | None = None
        #: The number of batches so far.
        self.number = 0
        #: Whether the event loop has stopped waiting, and the query that was running at that point.
        self.is_left = False
        self.query: Query | None = None
        #: The process's CPU time at that point, the time itself, and this thread's CPU time for its last such batch.
        self.process_cpu = self.left_at = self.cpu = 0.0
        # Each of these is released by one side to wake the other.
        self._begin, self._done = threading.Lock(), threading.Lock()
        self._begin.acquire()
        self._done.acquire()
        start_daemon(self._run, "raftify-query", awaited=False)

    def _run(self) -> None:
        while True:
            self._begin.acquire()
            line, number = self._line, self.number
            if line is None:
                return
            cpu = time.thread_time()
            while True:
                try:
                    line.popleft().run(self._turn)
                except IndexError:
                    break
            if self.is_left:
                self.cpu = time.thread_time() - cpu
            self._done.release()
            # The event loop sets `is_left` before its final check of whether the batch has finished.
            if self.is_left and not self._ended(self, number):
                return

    def begin(self, line: deque[Query] | None) -> None:
        """Gives the thread a batch of queries, or None to make it exit."""
        self._line, self.query, self.is_left = line, None, False
        self.number += 1
        self._begin.release()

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
        postpone: Callable[[Callable[[object], None]], bool],
        explain: Callable[[RaftError], RaftError],
        log: NodeLog,
    ) -> None:
        #: How long commands wait for a query, in seconds.
        self._patience = patience
        #: `Scheduler.postpone_queries` of the store.
        self._postpone = postpone
        #: Adds the reason to a `Closed` error if the node has failed.
        self._explain = explain
        self._log = log
        self._loop = asyncio.get_running_loop()
        #: When each query was last seen to be fast. For a query that blocked the event loop, the time is in the future.
        self._quick: dict[tuple[str, bytes, bytes], float] = {}
        self._encoding = threading.Lock()
        self._threads: list[_Thread] = []
        self._idle: list[_Thread] = []
        #: The abandoned queries that still occupy a thread, although they have had `patience` seconds to finish.
        self._lost: set[Query] = set()
        #: Queries waiting for a thread, and whether `_flush` is scheduled.
        self._line = QueryQueue(Query.is_waiting)
        self._is_due = False
        #: What limits the threads of a backlog and of reruns, and the timer that calls `_flush` once they may start.
        self._useful_threads = _MAX_THREADS
        self._reruns_resume_at = 0.0
        self._resume_timer: asyncio.TimerHandle | None = None
        #: How many slow reruns have started since a fast one ended.
        self._slow_reruns = 0
        #: Queries that are reading the store concurrently with the event loop.
        self.reading: set[Query] = set()
        #: Resolved when `reading` becomes empty.
        self._unread: asyncio.Future[None] | None = None
        self.is_stopped = False

    # ---- queries -----------------------------------------------------------------------------------------------------

    def run(self, queries: Iterable[Query]) -> None:
        """Runs the queries, and resolves their futures. Most have their outcome when this returns.

        Must not be called while a store method is in progress.
        """
        if self.is_stopped:
            for query in queries:
                query.fail(self._closed())
            return

        begun = time.monotonic()
        fast: deque[Query] = deque()
        others = []
        for query in queries:
            last_fast = self._quick.get((query.method, query.path, query.data))
            if last_fast is not None and 0.0 <= begun - last_fast < _REPEAT_WINDOW_S:
                fast.append(query)
            elif not query.future.done():
                others.append(query)
        if others and not fast and self._start_if_idle(others):
            return
        if others:
            self._enqueue(others)

        try:
            while fast:
                self._run_on_loop(fast[0])
                fast.popleft()
                if fast and time.monotonic() - begun > _BLOCKING_WAIT_S:
                    break
        finally:
            if fast:  # the time is up, or Ctrl-C was pressed
                self._enqueue(fast)
                self._flush_soon()
        if self._line and not self._is_due:
            self._flush()

    def _start_if_idle(self, queries: list[Query]) -> bool:
        """Starts a batch that has nothing to take turns with. If it is slow, its rest joins the line."""
        is_idle = 0 < len(self._idle) == len(self._threads) and not (self._is_due or self._line)
        if not is_idle or len(queries) > _MAX_BATCH_QUERIES or self._encoding.locked():
            return False
        if self._postpone(self._flush):
            self._is_due = True
            return False

        for query in queries:
            query.is_taken = True
        self._hand_over(self._idle.pop(), queries, _BLOCKING_WAIT_S)
        return True

    def _enqueue(self, queries: Iterable[Query]) -> None:
        for ticket, group in groupby(queries, _ticket_of):
            self._line.put(ticket, *group)

    def share(self, query: Query, ticket: Ticket) -> None:
        """Lets a query that has been passed to `run` also start in the turn of another caller."""
        if query.is_waiting():
            self._line.put(ticket, query)
            self._flush_soon()

    def _run_on_loop(self, query: Query) -> None:
        if query.future.done():
            return
        query.begun = time.monotonic()
        try:
            query.result = query.context.run(query.work, query.data, None)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            query.error = error
        query.seconds = time.monotonic() - query.begun

        self._settle(query)
        if query.seconds >= _LOOP_STALL_S:
            self._quick[query.method, query.path, query.data] = query.begun + _LOOP_BAN_S

    def _flush_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._flush)

    def _flush(self, _: object = None) -> None:
        """Dispatches one batch of the queued queries to a thread."""
        self._is_due = False
        line = self._line
        line.drop_ended()
        if not line:
            return
        if self._postpone(self._flush):
            self._is_due = True
            return
        if self._encoding.locked():
            return  # they would wait for the turn anyway, and every further thread keeps the memory that it has freed

        if self._resume_timer is not None:
            self._resume_timer.cancel()
        has_backlog = len(line) > _MAX_THREADS
        delay = self._next_start(has_backlog) - time.monotonic()
        if delay > 0:
            self._resume_timer = self._loop.call_later(delay, self._flush_soon)
        elif thread := self._free_thread():
            # Beside a slow query, a few others each get their own thread, and the event loop does not block.
            if not has_backlog and any(other.runs_slow_query for other in self._threads):
                self._hand_over(thread, self._take(1), 0.0)
            else:
                self._hand_over(thread, self._take(_MAX_BATCH_QUERIES), _BLOCKING_WAIT_S)
        elif not self._threads:  # no thread could be started
            for query in self._take(_MAX_BATCH_QUERIES):
                query.run()
                self._settle(query)
        elif len(self._lost) == len(self._threads):
            text = (
                f"node {self._log.node_id} has no free query thread, because {len(self._lost)} abandoned queries are "
                "still running; use another node, or restart this one"
            )
            for query in self._take(len(line)):
                query.fail(Refused(text, code="raftify.given_up", committed=False))

    def _next_start(self, has_backlog: bool) -> float:
        """Returns when the next batch may start, unless a running query ends earlier."""
        start = 0.0 if self._line.has_calls else self._reruns_resume_at
        if has_backlog and self._useful_threads < _MAX_THREADS:
            running = sorted(thread.left_at for thread in self._threads if thread.query is not None)
            if len(running) >= self._useful_threads:
                start = max(start, running[-self._useful_threads] + _MAX_HOLD_UP_S)
        return start

    def _take(self, count: int) -> list[Query]:
        """Removes up to `count` queries from the line, and returns those whose callers still wait."""
        now = time.monotonic()
        queries = []
        for ticket, query in self._line.take(count, now, calls_only=now < self._reruns_resume_at):
            if query.is_waiting():
                query.ticket, query.is_taken = ticket, True
                queries.append(query)
        if self._line:
            self._flush_soon()
        return queries

    def _free_thread(self) -> _Thread | None:
        if self._idle:
            return self._idle.pop()
        if len(self._threads) == _MAX_THREADS:
            return None
        try:
            thread = _Thread(self._encoding, partial(tell, self._loop, self._ended))
        except RuntimeError:  # the system is out of threads
            return None
        self._threads.append(thread)
        return thread

    def _hand_over(self, thread: _Thread, queries: list[Query], seconds: float) -> None:
        """Passes queries to the thread, and waits up to `seconds` for it to finish."""
        if not queries:
            self._idle.append(thread)
            return
        line = deque(queries)
        thread.begin(line)

        ended = False
        back: set[Query] = set()
        try:
            ended = thread.has_ended(seconds)
        finally:  # also after Ctrl-C
            if not ended:
                thread.is_left = True
                thread.left_at, thread.process_cpu = time.monotonic(), time.process_time()
                back = self._taken_back(line, queries[0])
                ended = thread.has_ended()
            if ended:
                thread.is_left = False
                self._idle.append(thread)
            if self._line:
                for query in queries:
                    if query.has_ended:
                        self._line.charge(query.ticket, query.seconds)

            for query in queries:
                if query.has_ended:
                    self._settle(query)
                elif query not in back:
                    thread.query = query
                    self.reading.add(query)
                    if query.ticket.is_rerun:
                        self._note_slow_rerun(thread.left_at)
                    # Once its caller stops waiting for the query, commands need not wait for it either.
                    query.future.add_done_callback(partial(self._caller_left, query))

    def _note_slow_rerun(self, now: float) -> None:
        """Makes a series of slow reruns run one at a time, if they compete for the CPU."""
        self._slow_reruns += 1
        if self._useful_threads < min(self._slow_reruns, _MAX_THREADS):
            self._reruns_resume_at = now + _MAX_HOLD_UP_S

    def _taken_back(self, line: deque[Query], first: Query) -> set[Query]:
        """Requeues and returns the queries that the thread has not started, except for the first."""
        back: deque[Query] = deque()
        try:
            while line[-1] is not first:
                back.appendleft(line.pop())
        except IndexError:  # the thread has taken the last one
            pass
        if back:
            for query in back:
                query.is_taken = False
            self._line.put_back([(query.ticket, query) for query in back], time.monotonic())
            self._flush_soon()
        return set(back)

    def _ended(self, thread: _Thread, number: int) -> None:
        """Collects the result of a query that the event loop stopped waiting for."""
        if not thread.is_left or thread.number != number:
            return
        thread.has_ended()  # consume the signal, so that the next batch is waited for
        thread.is_left, query, thread.query = False, thread.query, None  # an idle thread must not keep a result
        if self.is_stopped:
            thread.begin(None)
        else:
            self._idle.append(thread)
        if query is not None:
            self._lost.discard(query)
            self.reading.discard(query)
            self._settle(query)
            self._line.charge(query.ticket, query.seconds)
            self._adjust_limits(thread, query)
        if self._line:
            self._flush_soon()
        self._free()

    def _adjust_limits(self, thread: _Thread, ended: Query) -> None:
        now = time.monotonic()
        if ended.ticket.is_rerun:
            self._reruns_resume_at = now + _RERUN_PAUSE_S

        seconds = now - thread.left_at
        if min(seconds, ended.seconds) > _BLOCKING_WAIT_S:
            process_cpu = time.process_time() - thread.process_cpu
            self._useful_threads = _useful_threads(seconds, thread.cpu, process_cpu)

    def _settle(self, query: Query) -> None:
        """Resolves the future of a finished query, and records how long it took."""
        if query.has_turn:  # two iterations later, the future's callbacks have delivered the result
            self._loop.call_soon(self._loop.call_soon, self._delivered, query)
        if query.error is not None:
            query.fail(query.error)
        elif not query.future.done():
            query.future.set_result(query.result)

        if query.ticket.is_rerun and query.seconds < _BLOCKING_WAIT_S:
            self._slow_reruns = 0

        key = query.method, query.path, query.data
        is_banned = self._quick.get(key, 0.0) > query.begun
        if not is_banned:
            if query.seconds < _FAST_QUERY_S and len(query.path) + len(query.data) <= _MAX_TIMED_QUERY_BYTES:
                if len(self._quick) >= _MAX_TIMED_QUERIES:
                    self._quick.clear()
                self._quick[key] = query.begun
            else:
                self._quick.pop(key, None)
        if query.seconds >= _SLOW_QUERY_S:
            self._log.warning("the query %s took %.1f s; %s", query.name, query.seconds, SLOW_QUERY_ADVICE)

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
        if query not in self.reading or not query.give_up():
            return False
        self.reading.discard(query)
        self._free()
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
        while self._line:
            for _, query in self._line.take(len(self._line), 0.0):
                query.fail(self._closed())
        for query in self.reading:
            query.fail(self._closed())
        if self._resume_timer is not None:
            self._resume_timer.cancel()
        self.reading.clear()
        self._free()
        self.end_threads()

    def end_threads(self) -> None:
        """Stops the threads. Thread-safe, and works even if the event loop is gone."""
        self.is_stopped = True
        while self._idle:
            self._idle.pop().begin(None)
