"""`LocalQueries`: runs one connection's queries on the local node's file.

A query first runs in the caller's thread, where nothing can interrupt it, so only for a moment. If it is slower than
that, or has a large result, it starts again on a thread of its own. Its caller then waits as for any remote call, so
signals, other greenlets and event loops keep working.

A query that fails here, for whatever reason, is repeated over the network. So every error is a node's own.
"""

import asyncio
import contextlib
import os
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from ..._apply.faults import LocalFault
from ..._calls.caller import caller_of
from ..._errors import RaftError, RaftTimeout, Refused, StorageError
from ..._model.reentrancy import inside_store
from ..._util.cancel_scope import cancel_all
from ..._util.threads import in_thread
from ..client.blocking_sessions import BlockingSession
from ..client.results import Result, Spool
from ..client.sessions import Session
from ..commands import checked_statement
from ..format import BATCH_BYTES, Parameters, Rows, read_rows
from ..node.pages.library import Damaged, Stopped
from .node import BARRIER_TIMEOUT_S, Barrier, LocalNode
from .readers import LocalReader, forks_without_hooks

#: Runs work on the session's event loop, and waits for it.
Call = Callable[[Callable[[Session], Awaitable[Any]]], Any]

#: How long a query may block its caller's thread.
_QUICK_QUERY_S: Final = 0.02
#: How often a slow query checks the write-ahead log. A node waits longer than this for readers to leave a full one.
_WAL_POLL_INTERVAL_S: Final = 0.5
#: Any other exception comes from the application, for example from a signal handler.
_FAILURES: Final = (RaftError, Stopped, LocalFault, UnicodeEncodeError)
_DAMAGE_NAMES: Final = ("SQLITE_CORRUPT", "SQLITE_NOTADB")
_FAULT_NAMES: Final = ("SQLITE_IOERR", "SQLITE_BUSY", "SQLITE_PROTOCOL")


class LocalQueries:
    """The local reads of one connection."""

    def __init__(self, addr: str, runner: BlockingSession) -> None:
        self._addr, self._runner = addr, runner
        #: How many queries have run on the file.
        self.queries = 0

    def _new_node(self) -> LocalNode:
        running = self._runner.in_this_process()
        return LocalNode(self._addr, caller_of(running.thread.subject.client), running.loop)

    async def check(self, _: Session) -> None:
        """Raises the reason why the file cannot be used, if there is one."""
        node = self._new_node()
        try:
            await node.take_barrier(2 * BARRIER_TIMEOUT_S)
        finally:
            await node.close()

    def run(self, sql: str, parameters: Parameters, scope_began: float, call: Call) -> Result | None:
        """Returns None if the statement is not for the local node, or that is not in use."""
        running = self._runner.in_this_process()
        if not running.session.is_plain_query(sql) or forks_without_hooks():
            return None
        nodes = running.thread.subject.local_nodes
        node: LocalNode = nodes.get(self._addr) or nodes.setdefault(self._addr, self._new_node())
        if inside_store() or not node.is_usable():
            return None
        timeout = running.session.settings.statement_timeout
        deadline, barrier, on_thread = time.monotonic() + timeout, node.latest, None
        if barrier is None or not barrier.serves(scope_began):
            barrier = call(lambda _: node.try_barrier(min(BARRIER_TIMEOUT_S, timeout / 2)))
        if barrier is not None:
            try:
                if (rows := barrier.readers.run(partial(_quick_rows, barrier, sql, parameters))) is not None:
                    self.queries += 1
                    return rows
                on_thread = partial(self._run_on_thread, node, barrier, sql, parameters, deadline)
            except _FAILURES as error:
                _report(node, barrier, error)
        result: Result = call(lambda session: session.query_until(deadline, sql, parameters, on_thread))
        return result

    async def _run_on_thread(
        self, node: LocalNode, barrier: Barrier, sql: str, parameters: Parameters, deadline: float
    ) -> Result | None:
        query = _SlowQuery(barrier, sql, parameters)
        running = asyncio.create_task(in_thread(partial(barrier.readers.run, query.all_rows)))
        try:
            while not running.done():
                if (left := deadline - time.monotonic()) <= 0:
                    raise RaftTimeout(
                        "the query was not answered before its deadline; ask for less, or raise statement_timeout",
                        committed=False,
                        retryable=True,
                    )
                await asyncio.wait([running], timeout=min(left, _WAL_POLL_INTERVAL_S))
                if not running.done() and query.fills_wal():
                    return None  # the node cannot end a read of another process
        finally:
            if not running.done():
                query.stop()
                await cancel_all([running])
        try:
            result = running.result()
        except _FAILURES as error:
            _report(node, barrier, error)
            return None
        finally:
            del running  # it holds the error, whose traceback holds this frame
        self.queries += result is not None
        return result


def _first_batch(barrier: Barrier, sql: str, parameters: Parameters, reader: LocalReader, limit: float | None) -> bytes:
    return reader.query_local(barrier.applied, barrier.schema_cookie, *checked_statement(sql, parameters), limit)


def _quick_rows(barrier: Barrier, sql: str, parameters: Parameters, reader: LocalReader) -> Rows | None:
    """Returns None if the query needs a thread."""
    try:
        answer = _first_batch(barrier, sql, parameters, reader, _QUICK_QUERY_S)
    except Stopped:
        return None
    return None if reader.has_more_rows or len(answer) > barrier.readers.file.max_result_bytes else read_rows(answer)


class _SlowQuery:
    """A query on its own thread."""

    def __init__(self, barrier: Barrier, sql: str, parameters: Parameters) -> None:
        self._first_batch, self._file = partial(_first_batch, barrier, sql, parameters), barrier.readers.file
        self._reader: LocalReader | None = None
        self._is_stopped = False

    def all_rows(self, reader: LocalReader) -> Result | None:
        """Returns None if there is no room for the result."""
        self._reader, spool = reader, Spool()
        if self._is_stopped:
            return None
        with contextlib.ExitStack() as stack:
            stack.callback(spool.discard)
            answer = self._first_batch(reader, None)
            while spool.size_bytes + len(answer) <= self._file.max_result_bytes:
                if not reader.has_more_rows:
                    stack.pop_all()
                    return spool.result(read_rows(answer), read_rows)
                try:
                    spool.add(answer)
                except StorageError:  # it is not about the node's file
                    break
                answer = reader.fetch(BATCH_BYTES)
        return None

    def fills_wal(self) -> bool:
        with contextlib.suppress(OSError):
            return os.stat(self._file.path + b"-wal").st_size > self._file.max_wal_bytes
        return False

    def stop(self) -> None:
        self._is_stopped = True
        if self._reader is not None:
            self._reader.start_closing()


def _report(node: LocalNode, barrier: Barrier, error: Exception) -> None:
    """Stops using the node if an error concerns its file rather than one query."""
    name = error.data.get("sqlite_errorname") if isinstance(error, Refused) and error.data else None
    if isinstance(error, Damaged) or name in _DAMAGE_NAMES:
        node.stop_using(f"its file is damaged ({error})", damaged=barrier)
    elif isinstance(error, (StorageError, LocalFault)) or name in _FAULT_NAMES:
        node.stop_using(error)
