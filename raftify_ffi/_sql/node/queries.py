"""Schedules read-only SQL on committed data.

A query first runs on a thread, under the watchdog. If it was quick there and its plan allows it, later runs use the
event loop, and return to a thread if they fail or take too long.

Slow queries have threads of their own, so that they never delay the others. If all of those are busy when a query turns
out to be slow, it is stopped, and starts again once one is free. Cancelling the task that awaits a query stops its SQL.

On a thread, a query also waits while the node's memory pool is full (`sqlite/src/sql/pool/`).

A read transaction keeps its own connection, which sees one snapshot. If that connection is gone, or is on
another node, a new one can replace it as long as the data has not changed.

A query whose result is sent in batches keeps its connection in the same way, and under the same limits. If that is
gone, the client repeats the query.
"""

import asyncio
import contextlib
import math
import time
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from typing import Final, NamedTuple

from ..._apply.query_ticket import current_ticket
from ..._errors import Refused
from ..._util.threads import tell
from ..._util.tracebacks import drop_tracebacks
from ..commands import read_query
from ..errors import sql_error, stale_snapshot
from ..format import CANCEL_PREFIX, ID_BYTES, Fetch, RequestHeader, SessionQuery, read_fetch
from .backlog import Backlog
from .limits import Watchdog, WriteLimits
from .thread_turns import ThreadTurns
from .transfers import Transfer, cursor_lost
from .workers import Workers

#: The number of threads for new queries, and again for slow ones.
_MAX_THREADS: Final = 8
#: The CPU time of a query that may run on the event loop, and the duration after which a query counts as slow.
_QUICK_QUERY_S: Final = 0.005
_SLOW_QUERY_S: Final = 0.25
_MAX_READ_TRANSACTIONS: Final = 128
#: How long a read may take even if it keeps a full write-ahead log from being truncated.
_READ_GRACE_S: Final = 0.5
#: The memory for what is known about queries, and for each of them besides its SQL.
_MAX_KNOWN_BYTES: Final = 4 << 20
_KNOWN_QUERY_BYTES: Final = 512
MAX_KNOWN_SQL_LENGTH: Final = 16_384
_MUST_WAIT: Final = "the query must wait for a thread"


def stopped_by_limit(limits: WriteLimits, setting: str) -> str:
    """Describes a query that was stopped by this setting. Returns an empty string for any other reason."""
    reasons = {
        "max_write_bytes": f"the query's temporary files exceeded max_write_bytes={limits.max_write_bytes}; ask for less",
        "max_write_memory": f"the query needs too much memory for max_write_memory={limits.max_write_memory} bytes; ask "
        "for less, or raise that setting of SqliteStore",
        "max_pool_memory": f"the query was stopped, because it {limits.pool_is_full}; ask for less, retry later, or raise "
        "that setting of SqliteStore",
    }
    return reasons.get(setting, "")


def _known_size(sql: str) -> int:
    return _KNOWN_QUERY_BYTES + len(sql) * (1 if sql.isascii() else 4)


def _deadline(seconds: float | None) -> float:
    return math.inf if seconds is None else time.monotonic() + seconds


class KnownQuery(NamedTuple):
    """What a run on a thread has shown about a query."""

    is_quick: bool
    #: Whether its plan allows the event loop.
    has_quick_plan: bool
    #: The tables that it reads. None if its result depends on anything else.
    tables: frozenset[str] | None


class Reader(ABC):
    """A read-only connection. It is used either on the event loop or on threads."""

    #: In a read transaction, the log index of the state that it sees.
    read_index: int | None = None
    #: In a read transaction or a transfer, the `time.monotonic()` of its first read.
    began = math.inf
    #: Set while its latest query has more batches.
    transfer: Transfer | None = None

    @property
    @abstractmethod
    def in_transaction(self) -> bool: ...

    @abstractmethod
    def begin(self) -> int:
        """Begins a read transaction, and returns the applied index that its snapshot records."""

    @abstractmethod
    def run_on_loop(self, query: SessionQuery) -> bytes | None:
        """Repeats a quick query. Returns None if it fails or takes too long."""

    @abstractmethod
    def run(self, query: SessionQuery, must_stop: Callable[[], str]) -> bytes:
        """Returns the encoded answer. Once `must_stop` returns a reason, it raises a `Refused` with that text."""

    def fetch(self, transfer: Transfer, header: RequestHeader, must_stop: Callable[[], str]) -> bytes:
        """Like `run`, but returns the next batch. A reader that sends whole results does not override it."""
        raise cursor_lost()

    def delivered(self) -> None:
        """Called on the event loop once it has an answer, which then no longer counts against the memory pool."""
        return None

    @abstractmethod
    def inspect(self, query: SessionQuery) -> KnownQuery:
        """Describes the query that has just run."""

    @abstractmethod
    def close(self) -> None: ...


class Queries:
    """Answers the queries of one node."""

    def __init__(
        self,
        connect: Callable[[], Reader],
        changed_at: Callable[[], int],
        limits: WriteLimits,
        watchdog: Watchdog,
        workers: Workers,
        answer_barrier: Callable[[], bytes] | None = None,
    ) -> None:
        """`changed_at` returns an index since which the data has not changed."""
        self._connect = connect
        self._changed_at = changed_at
        self._limits = limits
        self._watchdog = watchdog
        self._workers = workers
        self._answer_barrier = answer_barrier
        self._threads = ThreadTurns(_MAX_THREADS)
        self._slow_threads = ThreadTurns(_MAX_THREADS)
        #: The hashes of queries that were stopped to start again. Equal ones skip that first run, which
        #: would waste half of an overloaded node's time.
        self._restarted: Counter[int] = Counter()
        self._backlog = Backlog(self._longest_pause)
        #: The queries whose callers have left, and whose SQL has not stopped yet.
        self._abandoned: set[asyncio.Task[bytes]] = set()
        self._loop_reader: Reader | None = None
        self._idle: list[Reader] = []
        #: The read transactions and transfers that are between requests, oldest first, each with the timer that ends it.
        self._transactions: dict[bytes, tuple[Reader, asyncio.TimerHandle]] = {}
        #: Replaced when the schema changes.
        self._known: dict[str, KnownQuery] = {}
        self._known_bytes = 0
        #: Reads that began before this `time.monotonic()` must end.
        self._oldest_read = -math.inf
        #: The cursors that have ended for that reason. Repeating their queries would fill the log again.
        self._old_cursors: deque[bytes] = deque(maxlen=_MAX_READ_TRANSACTIONS)
        self._loop = asyncio.get_running_loop()
        self._closing = False
        #: The number of queries so far, for the metrics.
        self.started = 0

    def tables_of(self, sql: str) -> frozenset[str] | None:
        known = self._known.get(sql)
        return None if known is None else known.tables

    def schema_changed(self) -> None:
        """Closes the idle connections, because pragmas would describe the schema that they have cached."""
        for reader in self._idle:
            reader.close()
        if self._loop_reader is not None:
            self._loop_reader.close()
        self._known, self._known_bytes, self._idle, self._loop_reader = {}, 0, [], None

    def answer(self, data: bytes) -> bytes | Awaitable[bytes]:
        if data.startswith(CANCEL_PREFIX):
            id = data[len(CANCEL_PREFIX) :][:ID_BYTES]
            self._watchdog.cancel(id)
            self._end_transaction(id)
            return b""
        if (fetch := read_fetch(data)) is not None:
            return self._fetch(fetch)
        query = read_query(data)
        if query.header is not None and query.header.is_barrier and self._answer_barrier is not None:
            return self._answer_barrier()
        self.started += 1
        known = self._known.get(query.sql)
        if known is not None and known.is_quick and not query.in_transaction:
            self._loop_reader = self._loop_reader or self._connect()
            if (answer := self._loop_reader.run_on_loop(query)) is not None:
                return answer
            self._known[query.sql] = known._replace(is_quick=False)
        return self._answer_later(query, _deadline(query.seconds))

    def _stop_reason(self, id: bytes, deadline: float, is_cancelled: bool) -> str:
        if is_cancelled or (id and id in self._watchdog.cancelled):
            return "the query was cancelled"
        return "the query was not answered before its deadline" if self._closing or time.monotonic() > deadline else ""

    async def _answer_later(self, query: SessionQuery, deadline: float) -> bytes:
        attempt = self._answer_in_transaction if query.in_transaction else self._answer_alone
        must_wait = is_cancelled = False
        ticket = current_ticket.get()

        def must_stop() -> str:
            return self._stop_reason(query.id, deadline, is_cancelled) or (_MUST_WAIT if must_wait else "")

        @contextlib.asynccontextmanager
        async def using(threads: ThreadTurns) -> AsyncIterator[None]:
            nonlocal is_cancelled
            # A plain query, such as that of a watch, has no header, and is not retried.
            if query.header and threads.locked():
                await self._backlog.acquire(threads, ticket)
            else:
                await threads.acquire(ticket)
            acquired = time.monotonic()

            def release(_: object = None) -> None:
                threads.release(ticket, time.monotonic() - acquired)

            try:
                yield
            except asyncio.CancelledError:
                is_cancelled = True
                raise
            finally:
                if is_cancelled:  # the thread stays in use until its SQL has stopped
                    self._abandoned.add(running)
                    running.add_done_callback(release)
                    running.add_done_callback(self._forget)
                else:
                    release()

        kind = hash((ticket.caller, query.sql, bytes(query.parameters)))
        async with using(self._threads):
            must_wait = skips_first_run = kind in self._restarted and self._slow_threads.locked()
            if not skips_first_run:
                running = asyncio.create_task(attempt(query, must_stop))
                await asyncio.wait([running], timeout=_SLOW_QUERY_S)
                if must_wait := not running.done() and self._slow_threads.locked():
                    await asyncio.wait([running])
                if running.done() and not (must_wait and str(running.exception()) == _MUST_WAIT):
                    return running.result()

        was_stopped = must_wait and not skips_first_run
        with self._marked_as_restarted(kind) if was_stopped else contextlib.nullcontext():
            async with using(self._slow_threads):
                if must_wait:
                    must_wait, running = False, asyncio.create_task(attempt(query, must_stop))
                await asyncio.wait([running])
                return running.result()

    @contextlib.contextmanager
    def _marked_as_restarted(self, kind: int) -> Iterator[None]:
        self._restarted[kind] += 1
        try:
            yield
        finally:
            self._restarted[kind] -= 1
            if not self._restarted[kind]:
                del self._restarted[kind]

    def _forget(self, abandoned: asyncio.Task[bytes]) -> None:
        self._abandoned.discard(abandoned)
        if not abandoned.cancelled():
            drop_tracebacks(abandoned.exception())  # nobody is waiting for it

    async def _answer_alone(self, query: SessionQuery, must_stop: Callable[[], str]) -> bytes:
        known, began = self._known, time.monotonic()
        reader = self._idle.pop() if self._idle else None
        answer, found, reader = await self._workers.run(partial(self._answer_on_thread, reader, query, must_stop))
        if found is None:
            reader.began = began
            self._keep(query.id, reader)
        elif known is self._known and not self._closing:
            reader.delivered()
            self._idle.append(reader)
            if len(query.sql) <= MAX_KNOWN_SQL_LENGTH:
                self._remember(query.sql, found)
        else:
            reader.close()
        return answer

    def _remember(self, sql: str, found: KnownQuery) -> None:
        if sql not in self._known:
            self._known_bytes += _known_size(sql)
        self._known[sql] = found
        while self._known_bytes > _MAX_KNOWN_BYTES:
            del self._known[oldest := next(iter(self._known))]
            self._known_bytes -= _known_size(oldest)

    def _answer_on_thread(
        self, reader: Reader | None, query: SessionQuery, must_stop: Callable[[], str]
    ) -> tuple[bytes, KnownQuery | None, Reader]:
        """The `KnownQuery` is None if the result has more batches."""
        reader = reader or self._connect()
        try:
            started = time.thread_time()
            answer = reader.run(query, self._within_wal_limit(reader, must_stop))
            if reader.transfer is not None:
                return answer, None, reader
            is_quick = time.thread_time() - started < _QUICK_QUERY_S
            known = self._known.get(query.sql) or reader.inspect(query)
            return answer, known._replace(is_quick=is_quick and known.has_quick_plan), reader
        except BaseException:
            reader.close()
            raise

    def _within_wal_limit(self, reader: Reader, must_stop: Callable[[], str]) -> Callable[[], str]:
        began = min(reader.began, time.monotonic())
        return lambda: must_stop() or (self._wal_is_full() if began < self._oldest_read else "")

    def _wal_is_full(self) -> str:
        return (
            "the query was stopped, because the write-ahead log has exceeded "
            f"max_wal_bytes={self._limits.max_wal_bytes}; retry with a shorter read, or raise that setting of "
            "SqliteStore"
        )

    def close(self) -> None:
        """Interrupts all queries."""
        self._closing = True
        for abandoned in self._abandoned:
            abandoned.cancel()
        self.schema_changed()
        self.end_transactions()

    # ---- results in batches ------------------------------------------------------------------------------------------

    async def _fetch(self, fetch: Fetch) -> bytes:
        """Answers a request for a batch. It cannot start again like a slow query, so it never waits for a thread."""
        after, deadline, is_cancelled = fetch.header.after, _deadline(fetch.seconds), False
        reader, _ = self._transactions.get(fetch.id, (None, None))
        transfer = None if reader is None else reader.transfer
        if transfer is not None and (reply := transfer.repeated_reply(after)) is not None:
            return reply
        if reader is None or transfer is None or not transfer.is_next(after):
            raise sql_error(self._wal_is_full()) if after and after.cursor in self._old_cursors else cursor_lost()
        self._take_transaction(fetch.id)
        check = self._within_wal_limit(reader, lambda: self._stop_reason(fetch.id, deadline, is_cancelled))
        running = asyncio.create_task(self._workers.run(partial(reader.fetch, transfer, fetch.header, check)))
        running.add_done_callback(lambda _: self._keep(fetch.id, reader))
        try:
            await asyncio.wait([running])
        except asyncio.CancelledError:
            is_cancelled = True
            self._abandoned.add(running)
            running.add_done_callback(self._forget)
            raise
        return running.result()

    def _longest_pause(self) -> float:
        """Returns the most seconds that any transfer has been waiting for the request for its next batch."""
        expiries = (timer.when() for reader, timer in self._transactions.values() if reader.transfer is not None)
        return self._loop.time() + self._limits.idle_timeout - next(expiries, math.inf)

    # ---- read transactions -------------------------------------------------------------------------------------------

    async def _answer_in_transaction(self, query: SessionQuery, must_stop: Callable[[], str]) -> bytes:
        reader = self._take_transaction(query.id)
        if reader is not None and query.read_index not in (None, reader.read_index):
            reader.close()  # the first read was retried, and the client got the answer of another snapshot
            reader = None

        def run() -> tuple[Reader, bytes | Refused]:
            own = reader or self._begin_transaction(query)
            try:
                return own, own.run(query, self._within_wal_limit(own, must_stop))
            except Refused as error:
                return own, error
            except BaseException:
                own.close()
                raise

        reader, answer = await self._workers.run(run)
        if query.read_index is None and isinstance(answer, Refused):
            reader.close()  # the client uses another id for its next read
        else:
            self._keep(query.id, reader)
        if isinstance(answer, Refused):
            raise answer
        return answer

    def _keep(self, id: bytes, reader: Reader) -> None:
        """Keeps a connection for its client's next request, unless it has no snapshot that such a request can use."""
        # SQLite ends a transaction after some errors.
        if self._closing or id in self._watchdog.cancelled or (reader.transfer is None and not reader.in_transaction):
            return reader.close()
        reader.delivered()
        self._end_transaction(id)  # a retry of the query may have begun another
        if len(self._transactions) >= _MAX_READ_TRANSACTIONS:
            self._end_transaction(next(iter(self._transactions)))
        self._transactions[id] = reader, self._loop.call_later(self._limits.idle_timeout, self._end_transaction, id)

    def _begin_transaction(self, query: SessionQuery) -> Reader:
        reader, read_index = self._connect(), query.read_index
        try:
            applied = reader.begin()
            if read_index is not None and self._changed_at() > read_index:
                raise stale_snapshot(
                    "its snapshot is gone, so roll back and retry. A node drops a snapshot after "
                    f"idle_timeout={self._limits.idle_timeout:g} seconds, or once its write-ahead log exceeds "
                    f"max_wal_bytes={self._limits.max_wal_bytes}"
                )
        except BaseException:
            reader.close()
            raise
        reader.read_index = max(applied, query.known_index) if read_index is None else read_index
        reader.began = time.monotonic()
        return reader

    def _take_transaction(self, id: bytes) -> Reader | None:
        if id not in self._transactions:
            return None
        reader, timer = self._transactions.pop(id)
        timer.cancel()
        return reader

    def _end_transaction(self, id: bytes) -> None:
        if (reader := self._take_transaction(id)) is not None:
            reader.close()

    def end_transactions(self, began_before: float = math.inf) -> None:
        for id, (reader, _) in self._transactions.copy().items():
            if reader.began < began_before:
                if reader.began < self._oldest_read and reader.transfer and reader.transfer.header:
                    self._old_cursors.append(reader.transfer.header.cursor)
                self._end_transaction(id)

    def end_old_reads(self) -> None:
        """Ends all but the latest queries and read transactions. Thread-safe."""
        self._oldest_read = time.monotonic() - _READ_GRACE_S
        tell(self._loop, self.end_transactions, self._oldest_read)
