"""Sends a query, and receives every batch of its result.

Only the node that ran a query has its cursor. If a request for a batch reaches another node, or the cursor is gone, the
client drops what it has received and repeats the query. Its caller has seen no row yet, so it cannot tell.
"""

import asyncio
import os
import time
from typing import Any, Final

from ..._calls.caller import Caller
from ..._errors import RaftTimeout, Refused
from ..._ffi.timeouts import remaining
from ..._model.quota import format_size
from ..._model.wrong_cluster import check_cluster_kind
from ..._util.backoff import FULL_JITTER, Backoff, jittered
from ..commands import write_session_query
from ..errors import CURSOR_LOST, NODE_BUSY
from ..format import ID_BYTES, BatchHeader, Fetch, read_rows, split_batch, write_fetch
from .attempts import RETRY_DELAY_S, request_header, start_cancel
from .results import Result, Spool

_MAX_RETRY_DELAY_S: Final = 1.0
#: The delays after a busy node has sent a query back. They are long, because many others retry too.
_BUSY_BACKOFF: Final = Backoff(first=0.25, longest=2.0, jitter=FULL_JITTER)


async def run_query(
    caller: Caller, sql: str, parameters: Any, limit: float | None, *, is_stale: bool = False, per_batch: bool = False
) -> Result:
    """Runs a query outside any transaction. `limit` is for the whole result, unless `per_batch` is set."""
    id = os.urandom(ID_BYTES)
    query = write_session_query(id, sql, parameters, limit, header=request_header())
    transfer = QueryTransfer(caller, id, limit, is_stale=is_stale, per_batch=per_batch)
    try:
        last = await transfer.receive(query)
    except Refused as refusal:
        check_cluster_kind(query, refusal)
        raise
    return transfer.spool.result(read_rows(last), read_rows)


class QueryTransfer:
    """The requests for the result of one query."""

    def __init__(
        self,
        caller: Caller,
        id: bytes,
        limit: float | None,
        *,
        is_stale: bool = False,
        per_batch: bool = False,
        keeps_snapshot: bool = False,
    ) -> None:
        """With `keeps_snapshot`, a failure leaves the node's connection open, because a read transaction needs it."""
        self._caller, self._id, self._limit = caller, id, limit
        self._is_stale, self._per_batch, self._keeps_snapshot = is_stale, per_batch, keeps_snapshot
        self._started = time.monotonic()
        #: All batches but the last.
        self.spool = Spool()
        #: The most that any run of the query has delivered, and how many runs have lost their cursor.
        self._received_bytes = self._lost_cursors = 0

    async def receive(self, query: bytes) -> bytes:
        """Fills the spool, and returns the last batch."""
        header = None
        try:
            while True:
                header, answer = split_batch(await self._first_batch(query))
                if header is None:
                    return answer
                if (last := await self._later_batches(header, answer)) is not None:
                    return last
                await self._start_again()
        except BaseException as error:
            self.spool.discard()
            if header is not None and not self._keeps_snapshot and not isinstance(error, GeneratorExit):
                start_cancel(self._caller, self._id)
            is_late = isinstance(error, RaftTimeout) or (isinstance(error, Refused) and self._time_left() == 0)
            if self._received_bytes and is_late:
                raise self._timed_out() from error
            raise

    def _time_left(self) -> float | None:
        return remaining(self._limit, self._started)

    async def _first_batch(self, query: bytes) -> bytes:
        """Sends the query, and again whenever a busy node sends it back."""
        retries = 0
        while True:
            limit = self._time_left()
            try:
                if self._is_stale:
                    return await self._caller.ask_stale(query, limit)
                return (await self._caller.ask(query, None, limit)).data
            except RaftTimeout as error:
                if retries:
                    raise _busy_timeout() from error
                raise
            except Refused as error:
                if error.code != NODE_BUSY:
                    raise
            await asyncio.sleep(_BUSY_BACKOFF.delay(retries, limit=self._time_left()))
            retries += 1
            if self._time_left() == 0:
                raise _busy_timeout()

    async def _later_batches(self, header: BatchHeader | None, answer: bytes) -> bytes | None:
        """Returns the last batch, or None if the cursor is lost."""
        while header is not None:
            self._keep(answer)
            if (reply := await self._next_batch(header)) is None:
                return None
            header, answer = split_batch(reply)
        return answer

    async def _next_batch(self, after: BatchHeader) -> bytes | None:
        """Returns None if the node does not have the cursor. Its snapshot is fixed, so the request needs no leader."""
        limit = self._time_left()
        if limit == 0:
            raise RaftTimeout("the deadline has passed")
        try:
            return await self._caller.ask_stale(write_fetch(Fetch(self._id, limit, request_header(after))), limit)
        except Refused as error:
            if error.code == CURSOR_LOST:
                return None
            raise

    def _keep(self, answer: bytes) -> None:
        self.spool.add(answer)
        if self.spool.size_bytes > self._received_bytes:
            self._received_bytes = self.spool.size_bytes
            if self._per_batch:
                self._started = time.monotonic()

    async def _start_again(self) -> None:
        """Waits for a random time, because a node with too many cursors closes some for each new one."""
        self.spool.discard()
        self.spool = Spool()
        self._lost_cursors += 1
        await asyncio.sleep(jittered(min(RETRY_DELAY_S * self._lost_cursors**2, _MAX_RETRY_DELAY_S), FULL_JITTER))

    def _timed_out(self) -> RaftTimeout:
        repeats = f", and the query had to start again {self._lost_cursors} times" if self._lost_cursors else ""
        return RaftTimeout(
            f"the result was not complete at the deadline: {format_size(self._received_bytes)} had arrived{repeats}; "
            "ask for less at a time, or raise the timeout (statement_timeout for a connection)"
        )


def _busy_timeout() -> RaftTimeout:
    return RaftTimeout(
        "the query timed out, because the node is busy with large results; send fewer queries at a time, or pass a "
        "larger timeout=",
        committed=False,
    )
