"""Sends a client's SQL commands. Concurrent ones are batched into one (`_calls/batcher.py`), because most of the
cost of a small command is the round trip.

Batching does not change the outcome of any command:
- A batch is atomic. If one of its commands fails, nothing is applied, and each is retried on its own.
- Commands that return rows, or read what the connection did before, are never batched.
- `BATCH_FLAG`, the first statement of a batch, fails if the schema would let one command observe another.
"""

import re
import time
from collections.abc import Coroutine, Sequence
from functools import lru_cache
from itertools import islice
from typing import Any, Final
from weakref import WeakKeyDictionary

import msgspec

from ..._calls.batcher import AbandonedBatches, ByName
from ..._calls.caller import Caller
from ..._errors import RaftError, Refused
from ..._ffi.timeouts import Timeout, milliseconds, remaining
from ..commands import join_commands, read_command, with_single_caller_flag
from ..errors import NOT_PREPARED, failed_statement, mark_retryable
from ..format import Begin, Rows, read_answers
from ..syntax import is_leader_only
from .attempts import Attempt
from .transactions import SqlTransaction
from .write_gate import WriteGate

_DML_START: Final = re.compile(r"\s*(?:INSERT|REPLACE|UPDATE|DELETE)\b", re.IGNORECASE)
#: Matches SQL that may return rows, or read the last row id or the number of changes. A comment could hide either.
_OBSERVES_OTHERS: Final = re.compile(r"\bRETURNING\b|(?:last_insert_rowid|changes)[^\w(]*\(\W*\)|--|/\*", re.IGNORECASE)

#: The minimum and maximum number of commands that are sent unbatched after a batch fails.
_MIN_UNBATCHED: Final = 64
_MAX_UNBATCHED: Final = 8192


class _PendingCommand(msgspec.Struct):
    """A command of one caller."""

    caller: Any
    data: bytes
    #: The number of its statements.
    count: int
    #: Its remaining time.
    timeout: Any


class SqlCalls:
    """Sends the commands of one client or node to its cluster."""

    def __init__(self, abandoned: AbandonedBatches, gate: WriteGate) -> None:
        #: Keyed by deadline in milliseconds, because a batch has a single deadline.
        self._batches: ByName[int, _PendingCommand, Sequence[Rows]] = ByName(self._send, abandoned)
        #: How many more commands are sent unbatched, and how many will be after the next failure. When many commands
        #: fail, batching them first is wasted work.
        self._unbatched = 0
        self._after_failure = _MIN_UNBATCHED
        self.gate = gate

    def run(
        self, caller: Caller, texts: Sequence[str], command: bytes, timeout: Timeout
    ) -> Coroutine[Any, Any, Sequence[Rows]]:
        """Runs a command whose statements have these SQL texts, and returns the result of each."""
        if self._unbatched or not texts or not all(map(_may_batch, texts)):
            self._unbatched = max(0, self._unbatched - 1)
            return self._run_alone(caller, command, len(texts), timeout)
        together = self._batches.of(milliseconds(timeout))
        return together.ask(_PendingCommand(caller, command, len(texts), timeout), len(command))

    async def _send(self, _: int, commands: list[_PendingCommand]) -> Sequence[Sequence[Rows]]:
        caller, timeout = commands[0].caller, commands[0].timeout
        if len(commands) == 1:
            return [await self._run_alone(caller, commands[0].data, commands[0].count, timeout)]
        begun = time.monotonic()
        try:
            answer = await self._propose(caller, join_commands([(one.data, one.count) for one in commands]), timeout)
        except Refused as error:
            if error.retryable:  # every caller gets it
                raise
            self._unbatched = self._after_failure
            self._after_failure = min(2 * self._after_failure, _MAX_UNBATCHED)
            limit = caller.limit(timeout)
            for one in commands:
                one.timeout = remaining(limit, begun)
            raise
        self._after_failure = max(self._after_failure // 2, _MIN_UNBATCHED)
        rows = read_answers(answer, 1)
        if len(rows) == len(commands):
            return list(zip(rows))
        left = iter(rows)
        return [list(islice(left, one.count)) for one in commands]

    async def _run_alone(self, caller: Caller, command: bytes, count: int, timeout: Timeout) -> list[Rows]:
        begun = time.monotonic()
        try:
            return read_answers(await self._propose(caller, with_single_caller_flag(command, count), timeout), 1)
        except Refused as error:
            needs_leader = False
            if failed_statement(error) is not None:
                error.data["statement"] -= 1  # the flag
                if error.code == "sqlite3.NotSupportedError" and 0 <= error.data["statement"] < count:
                    needs_leader = is_leader_only(read_command(command)[error.data["statement"]][0])
            if error.code != NOT_PREPARED and not needs_leader:
                raise
        limit = remaining(caller.limit(timeout), begun)
        if needs_leader:
            return await self._run_one_by_one(caller, command, limit)
        return await self._run_alone(caller, command, count, limit)

    async def _run_one_by_one(self, caller: Caller, command: bytes, limit: float | None) -> list[Rows]:
        """Runs a command as an interactive transaction, whose reads are not logged. `EXPLAIN` needs that."""
        begun = time.monotonic()
        results: list[Rows] = []
        async with SqlTransaction(caller, self.gate, Begin(), limit) as tx:
            for sql, *rows in read_command(command):
                try:
                    results.append(await tx.executemany(sql, rows, timeout=remaining(limit, begun)))
                except Refused as error:
                    if failed_statement(error) is not None:
                        error.data["statement"] = len(results)
                    raise
            await tx.commit(timeout=remaining(limit, begun))
        return results

    async def _propose(self, caller: Caller, command: bytes, timeout: Timeout) -> bytes:
        gate = self.gate
        if caller.abandoned:  # not inside the gate, where the abandoned batch could be waiting for this one
            timeout = await caller.abandoned.wait(caller.limit(timeout))
        if gate.wants_locking_writes:
            return await Attempt(caller, gate).write(command, caller.limit(timeout))
        if not gate.try_enter(False):
            timeout = await gate.enter(False, caller.limit(timeout))
        try:
            return await caller.propose(command, timeout, after_abandoned=False)
        except RaftError as error:
            mark_retryable(error)
            raise
        finally:
            gate.leave()


#: The `SqlCalls` of each node or client. They hold no reference to it.
_CALLS: Final[WeakKeyDictionary[Any, SqlCalls]] = WeakKeyDictionary()


def calls_of(caller: Caller) -> SqlCalls:
    """Returns the `SqlCalls` that all `Database` objects of a node or client share."""
    return _CALLS.get(caller) or _CALLS.setdefault(caller, SqlCalls(caller.abandoned, WriteGate(caller.session)))


@lru_cache(maxsize=1024)
def _may_batch(sql: str) -> bool:
    """Returns whether a statement behaves the same regardless of other callers' statements before it."""
    return _DML_START.match(sql) is not None and _OBSERVES_OTHERS.search(sql) is None
