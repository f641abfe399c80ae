"""The leader's write lock (S27): the order of writers, and the interactive transaction that holds the lock.

Invariants:
- Writers get the write lock in the order in which they arrived. Only the replay of a transaction that a change of leader
  has interrupted goes first: the new leader reserves the lock for it for a short time.
- A transaction loses the lock to a timeout only if another writer waits.
- A transaction that has waited keeps the lock only if its client soon shows that it is still there. Once any holder has
  gone silent, the waiting transactions must ask again. So a lost host costs one timeout, however many waiters it had.
- A transaction exists only in this leader's memory until its commit is logged. A request for an unknown transaction
  therefore means that it was rolled back.
- A transaction begins only in a round that logs nothing, because applying an entry ends it.
- A majority confirms the replies to `BEGIN` and to the commit, but not those to the statements in between (S36).
"""

from __future__ import annotations

import asyncio
import math
import time
from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Awaitable, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

from msgspec.structs import replace

from ..._errors import Refused
from ..._model.prepare import WAIT, Fragment, Immediate, PrepareBatch, Proposal, Reply, Verdict
from ..._model.store_interface import Host
from ..errors import ROLLED_BACK, database_locked
from ..format import TOKEN_PREFIX, Action, Begin, Request, read_request
from .limits import LimitExceeded, WriteLimits
from .lock_holder import DONE, LockMonitor, OpenTransaction

#: A batch takes no more writes after this long, so that the earlier ones are not delayed.
BATCH_TIME_LIMIT_S: Final = 0.05
#: How long before its deadline a waiting writer is told that the database is locked.
_LOCK_TIMEOUT_MARGIN_S: Final = 0.05
#: How long a new leader lets writers wait for the replay of the interrupted transaction.
_RESERVATION_S: Final = 0.2
#: How long a transaction that has waited for the lock may take to send its next request.
_SIGN_OF_LIFE_S: Final = 1.0
_MAX_ENDED_TRANSACTIONS: Final = 1024
_LEADER_CHANGED: Final = "the leader changed"


class LockUsage(NamedTuple):
    #: The time for which the transactions that have ended held the write lock.
    total_seconds: float
    #: How long the open transaction has held it, and how long it has blocked other writers.
    held_seconds: float = 0.0
    blocked_seconds: float = 0.0


T = TypeVar("T", bound=OpenTransaction)


class WriteLock(ABC, Generic[T]):
    """Decides which proposed commands may run. A subclass runs them."""

    def __init__(self, limits: WriteLimits, host: Host) -> None:
        self._limits, self._host = limits, host
        #: Set when the node begins to stop.
        self.is_interrupted = False
        self._open: T | None = None
        #: Until when the free lock is reserved for a replay.
        self._reserved_until: float | None = None
        #: Why recent transactions were rolled back, by id.
        self._ended: OrderedDict[bytes, str] = OrderedDict()
        #: The ids of the waiting transactions whose clients can ask again. Those of release 0.2.0 cannot.
        self._waiters: dict[bytes, None] = {}
        #: When the waiting writers must be offered again.
        self._timer: asyncio.TimerHandle | None = None
        self._wake_at = math.inf
        self._monitor = LockMonitor(limits, host, lambda: self._open, lambda: self._timer is not None)
        self._total_held_seconds = 0.0

    @property
    def in_transaction(self) -> bool:
        return self._open is not None

    def usage(self) -> LockUsage:
        """May be called from any thread."""
        if (tx := self._open) is None:
            return LockUsage(self._total_held_seconds)
        return LockUsage(self._total_held_seconds, time.monotonic() - tx.began, tx.blocked_seconds)

    @abstractmethod
    def prepare(self, batch: PrepareBatch) -> list[Verdict] | Awaitable[list[Verdict]]: ...

    @abstractmethod
    async def discard(self) -> None:
        """Drops all uncommitted work."""

    @abstractmethod
    def _write(self, proposal: Proposal, batch: PrepareBatch) -> tuple[Verdict, bool]:
        """Runs a command as its own transaction. Returns the verdict, and whether later writes must wait."""

    def _autocommit(self, request: Request, batch: PrepareBatch) -> Verdict:
        """Runs a whole transaction. After any rejection, the client repeats it as an interactive one."""
        return Refused("this command needs an interactive transaction", code="sqlite3.NotSupportedError")

    @abstractmethod
    def _begin(self, id: bytes, options: Begin) -> T | Refused:
        """Begins an interactive transaction."""

    @abstractmethod
    def _step(self, tx: T, request: Request, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        """Runs a statement or the commit of the open transaction."""

    @abstractmethod
    def _roll_back(self) -> None:
        """Undoes the changes of the open transaction."""

    def forget_transaction(self) -> None:
        """Called before entries are applied or a snapshot is restored, which undoes an open transaction."""
        if self._open is not None:
            self._end(_LEADER_CHANGED)

    def stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._wake_at = None, math.inf

    def close(self) -> None:
        self.stop_timer()
        self._monitor.close()

    # ---- batches -----------------------------------------------------------------------------------------------------

    def _decide_verdicts(self, batch: PrepareBatch, first: Sequence[Verdict] = ()) -> list[Verdict]:
        """Returns the verdicts for a batch, given those for its `first` commands. Blocks while its SQL runs."""
        started = time.monotonic()
        requests = [read_request(proposal.command) for proposal in batch.proposals]
        if self._open is not None:
            self._check_contention(self._open, requests, batch.waiting, started)
        elif batch.interrupted and not first:
            self._reserved_until = started + _RESERVATION_S
        elif self._reserved_until is not None and started >= self._reserved_until:
            self._reserved_until = None
        verdicts = list(first)
        must_wait, has_logged = batch.waiting > 0 or batch.draining, bytes in map(type, first)
        for proposal, request in zip(batch.proposals[len(first) :], requests[len(first) :]):
            if verdicts and isinstance(verdicts[-1], Fragment):
                verdicts += [WAIT] * (len(requests) - len(verdicts))
                break
            verdict: Verdict
            has_turn = False
            if request is not None and request.action is Action.WRITE:
                if has_turn := self._open is not None and self._open.id == request.id:
                    self._abort("it has ended")
                proposal, request = Proposal(request.command, proposal.deadline), None
            elif self._reserved_until is not None and request and request.header and request.header.is_replay:
                self._reserved_until, has_turn = None, True
            is_locked = self._open is not None or self._reserved_until is not None
            if request is not None and request.is_autocommit:
                if is_locked:
                    verdict = database_locked()
                else:
                    verdict = WAIT if must_wait else self._autocommit(request, batch)
                    must_wait |= time.monotonic() - started > BATCH_TIME_LIMIT_S
            elif request is not None and not self._needs_lock(request):
                verdict = self._continue(request, proposal, batch)
                must_wait |= type(verdict) is bytes
            elif is_locked:
                is_late = (
                    proposal.deadline is not None and time.monotonic() >= proposal.deadline - _LOCK_TIMEOUT_MARGIN_S
                )
                verdict = database_locked() if is_late else WAIT
            elif (must_wait and not has_turn) or (request is not None and has_logged):
                verdict = WAIT
            elif request is not None:
                verdict = self._start(request, proposal, batch)
            else:
                verdict, is_last = self._write(proposal, batch)
                must_wait |= is_last or time.monotonic() - started > BATCH_TIME_LIMIT_S
            if request is not None and request.action is Action.BEGIN:
                if verdict is not WAIT:
                    self._waiters.pop(request.id, None)
                elif request.begin and request.begin.client:
                    self._waiters.setdefault(request.id)
                    if len(self._waiters) > _MAX_ENDED_TRANSACTIONS // 2:
                        del self._waiters[next(iter(self._waiters))]
            must_wait |= verdict is WAIT
            has_logged |= type(verdict) is bytes
            verdicts.append(verdict)
        if (tx := self._open) is not None:
            tx.idle_deadline = min(tx.idle_deadline, time.monotonic() + self._limits.idle_timeout)
            tx.heartbeat_deadline = min(tx.heartbeat_deadline, time.monotonic() + self._limits.heartbeat_timeout)
        return verdicts

    def _check_contention(self, tx: T, requests: Sequence[Request | None], waiting: int, now: float) -> None:
        """If the batch shows that another writer waits, notes that, and rolls back a transaction past its deadline."""
        is_contended = False
        for request in requests:
            if request is None or request.id != tx.id:
                is_contended |= request is None or request.is_autocommit or self._needs_lock(request)
                continue
            header, tx.heartbeat_deadline = request.header, math.inf
            if request.action is not Action.HEARTBEAT or (header is not None and header.is_reading):
                tx.idle_deadline = math.inf
            is_contended |= header is not None and header.has_waiters
        if is_contended or waiting:
            tx.blocks_since = min(tx.blocks_since, now)
            tx.blocked_seconds = now - tx.blocks_since
        if is_contended and now >= tx.idle_deadline:
            self._abort(
                f"it was idle for longer than idle_timeout={self._limits.idle_timeout:g} seconds while another writer "
                "waited"
            )
        elif is_contended and now >= tx.heartbeat_deadline:
            self._abort("its client sent no heartbeat in time while another writer waited")
            while self._waiters:  # this is the reason after which clients repeat their BEGIN
                self._end(_LEADER_CHANGED, self._waiters.popitem()[0])

    def _schedule_waiting(self, batch: PrepareBatch, verdicts: list[Verdict]) -> list[Verdict]:
        """Asks the engine to offer the waiting writers again once the lock may be free. Returns `verdicts`."""
        self._monitor.batch_ended()
        if self._timer is None and not (WAIT in verdicts or batch.waiting):
            return verdicts
        tx = self._open
        free_at = self._reserved_until if tx is None else min(tx.idle_deadline, tx.heartbeat_deadline)
        if not (WAIT in verdicts or batch.waiting):
            self.stop_timer()
        elif free_at is None:
            self._wake(batch)
        else:
            waiting = [proposal for proposal, verdict in zip(batch.proposals, verdicts) if verdict is WAIT]
            deadlines = [one.deadline - _LOCK_TIMEOUT_MARGIN_S for one in waiting if one.deadline is not None]
            wake_at = min(free_at, self._wake_at, *deadlines)
            self.stop_timer()
            self._wake_at = wake_at
            self._timer = asyncio.get_running_loop().call_later(wake_at - time.monotonic(), self._wake, batch)
        return verdicts

    def _wake(self, batch: PrepareBatch) -> None:
        self.stop_timer()
        batch.wake()

    # ---- interactive transactions ------------------------------------------------------------------------------------

    def _needs_lock(self, request: Request) -> bool:
        is_known = request.id in self._ended or (self._open is not None and self._open.id == request.id)
        return request.action is Action.BEGIN and not is_known

    def _start(self, request: Request, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        """Begins a transaction, and tries the statement that came with its `BEGIN`.

        That request has the deadline for the lock, not for a statement. So unless the statement succeeds quickly and in
        one batch, the transaction begins again without it, and the client sends it on its own.
        """
        begun = self._begin(request.id, request.begin or Begin())
        if isinstance(begun, Refused):
            return begun
        self._open = begun
        if request.id in self._waiters and request.header is not None:  # older clients send too few heartbeats
            # Its statement does not run yet, so that the replay of a client that is only slow cannot fail.
            begun.heartbeat_deadline = time.monotonic() + _SIGN_OF_LIFE_S
        elif request.command:
            deadline = min(time.monotonic() + BATCH_TIME_LIMIT_S, proposal.deadline or math.inf)
            statement = replace(request, action=Action.RUN)
            begun.verdict = self._step(begun, statement, Proposal(proposal.command, deadline), batch)
        if isinstance(begun.verdict, Reply) and (begun.transfer is None or begun.transfer.header is None):
            if request.token is not None:
                begun.verdict = Reply(TOKEN_PREFIX + begun.token + begun.verdict.result)
            return begun.verdict
        if self._open is not None:
            self._abort("its first statement failed")
        del self._ended[request.id]
        return self._start(replace(request, command=b""), proposal, batch)

    def _end(self, reason: str, id: bytes | None = None) -> None:
        if id is None:
            assert self._open is not None
            self._total_held_seconds += time.monotonic() - self._open.began
            id, self._open = self._open.id, None
        self._ended.setdefault(id, reason)
        if len(self._ended) > _MAX_ENDED_TRANSACTIONS:
            self._ended.popitem(last=False)

    def _abort(self, reason: str) -> None:
        self._end(reason)
        self._roll_back()

    def _continue(self, request: Request, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        tx = self._open
        if request.action is Action.ROLLBACK:
            if request.header is not None and request.header.termination is not None:
                return self._monitor.terminate(request.header.termination, self._abort)
            if tx is not None and tx.id == request.id:
                self._abort("its caller asked for it")
            self._end("its caller asked for it", request.id)  # its BEGIN may still be waiting
            return DONE
        if tx is not None and tx.id == request.id:
            if request.token and request.token != tx.token:
                self._abort(_LEADER_CHANGED)
            elif request.action is Action.HEARTBEAT:
                return DONE
            elif request.number <= tx.number:
                return tx.verdict
            elif request.number > tx.number + 1:  # a delayed copy of an older client's BEGIN has reopened it
                self._abort(_LEADER_CHANGED)
            else:
                tx.number = request.number
                verdict = tx.verdict = self._step(tx, request, proposal, batch)
                is_confirmed = request.token and request.action is Action.RUN and self._open is tx
                return Immediate(verdict) if is_confirmed and isinstance(verdict, (Reply, Refused)) else verdict
        if error := self._monitor.termination_error(request.id):
            return error
        reason = self._ended.get(request.id, _LEADER_CHANGED)
        return LimitExceeded(f"{ROLLED_BACK} {reason}; run it again from the start")
