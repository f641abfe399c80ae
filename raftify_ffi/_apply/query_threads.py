"""Threads for the queries of a node whose store is a class. They are plain Python: they may take any time, and
nobody can interrupt them.

    query ─┬─► was quick a moment ago, with the same arguments: runs on the event loop
           └─► thread ─┬─► ends within 5 ms, while the event loop waits for it
                       └─► takes longer: the event loop goes on, and gets the answer later

Queries of the same turn of the event loop go to a thread together, because waking one costs more than most
queries. If one of them takes longer, the others go to other threads.

Nothing is applied while a query runs, because it has to see one state. But commands wait for it only so long.
Then they go on, and the caller of the query gets an error instead of an answer. The query itself goes on, too,
and what it comes to is dropped.

Invariant: an answer is that of the state at one index.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from .._errors import Closed, Refused
from .._util.threads import start_daemon, tell

if TYPE_CHECKING:
    from .scheduler import Turns

#: What to do about a query that takes too long.
ADVICE: Final = "let it return what it needs from the state, and work on that where it is asked"
#: The seconds for which the event loop waits for a thread. Most queries have ended by then.
_TURN: Final = 0.005
#: A query that took less than this is run on the event loop if it comes again within `_SOON`. The state can
#: hardly have changed so much that it takes long now. Both are in seconds.
_QUICK: Final = 0.0005
_SOON: Final = 1.0
#: A query that has held up the event loop for so long does not run there again for some minutes. Both are in seconds.
_HELD: Final = 0.1
_BANNED: Final = 600.0
#: The number of queries that are remembered for that, and the most bytes of one.
_KNOWN: Final = 4096
_KNOWN_SIZE: Final = 200
#: The seconds after which a query is noted in the log.
_SLOW: Final = 1.0
#: The most threads. More queries wait.
_THREADS: Final = 8


#: A query. It calls the function that it gets, if any, once it has seen all that it needs from the state.
Work = Callable[[Callable[[], None] | None], Any]
#: A name and bytes that are equal for queries which do the same.
Key = tuple[str, bytes]


class GivenUp(Exception):
    """The query has taken too long, and its answer counts no more."""


class Query:
    """A query that runs on a thread, or waits for one."""

    __slots__ = (
        "_context", "_has_seen_all", "_lock", "_work", "begun", "error", "future", "has_ended", "is_given_up",
        "key", "name", "result", "seconds",
    )  # fmt: skip

    def __init__(self, work: Work, name: Callable[[], str], key: Key) -> None:
        self._work = work
        self._context: Context = copy_context()
        #: Returns the name of the query for messages.
        self.name = name
        self.key = key
        #: When it began, and how long it took.
        self.begun = self.seconds = 0.0
        self.result: Any = None
        self.error: BaseException | None = None
        self.has_ended = False
        #: Takes the answer if the caller could not wait for it.
        self.future: asyncio.Future[Any] | None = None
        self._lock = threading.Lock()
        self._has_seen_all = False
        self.is_given_up = False

    def run(self) -> None:
        """Runs the query. Called on the thread."""
        self.begun = time.monotonic()
        try:
            self.result = self._context.run(self._work, self.has_seen_all)
        except BaseException as error:
            self.error = error
        self.seconds = time.monotonic() - self.begun
        self.has_ended = True

    def outcome(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.result

    def has_seen_all(self) -> None:
        """Notes that the query itself has ended, and that its answer is about to be written. From here on
        nobody gives it up: the codec must not meet a state that changes. Called on the thread."""
        with self._lock:
            if self.is_given_up:
                raise GivenUp
            self._has_seen_all = True

    def give_up(self) -> bool:
        """Lets commands go on although the query runs. Returns False if it has ended but for its answer."""
        with self._lock:
            self.is_given_up = not self._has_seen_all
        return self.is_given_up


class _Thread:
    """A thread that runs the queries of a line, one after the other."""

    def __init__(self, ended: Callable[[_Thread, int], bool]) -> None:
        #: Called on the thread at the end of a line that the event loop has left to it. Returns False if that
        #: is closed.
        self._ended = ended
        self._line: deque[Query] | None = None
        #: The number of lines so far.
        self.number = 0
        #: Whether the event loop has gone on, and the query that ran then.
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
            # The event loop sets this before it looks for the last time whether the line has ended.
            if self.is_left and not self._ended(self, number):
                return

    def begin(self, line: deque[Query] | None) -> None:
        """Gives the thread a line of queries, or lets it end."""
        self._line, self.query, self.is_left = line, None, False
        self.number += 1
        self._begin.release()

    def has_ended(self, seconds: float = 0.0) -> bool:
        """Returns whether the line has ended within this time. It says so once."""
        return self._done.acquire(timeout=seconds)


class QueryThreads:
    """The threads of one node. Used on its home loop only."""

    def __init__(self, node_id: int, patience: float, turns: Turns, log: logging.Logger) -> None:
        self._node_id = node_id
        #: The seconds for which commands wait for a query.
        self._patience = patience
        self._turns = turns
        self._log = log
        self._loop = asyncio.get_running_loop()
        #: The time at which each query was last known to be quick. One that has held up the event loop has a time to
        #: come.
        self._quick: dict[Key, float] = {}
        self._threads = 0
        self._idle: list[_Thread] = []
        #: The number of threads whose queries were given up.
        self._lost = 0
        #: The queries that have no thread yet, and whether `_flush` is going to be called.
        self._line: deque[Query] = deque()
        self._is_due = False
        #: Whether the last turn had no more than one query. Then a caller asks one after the other.
        self._one_by_one = True
        #: The queries that read the store while the event loop does something else.
        self.reading: set[Query] = set()
        #: Done when there are none.
        self._unread: asyncio.Future[None] | None = None
        self._stopped = False

    # ---- queries ---------------------------------------------------------------------------------------------------------------------

    def run(self, work: Work, name: Callable[[], str], key: Key) -> Any:
        """Returns what `work` does, or a future for it. Queries with the same `key` do the same. Called while no
        method of the store is half way."""
        if self._stopped:
            raise self._closed()
        known = self._quick.get(key)
        if known is not None and 0.0 <= (begun := time.monotonic()) - known < _SOON:
            try:
                return work(None)
            finally:
                took = time.monotonic() - begun
                self._note(name, key, begun, took)
                if took >= _HELD:
                    self._quick[key] = begun + _BANNED
        query = Query(work, name, key)
        if self._one_by_one and not self._line and (thread := self._free_thread()):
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
        """Gives the queries in the line to a thread."""
        self._is_due = False
        if self._line and self._turns.busy:
            self._is_due = True
            reader: asyncio.Future[bool] = self._loop.create_future()
            reader.add_done_callback(self._flush)
            self._turns.readers.append(reader)
            return
        queries = [query for query in self._line if query.future is not None and not query.future.done()]
        self._one_by_one = len(queries) <= 1
        if queries and (thread := self._free_thread()):
            # While one takes long, each of the others has a thread of its own.
            count = 1 if self._works(thread) else len(queries)
            self._line = deque(queries[count:])
            if self._line:
                self._flush_soon()
            self._hand_over(thread, queries[:count])
        elif queries and not self._threads:  # the system starts none
            self._line.clear()
            for query in queries:
                query.run()
                self._settle(query)
        elif queries and self._lost == self._threads:
            self._line.clear()
            text = f"node {self._node_id} still runs {self._lost} queries that were given up; ask another node, or start this one again"
            for query in queries:
                _fail(query.future, Refused(text, code="raftify.given_up", committed=False))

    def _free_thread(self) -> _Thread | None:
        if self._idle:
            return self._idle.pop()
        if self._threads == _THREADS:
            return None
        try:
            thread = _Thread(partial(tell, self._loop, self._ended))
        except RuntimeError:  # the system has no more
            return None
        self._threads += 1
        return thread

    def _hand_over(self, thread: _Thread, queries: list[Query]) -> None:
        """Gives queries to the thread, and waits a little for it."""
        line = deque(queries)
        # While another thread works, the event loop waits for none.
        turn = 0.0 if self._works(thread) else _TURN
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
                    # Commands need not wait for it any more if its caller does not.
                    query.future.add_done_callback(partial(self._give_up, query))

    def _works(self, but: _Thread | None = None) -> bool:
        """Returns whether a thread runs a query, other than this one."""
        return self._threads - len(self._idle) > (but is not None)

    def _taken_back(self, line: deque[Query], first: Query) -> set[Query]:
        """Takes back the queries that the thread has not begun, but for the first one, and returns them."""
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
        """Takes the answer of a query that the event loop has left to a thread."""
        if not thread.is_left or thread.number != number:
            return
        thread.has_ended()  # so that the next line is waited for
        thread.is_left, query = False, thread.query
        if self._stopped:
            thread.begin(None)
        else:
            self._idle.append(thread)
        if query is not None:
            self._lost -= query.is_given_up
            self.reading.discard(query)
            self._settle(query)
        if self._line:
            self._flush_soon()
        self._free()

    def _settle(self, query: Query) -> None:
        """Takes a query that has ended, and tells its caller if that waits for a future."""
        self._note(query.name, query.key, query.begun, query.seconds)
        future, error = query.future, query.error
        if future is None or future.done():
            return
        if error is None:
            future.set_result(query.result)
        else:
            # A future takes no `StopIteration`.
            _fail(future, RuntimeError(repr(error)) if isinstance(error, StopIteration) else error)

    def _note(self, name: Callable[[], str], key: Key, begun: float, seconds: float) -> None:
        """Notes how long a query has taken."""
        if self._quick.get(key, begun) <= begun:
            if seconds < _QUICK and len(key[1]) <= _KNOWN_SIZE:
                if len(self._quick) >= _KNOWN:
                    self._quick.clear()
                self._quick[key] = begun
            else:
                self._quick.pop(key, None)
        if seconds >= _SLOW:
            self._warn("node %d: the query %s has taken %.1f s; " + ADVICE, name(), seconds)

    # ---- commands ----------------------------------------------------------------------------------------------------------------------

    async def ended(self) -> None:
        """Waits until no thread reads the store. Queries that take too long are given up."""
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

    def _give_up(self, query: Query, _: object = None) -> bool:
        """Lets commands go on although the query runs. Returns False if it has ended but for its answer."""
        if query not in self.reading or not query.give_up():
            return False
        self.reading.discard(query)
        self._lost += 1
        self._free()
        return True

    def _give_up_all(self) -> None:
        for query in list(self.reading):
            if self._give_up(query):
                name = query.name()
                self._warn(
                    "node %d: commands have waited %.1f s for the query %s, and go on without its answer; " + ADVICE,
                    self._patience, name,
                )  # fmt: skip
                text = f"{name} was given up, because commands waited for it on node {self._node_id}; {ADVICE}"
                _fail(query.future, Refused(text, code="raftify.given_up", committed=False))

    def _warn(self, text: str, *values: object) -> None:
        self._log.warning(text, self._node_id, *values, extra={"node_id": self._node_id, "term": None})

    # ---- the end -----------------------------------------------------------------------------------------------------------------------

    def _closed(self) -> Closed:
        return Closed(f"node {self._node_id} was closed", committed=False)

    def stop(self) -> None:
        """Ends the threads, and the wait for queries. A thread whose query runs ends after it."""
        for query in [*self._line, *self.reading]:
            _fail(query.future, self._closed())
        self._line.clear()
        self.reading.clear()
        self._free()
        self.end_threads()

    def end_threads(self) -> None:
        """Ends the threads. May be called from any thread, also if the event loop is gone."""
        self._stopped = True
        while self._idle:
            self._idle.pop().begin(None)


def _fail(future: asyncio.Future[Any] | None, error: BaseException) -> None:
    if future is not None and not future.done():
        future.set_exception(error)
        future.exception()  # its caller may have gone
