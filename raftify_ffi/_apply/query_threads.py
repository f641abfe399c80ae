"""Runs the queries of a replicated class on worker threads.

Queries are arbitrary Python code: they can take any amount of time, and cannot be interrupted.

    query ─┬─► was fast recently, with the same arguments: runs on the event loop
           └─► thread ─┬─► finishes within 5 ms, while the event loop blocks on it
                       └─► takes longer: the event loop continues, and gets the result later

Queries from the same event loop iteration are sent to one thread together, because waking a thread costs more than most
queries do. If one of them is slow, the rest move to other threads.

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
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Any, Final

from .._errors import Closed, Refused
from .._ffi.logs import NodeLog
from .._util.allocator import release_free_memory
from .._util.threads import start_daemon, tell
from .interpreter_settings import InterpreterSettings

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
#: Encoding a result makes several copies of it, so queries take turns at that. They hold the GIL meanwhile anyway. A
#: result of this size keeps the turn until it has been delivered.
_LARGE_RESULT_BYTES: Final = 1 << 20
#: The event loop may be blocked or gone, so no query waits longer than this for its turn.
_MAX_TURN_WAIT_S: Final = 5.0


#: A query function. It calls its argument, if not None, once it has finished reading the state.
Work = Callable[[Callable[[], None] | None], Any]
#: A name and bytes that are equal for equivalent queries.
Key = tuple[str, bytes]


class GivenUp(Exception):
    """The query took too long and was abandoned. Its result is discarded."""


class Query:
    """A query that runs on a thread, or waits for one."""

    __slots__ = (
        "_context",
        "_has_seen_all",
        "_lock",
        "_work",
        "begun",
        "error",
        "future",
        "has_ended",
        "has_turn",
        "is_given_up",
        "key",
        "name",
        "result",
        "seconds",
        "turn",
    )  # fmt: skip

    def __init__(self, work: Work, name: Callable[[], str], key: Key, context: Context) -> None:
        self._work = work
        self._context = context
        #: Returns the name of the query for messages.
        self.name = name
        self.key = key
        #: When it began, and how long it took.
        self.begun = self.seconds = 0.0
        self.result: Any = None
        self.error: BaseException | None = None
        self.has_ended = False
        #: Receives the result if the query did not finish synchronously.
        self.future: asyncio.Future[Any] | None = None
        self._lock = threading.Lock()
        self._has_seen_all = False
        self.is_given_up = False
        #: The lock for encoding a result, if it runs on a thread.
        self.turn: threading.Lock | None = None
        self.has_turn = False

    def run(self) -> None:
        """Runs the query. Called on the thread."""
        self.begun = time.monotonic()
        try:
            self.result = self._context.run(self._work, self.has_seen_all)
        except BaseException as error:
            if not self.is_given_up:  # the traceback would keep the discarded result in a reference cycle
                self.error = error
        self.seconds = time.monotonic() - self.begun
        if not (isinstance(self.result, bytes) and len(self.result) >= _LARGE_RESULT_BYTES):
            self.end_turn()
        self.has_ended = True

    def end_turn(self) -> None:
        if self.has_turn and self.turn is not None:
            self.has_turn = False
            self.turn.release()

    def outcome(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.result

    def has_seen_all(self) -> None:
        """Marks the query as finished except for encoding its result. Called on the worker thread.

        From here on it cannot be abandoned, because the state must not change while the codec reads it.
        """
        with self._lock:
            if self.is_given_up:
                raise GivenUp
            self._has_seen_all = True
        if self.turn is not None and not self.has_turn:
            self.has_turn = self.turn.acquire(timeout=_MAX_TURN_WAIT_S)

    def give_up(self) -> bool:
        """Abandons the query so that commands can proceed. Returns False if it is already encoding its result."""
        with self._lock:
            self.is_given_up = not self._has_seen_all
        return self.is_given_up


class _Thread:
    """A worker thread that runs batches of queries, one query at a time."""

    def __init__(self, ended: Callable[[_Thread, int], bool]) -> None:
        #: Called on the worker thread after a batch that the event loop stopped waiting for. Returns False if the loop
        #: is closed.
        self._ended = ended
        self._line: deque[Query] | None = None
        #: The number of batches so far.
        self.number = 0
        #: Whether the event loop has stopped waiting, and the query that was running at that point.
        self.is_left = False
        self.query: Query | None = None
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
            while True:
                try:
                    line.popleft().run()
                except IndexError:
                    break
            self._done.release()
            # The event loop sets `is_left` before its final check of whether the batch has finished.
            if self.is_left and not self._ended(self, number):
                return

    def begin(self, line: deque[Query] | None) -> None:
        """Gives the thread a batch of queries, or None to make it exit."""
        self._line, self.query, self.is_left = line, None, False
        self.number += 1
        self._begin.release()

    def has_ended(self, seconds: float = 0.0) -> bool:
        """Returns whether the batch finishes within `seconds`. Returns True only once per batch."""
        return self._done.acquire(timeout=seconds)


class QueryThreads:
    """The query thread pool of one node. Used on its home loop only."""

    def __init__(self, patience: float, postpone: Callable[[Callable[[object], None]], bool], log: NodeLog) -> None:
        #: How long commands wait for a query, in seconds.
        self._patience = patience
        #: `Scheduler.postpone` of the store.
        self._postpone = postpone
        self._log = log
        self._settings = InterpreterSettings()
        self._loop = asyncio.get_running_loop()
        #: When each query was last seen to be fast. For a query that blocked the event loop, the time is in the future.
        self._quick: dict[Key, float] = {}
        self._threads, self._encoding = 0, threading.Lock()
        self._idle: list[_Thread] = []
        #: The abandoned queries that still occupy a thread, although they have had `patience` seconds to finish.
        self._lost: set[Query] = set()
        #: Queries waiting for a thread, and whether `_flush` is scheduled.
        self._line: deque[Query] = deque()
        self._is_due = False
        #: Whether the last iteration had at most one query, which indicates a sequential caller.
        self._one_by_one = True
        #: Queries that are reading the store concurrently with the event loop.
        self.reading: set[Query] = set()
        #: Resolved when `reading` becomes empty.
        self._unread: asyncio.Future[None] | None = None
        self.is_stopped = False

    # ---- queries -----------------------------------------------------------------------------------------------------

    def run(self, work: Work, name: Callable[[], str], key: Key) -> Any:
        """Returns the result of `work`, or a future for it. Queries with the same `key` are equivalent.

        Must not be called while a store method is in progress.
        """
        if self.is_stopped:
            raise self._closed()
        context = self._settings.query_context()
        known = self._quick.get(key)
        if known is not None and 0.0 <= (begun := time.monotonic()) - known < _REPEAT_WINDOW_S:
            try:
                return context.run(work, None)
            finally:
                took = time.monotonic() - begun
                self._note(name, key, begun, took)
                if took >= _LOOP_STALL_S:
                    self._quick[key] = begun + _LOOP_BAN_S
        query = Query(work, name, key, context)
        if self._one_by_one and not (self._line or self._encoding.locked()) and (thread := self._free_thread()):
            self._one_by_one = False
            self._flush_soon()
            self._hand_over(thread, [query])
            if query.future is None:
                return query.outcome()
        else:
            query.future = self._loop.create_future()
            self._line.append(query)
            self._flush_soon()
        return query.future

    def _flush_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._flush)

    def _flush(self, _: object = None) -> None:
        """Dispatches the queued queries to a thread."""
        self._is_due = False
        if self._line and self._postpone(self._flush):
            self._is_due = True
            return
        if self._encoding.locked():
            return  # they would wait for the turn anyway, and every further thread keeps the memory that it has freed
        queries = [query for query in self._line if query.future is not None and not query.future.done()]
        self._one_by_one = len(queries) <= 1
        if queries and (thread := self._free_thread()):
            # While a slow query is running, every other query gets its own thread.
            count = 1 if self._works(thread) else len(queries)
            self._line = deque(queries[count:])
            if self._line:
                self._flush_soon()
            self._hand_over(thread, queries[:count])
        elif queries and not self._threads:  # no thread could be started
            self._line.clear()
            for query in queries:
                query.run()
                self._settle(query)
        elif queries and len(self._lost) == self._threads:
            self._line.clear()
            text = (
                f"node {self._log.node_id} has no free query thread, because {self._threads} abandoned queries are "
                "still running; use another node, or restart this one"
            )
            for query in queries:
                _fail(query.future, Refused(text, code="raftify.given_up", committed=False))

    def _free_thread(self) -> _Thread | None:
        if self._idle:
            return self._idle.pop()
        if self._threads == _MAX_THREADS:
            return None
        try:
            thread = _Thread(partial(tell, self._loop, self._ended))
        except RuntimeError:  # the system is out of threads
            return None
        self._threads += 1
        return thread

    def _hand_over(self, thread: _Thread, queries: list[Query]) -> None:
        """Passes queries to the thread, and waits briefly for it to finish."""
        line = deque(queries)
        for query in queries:
            query.turn = self._encoding
        # Do not block the event loop while another thread is busy.
        turn = 0.0 if self._works(thread) else _BLOCKING_WAIT_S
        thread.begin(line)
        ended = False
        back: set[Query] = set()
        try:
            ended = thread.has_ended(turn)
        finally:  # also after Ctrl-C
            if not ended:
                thread.is_left = True
                back = self._taken_back(line, queries[0])
                ended = thread.has_ended()
            if ended:
                thread.is_left = False
                self._idle.append(thread)
            for query in queries:
                if query.has_ended:
                    self._settle(query)
                    continue
                if query.future is None:
                    query.future = self._loop.create_future()
                if query not in back:
                    thread.query = query
                    self.reading.add(query)
                    # Once its caller stops waiting for the query, commands need not wait for it either.
                    query.future.add_done_callback(partial(self._caller_left, query))

    def _works(self, but: _Thread | None = None) -> bool:
        """Returns whether any thread other than `but` is running a query."""
        return self._threads - len(self._idle) > (but is not None)

    def _taken_back(self, line: deque[Query], first: Query) -> set[Query]:
        """Requeues and returns the queries that the thread has not started, except for the first."""
        back: deque[Query] = deque()
        try:
            while line[-1] is not first:
                back.appendleft(line.pop())
        except IndexError:  # the thread has taken the last one
            pass
        if back:
            self._line.extendleft(reversed(back))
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
        if self._line:
            self._flush_soon()
        self._free()

    def _settle(self, query: Query) -> None:
        """Records a finished query and resolves its future, if it has one."""
        self._note(query.name, query.key, query.begun, query.seconds)
        future, error = query.future, query.error
        if query.has_turn:  # two iterations later, the future's callbacks have delivered the result
            self._loop.call_soon(self._loop.call_soon, self._delivered, query)
        if future is None or future.done():
            return
        if error is None:
            future.set_result(query.result)
        else:
            # A future cannot hold `StopIteration`.
            _fail(future, RuntimeError(repr(error)) if isinstance(error, StopIteration) else error)

    def _delivered(self, query: Query) -> None:
        if self._threads > 1:
            release_free_memory()
        query.end_turn()
        self._flush_soon()

    def _note(self, name: Callable[[], str], key: Key, begun: float, seconds: float) -> None:
        """Records how long a query took."""
        if self._quick.get(key, begun) <= begun:
            if seconds < _FAST_QUERY_S and len(key[1]) <= _MAX_TIMED_QUERY_BYTES:
                if len(self._quick) >= _MAX_TIMED_QUERIES:
                    self._quick.clear()
                self._quick[key] = begun
            else:
                self._quick.pop(key, None)
        if seconds >= _SLOW_QUERY_S:
            self._log.warning("the query %s took %.1f s; %s", name(), seconds, SLOW_QUERY_ADVICE)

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
                name = query.name()
                message = "commands waited %.1f s for the query %s, so it was abandoned; %s"
                self._log.warning(message, self._patience, name, SLOW_QUERY_ADVICE)
                node_id = self._log.node_id
                text = f"{name} was abandoned, because it blocked commands on node {node_id}; {SLOW_QUERY_ADVICE}"
                _fail(query.future, Refused(text, code="raftify.given_up", committed=False))

    # ---- shutdown ----------------------------------------------------------------------------------------------------

    def _closed(self) -> Closed:
        return Closed(f"node {self._log.node_id} was closed", committed=False)

    def stop(self) -> None:
        """Stops the threads and stops waiting for queries. A busy thread exits when its query finishes."""
        for query in [*self._line, *self.reading]:
            _fail(query.future, self._closed())
        self._line.clear()
        self.reading.clear()
        self._free()
        self.end_threads()

    def end_threads(self) -> None:
        """Stops the threads. Thread-safe, and works even if the event loop is gone."""
        self.is_stopped = True
        while self._idle:
            self._idle.pop().begin(None)


def _fail(future: asyncio.Future[Any] | None, error: BaseException) -> None:
    if future is not None and not future.done():
        future.set_exception(error)
        future.exception()  # mark it as retrieved, since the caller may be gone
