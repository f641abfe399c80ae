"""`Attempt`: one run of an interactive transaction, under one id and on one leader (`write_lock.py`).

Requests are numbered and sent one at a time. If one gets no reply, the attempt is rolled back, so it can never commit
with a statement that its caller saw fail.

- Only the request that is logged goes through the client's session, which finds out its outcome. Any other could wait
  there for the write lock, and hold back the commit of another transaction (`write_gate.py`).
- A statement is safe to repeat, because the leader knows its number. So is the request for a batch of its result.
- `BEGIN` is never repeated under the same id. A delayed copy could reopen the transaction on a later leader, with other
  data than its caller has seen. Later requests carry the token from its reply, so they cannot run on such a copy.
- An attempt that a change of leader has ended stays admitted to the gate, until it is rolled back or has a `successor`.
  So the client's other writers cannot overtake its replay.
"""

import asyncio
import contextlib
import copy
import os
import socket
import time
from collections.abc import Callable, Coroutine
from typing import Any, Final

from msgspec.structs import replace

from ..._calls.caller import Caller, caller_of
from ..._client.client import client_for
from ..._errors import RaftError, RaftTimeout, Refused, ResultLost, plain_copy
from ..._ffi.timeouts import DEFAULT, remaining
from ..._model.background import CLOSED, spawn
from ..._util.cancel_scope import Interrupter, cancel_all, shielded
from ..commands import write_query
from ..errors import Rollback, mark_retryable, rollback_message, rollback_reason, sql_error, was_lost
from ..format import (
    BATCH_BYTES,
    CANCEL_PREFIX,
    ID_BYTES,
    LARGE_MESSAGE_BYTES,
    NO_RESULTS,
    Action,
    BatchHeader,
    Begin,
    Counters,
    RequestHeader,
    counters_in,
    split_batch,
    split_counters,
    split_token,
    write_request,
)
from .results import Activity
from .write_gate import WriteGate

#: How long to try to tell the leader about a rollback. Otherwise the missing heartbeats end the transaction.
_ROLLBACK_TIMEOUT_S: Final = 2.0
RETRY_DELAY_S: Final = 0.02
#: Heartbeats also detect a change of leader, and the new one waits only briefly for the replay. They are cheap, because
#: a cluster has one open transaction.
HEARTBEAT_INTERVAL_S: Final = 0.05
#: A heartbeat without a reply for this long may have gone to a silent leader.
_SLOW_HEARTBEAT_S: Final = 0.25
_LOGGED_ACTIONS: Final = (Action.COMMIT, Action.WRITE)

#: The rollbacks and cancellations that are being sent, on any event loop.
_cleanups: Final[set[asyncio.Task[None]]] = set()


#: Gets each batch of a result but the last.
OnBatch = Callable[[bytes], object]


def request_header(after: BatchHeader | None = None) -> RequestHeader:
    return RequestHeader(BATCH_BYTES, after)


def this_process() -> str:
    """Returns how the leader describes this client to operators."""
    return f"process {os.getpid()} on {socket.gethostname()}"


def transaction_ended() -> Refused:
    return sql_error("the transaction has ended; begin a new one")


def _clean_up(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Starts a task that finishes even if its caller is cancelled again."""
    return spawn("the rollback of an SQL transaction", work, _cleanups)


async def finish_cleanups() -> None:
    """Waits for this event loop's rollbacks and cancellations, before their client is closed."""
    if tasks := [task for task in list(_cleanups) if task.get_loop() is asyncio.get_running_loop()]:
        await asyncio.wait(tasks)


async def _send_cancel(caller: Caller, id: bytes) -> None:
    with contextlib.suppress(RaftError):
        await caller.ask_stale(CANCEL_PREFIX + id, _ROLLBACK_TIMEOUT_S)


def start_cancel(caller: Caller, id: bytes) -> asyncio.Task[None]:
    """Tries to stop the SQL with this id, on the node that answers this client's queries."""
    return _clean_up(_send_cancel(caller, id))


async def cancel_sql(caller: Caller, id: bytes) -> None:
    await shielded(start_cancel(caller, id))


async def _cancel_on_leader(caller: Caller, id: bytes) -> None:
    """Tries to stop a transaction's running statement. A request would wait for it, so this sends a query."""
    await _send_cancel(caller, id)  # the leader's own address may be unreachable from here
    status = await caller.cluster_status()
    peer = status.peers.get(status.leader_id or 0)
    async with client_for(caller, status.addr if peer is None else peer.addr) as leader:
        await _send_cancel(caller_of(leader), id)


def _may_repeat(error: RaftError) -> bool:
    """Returns whether a request has lost its reply before its deadline."""
    return error.committed is None and not isinstance(error, RaftTimeout)


def _as_rolled_back(error: RaftError) -> RaftError:
    """Returns the error of an unlogged request, as the outcome of its transaction."""
    outcome = plain_copy(error)
    outcome.committed = False
    if error.committed is None:
        outcome.args = (rollback_message(Rollback.NO_REPLY),)
        outcome.retryable = True
    return outcome


class Attempt:
    """A transaction as one leader knows it. After any error, it is either still open or certain to end."""

    def __init__(
        self,
        caller: Caller,
        gate: WriteGate,
        activity: Activity | None = None,
        on_lost: Callable[[], None] | None = None,
        goes_first: bool = False,
    ) -> None:
        """`on_lost` is called when a heartbeat has set `loss`. With `goes_first`, it takes over the admission of a lost
        attempt, and asks the leader for the lock that is reserved for its replay."""
        self._caller = caller
        self._gate = gate
        self._activity = activity or Activity()
        self._on_lost = on_lost
        self._id = os.urandom(ID_BYTES)
        self._token: bytes | None = None
        self._requests = 1
        #: The latest that the leader has reported.
        self.counters: Counters | None = None
        #: Whether the leader may have it open, or waiting to begin.
        self.is_open = False
        #: The proof that a change of leader has rolled it back.
        self.loss: Refused | None = None
        self._is_admitted = self._goes_first = goes_first
        #: Whether the leader may be running one of its statements.
        self._is_running = False
        self._interrupter = Interrupter()
        #: Most transactions end before their first heartbeat, so this is a timer until then.
        self._heartbeats: asyncio.TimerHandle | asyncio.Task[None] | None = None
        self._rollback: asyncio.Task[None] | None = None

    def successor(self, on_lost: Callable[[], None]) -> Attempt:
        """Returns the attempt that replays this one. After a change of leader, it goes before the waiting writers."""
        successor = Attempt(self._caller, self._gate, self._activity, on_lost, self._is_admitted)
        self._gate.transactions.add(successor)
        self._is_admitted = False
        self._end()
        return successor

    async def begin(self, options: Begin, limit: float | None, first: bytes = b"") -> bytes:
        """Takes the write lock for an interactive transaction. Returns the reply to the command `first`, or
        `NO_RESULTS` if the leader has not run it."""
        self._gate.transactions.add(self)
        reply = await self._take_lock(options, limit, first)
        self._heartbeats = asyncio.get_running_loop().call_later(HEARTBEAT_INTERVAL_S, self._start_heartbeats)
        return reply

    async def write(self, command: bytes, limit: float | None) -> bytes:
        """Waits for the write lock, and then runs a command as its own transaction."""
        started = time.monotonic()
        try:
            await self._take_lock(Begin(), limit)
        except Refused as error:
            if error.code != "sqlite3.NotSupportedError":
                raise
            return await self._caller.propose(command, remaining(limit, started))  # format 1 has no lock
        try:
            return await self.send(Action.WRITE, command, remaining(limit, started))
        finally:
            self._end()

    async def send(self, action: Action, command: bytes, limit: float | None, on_batch: OnBatch = len) -> bytes:
        """Sends a statement or the commit, and returns the last batch of its result. If `on_batch` raises, the attempt
        is rolled back, because the statement may have written."""
        started, left, header = time.monotonic(), limit, RequestHeader(BATCH_BYTES)
        is_first = self._requests == 1
        self._requests += 1
        try:
            if action in _LOGGED_ACTIONS:
                return await self._log(action, command, limit)
            with self._interrupter:
                if is_first and len(command) >= LARGE_MESSAGE_BYTES:
                    # The leader may expect a prompt sign of life, which must not queue behind the upload.
                    await self._repeat(write_request(self._id, 0, Action.HEARTBEAT), left)
                    left = remaining(limit, started)
                self._is_running = True
                while True:
                    request = write_request(self._id, self._requests, action, command, None, self._token, header)
                    after, answer = split_batch(await self._repeat(request, left))
                    if after is None:
                        break
                    on_batch(answer)
                    command, header, left = b"", RequestHeader(BATCH_BYTES, after), remaining(limit, started)
                    self._requests += 1
        except (Exception, asyncio.CancelledError) as error:
            await self._failed(action, error)
            raise
        counters, answer = split_counters(answer)
        self.counters, self._is_running = counters or self.counters, False
        return answer

    async def roll_back(self) -> None:
        """Ends the attempt, and interrupts its pending request unless that is the commit."""
        self._interrupter.interrupt(transaction_ended())
        if self.is_open:
            self.is_open = False
            self._rollback = _clean_up(self._send_rollback(self._is_running))
            self._rollback.add_done_callback(lambda _: self._end())
        if self._rollback is not None:
            await shielded(self._rollback)
        self._end()

    async def _failed(self, action: Action, error: BaseException) -> None:
        """Ends the attempt if a request's error requires that. It may raise a more definite error."""
        if isinstance(error, RaftError):
            self._is_running = False
            mark_retryable(error)
        if isinstance(error, Refused):
            self.counters = counters_in(error) or self.counters
            if was_lost(error) and action is not Action.BEGIN:
                self.is_open, self.loss = False, error
            elif not (isinstance(error.data, dict) and error.data.get("in_transaction")):
                self._end()
            return
        await self.roll_back()
        if action not in _LOGGED_ACTIONS and isinstance(error, RaftError) and error.committed is not False:
            raise _as_rolled_back(error) from error

    async def _take_lock(self, options: Begin, limit: float | None, first: bytes = b"") -> bytes:
        caller, started = self._caller, time.monotonic()
        options = replace(options, client=this_process())
        header = RequestHeader(BATCH_BYTES, is_replay=self._goes_first)
        try:
            with self._interrupter:
                if not self._is_admitted and caller.abandoned and self in self._gate.transactions:
                    await caller.abandoned.wait(limit)  # a single write has waited already
                if not (self._is_admitted or self._gate.try_enter(True)):
                    await self._gate.enter(True, remaining(limit, started))
                self.is_open = self._is_admitted = True
                while True:
                    request = write_request(self._id, 1, Action.BEGIN, first, options, b"", header)
                    try:
                        reply = await caller.propose(request, remaining(limit, started), in_session=False)
                        break
                    except RaftError as error:
                        if isinstance(error, Refused) and error.code == "sqlite3.ProgrammingError":
                            raise _needs_format_2() from None
                        if not (_may_repeat(error) or was_lost(error)) or remaining(limit, started) == 0:
                            raise
                    await asyncio.sleep(RETRY_DELAY_S)
                    await self._send_rollback(False, remaining(limit, started))
                    self._id = os.urandom(ID_BYTES)
        except (Exception, asyncio.CancelledError) as error:
            await self._failed(Action.BEGIN, error)
            raise
        self._token, answer = split_token(reply)
        self.counters, answer = split_counters(answer)
        return answer

    async def _log(self, action: Action, command: bytes, limit: float | None) -> bytes:
        if self._interrupter.error is not None:
            raise copy.copy(self._interrupter.error)
        request = write_request(self._id, self._requests, action, command, None, self._token)
        try:
            reply = await self._caller.propose(request, limit, after_abandoned=False)
        except ResultLost as error:
            if action is not Action.COMMIT or not error.committed:
                raise
            reply = NO_RESULTS
        self._end()
        return reply

    async def _repeat(self, request: bytes, limit: float | None) -> bytes:
        """Sends an unlogged request until it gets a reply."""
        started, left = time.monotonic(), limit
        while True:
            try:
                return await self._caller.propose(request, left, in_session=False)
            except RaftError as error:
                if not _may_repeat(error) or remaining(limit, started) == 0:
                    raise
            await asyncio.sleep(RETRY_DELAY_S)
            left = remaining(limit, started)

    def _start_heartbeats(self) -> None:
        self._heartbeats = spawn("the heartbeat of an SQL transaction", self._send_heartbeats())
        self._heartbeats.add_done_callback(lambda _: self._leave_gate() if self.loss is None else None)

    async def _send_heartbeats(self) -> None:
        """Runs until the attempt ends, here or on the leader."""
        while True:
            header = RequestHeader(BATCH_BYTES, is_reading=self._activity.has_read, has_waiters=self._gate.has_waiters)
            self._activity.has_read = self._activity.is_constant
            try:
                await self._send_heartbeat(write_request(self._id, 0, Action.HEARTBEAT, header=header))
            except CLOSED:
                return
            except Refused as error:
                return self._ended_on_leader(error)
            except TimeoutError, RaftError:
                self._activity.has_read |= header.is_reading
            await asyncio.sleep(HEARTBEAT_INTERVAL_S)

    async def _send_heartbeat(self, request: bytes) -> None:
        """Raises `TimeoutError` if the cluster answers a later query first. Unlike a proposal, a query leaves a
        silent leader as soon as there is a new one, and the next heartbeat then follows it."""

        async def query_later() -> None:
            await asyncio.sleep(_SLOW_HEARTBEAT_S)
            await self._caller.ask(write_query("SELECT 1", (), None), None, DEFAULT)

        reply = asyncio.create_task(self._caller.propose(request, DEFAULT, in_session=False, is_heartbeat=True))
        tasks = [reply, asyncio.create_task(query_later())]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_all(tasks)
        if reply.cancelled():
            raise TimeoutError
        reply.result()

    def _ended_on_leader(self, error: Refused) -> None:
        """Keeps the leader's reason for the next request. Another leader would give a different one."""
        if was_lost(error):
            self.loss = error
            self._interrupter.interrupt(error)  # a statement would wait for an unresponsive leader until its deadline
            if self._on_lost is not None:
                self._on_lost()
        elif rollback_reason(error) is not None:
            self._interrupter.error = self._interrupter.error or error

    async def _send_rollback(self, is_running: bool, limit: float | None = None) -> None:
        if is_running:
            with contextlib.suppress(RaftError, TimeoutError):
                async with asyncio.timeout(_ROLLBACK_TIMEOUT_S):
                    await _cancel_on_leader(self._caller, self._id)
        limit = _ROLLBACK_TIMEOUT_S if limit is None else min(limit, _ROLLBACK_TIMEOUT_S)
        with contextlib.suppress(RaftError):
            await self._repeat(write_request(self._id, 0, Action.ROLLBACK), limit)

    def _end(self) -> None:
        self.is_open, self.loss, self._on_lost = False, None, None
        if self._heartbeats is not None:
            self._heartbeats.cancel()
        self._leave_gate()

    def _leave_gate(self) -> None:
        self._gate.transactions.discard(self)
        if self._is_admitted:
            self._is_admitted = False
            self._gate.leave()


def _needs_format_2() -> Refused:
    return sql_error(
        "begin() needs library format 2, which starts once every member is upgraded and connected; until then, "
        "use transaction([…])",
        "NotSupportedError",
    )
