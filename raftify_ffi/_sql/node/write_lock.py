"""The leader's write lock (S27, S36), as a state machine without I/O or a clock.

`leader.py` passes it events with their times, and carries out its decisions.

- Writers get the lock in the order in which they arrived. Only the replay of a transaction that a
  change of leader has interrupted goes first: the new leader briefly reserves the lock for it.
- A transaction loses the lock to a timeout only if another writer waits.
- No timeout expires during a long gap between batches. The leader itself may have stalled, while
  the holder's requests queued up.
- A transaction that has waited keeps the lock only if its client soon shows that it is still there.
  Once any holder has gone silent, the waiting transactions must ask again. So a lost host costs one
  timeout, however many waiters it had.
- A transaction exists only in this leader's memory until its commit is logged. A request for an
  unknown transaction therefore means that it was rolled back.
- A transaction begins only in a batch that logs nothing, because applying an entry ends it.
"""

import enum
import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from ..._model.prepare import WAIT, PrepareBatch, Verdict
from ..errors import Rollback
from ..format import Action, Request
from .limits import WriteLimits
from .lock_holder import OpenTransaction
from .recent import Recent
from .slow_clients import SlowClients

#: How long before its deadline a waiting writer is told that the database is locked.
_LOCK_TIMEOUT_MARGIN_S: Final = 0.05
#: How long a new leader lets writers wait for the replay of the interrupted transaction.
_RESERVATION_S: Final = 0.2
#: How long a transaction that has waited for the lock may take to send its next request.
_SIGN_OF_LIFE_S: Final = 1.0

#: The last part of a timeout, which elapses only while batches show that the leader is responsive.
_GRACE_S: Final = 0.5
#: How often the lock asks for a batch during that time, and the most that one gap counts for.
_POLL_INTERVAL_S: Final = 0.1
_MAX_GAP_S: Final = 0.125

_MAX_ENDED_TRANSACTIONS: Final = 1024
_MAX_WAITERS: Final = _MAX_ENDED_TRANSACTIONS // 2


class Decision(enum.Enum):
    """What the leader must do with a command."""

    #: Run it as a transaction of its own.
    WRITE = enum.auto()
    AUTOCOMMIT = enum.auto()
    #: Begin its transaction, and pass that to `WriteLock.grant`.
    BEGIN = enum.auto()
    #: Run it as the holder's next statement, or as its commit.
    STEP = enum.auto()
    #: Send the holder's latest verdict again.
    REPEAT = enum.auto()
    #: Reply without a result.
    ACKNOWLEDGE = enum.auto()
    #: End the transaction that an operator has named.
    TERMINATE = enum.auto()
    #: Leave it in the engine's queue.
    WAIT = enum.auto()
    #: Reject it with "database is locked".
    REJECT_LOCKED = enum.auto()
    #: Reject it with `WriteLock.why_ended`.
    REJECT_ENDED = enum.auto()


class LockUsage(NamedTuple):
    #: The time for which the transactions that have ended held the write lock.
    total_seconds: float
    #: How long the open transaction has held it, and how long it has blocked other writers.
    held_seconds: float = 0.0
    blocked_seconds: float = 0.0


class WriteLock[T: OpenTransaction]:
    """Decides which commands may run. A request of None stands for a plain write.

    For each batch, call `start_batch`, then `decide` and `record` for each command, and then
    `end_batch`. If `start_batch` or `decide` clears `holder`, undo that transaction's changes.
    """

    def __init__(self, limits: WriteLimits) -> None:
        self._limits = limits
        self.holder: T | None = None
        #: Until when the free lock is reserved for a replay.
        self.reserved_until: float | None = None
        #: Why recent transactions were rolled back, by id.
        self._ended: Recent[bytes, Rollback] = Recent(_MAX_ENDED_TRANSACTIONS)
        #: The transactions that wait for the lock.
        self._waiters: Recent[bytes, None] = Recent(_MAX_WAITERS)
        self._slow_clients = SlowClients(max_allowance=limits.write_timeout)
        self._total_held_seconds = 0.0

        #: When a batch last started or ended.
        self._active_at = -math.inf
        #: Whether the remaining writers of this batch must wait, even if the lock is free.
        self._is_batch_closed = False
        self._has_logged = False
        #: When the first of the waiting writers must be told that the database is locked.
        self._first_timeout = math.inf

    def usage(self, now: float) -> LockUsage:
        if (holder := self.holder) is None:
            return LockUsage(self._total_held_seconds)
        held_seconds = max(0.0, now - holder.began)
        return LockUsage(self._total_held_seconds, held_seconds, holder.blocked_seconds)

    def why_ended(self, id: bytes) -> Rollback:
        return self._ended.get(id, Rollback.LEADER_CHANGED)

    # ---- batches -----------------------------------------------------------------------------------------------------

    def start_batch(self, batch: PrepareBatch, requests: Sequence[Request | None], now: float) -> None:
        """Applies the timeouts. The holder's requests count wherever they are in the batch."""
        if now - self._active_at > _MAX_GAP_S:
            self._allow_for_stall(now)
        self._active_at = now

        self._is_batch_closed = batch.waiting > 0 or batch.draining
        self._has_logged = False
        if not batch.waiting:
            self._first_timeout = math.inf

        if self.holder is not None:
            self._check_holder(self.holder, requests, batch.waiting, now)
        elif batch.interrupted:
            self.reserved_until = now + _RESERVATION_S
        elif self.reserved_until is not None and now >= self.reserved_until:
            self.reserved_until = None

    def decide(self, request: Request | None, deadline: float | None, now: float) -> Decision:
        if request is None:
            return self._admit(Decision.WRITE, deadline, now)
        if self.holder is not None and self.holder.id == request.id:
            return self._decide_for_holder(self.holder, request, now)
        if request.is_autocommit:
            return self._admit(Decision.AUTOCOMMIT, deadline, now)
        if request.action is Action.WRITE:
            return self._admit(Decision.WRITE, deadline, now)
        if request.action is Action.ROLLBACK:
            return self._cancel(request)
        if request.action is Action.BEGIN and request.id not in self._ended:
            return self._admit_transaction(request, deadline, now)

        self._refuse_begin(request.id, Rollback.LEADER_CHANGED)
        self._slow_clients.note_late_request(request, now)
        return Decision.REJECT_ENDED

    def record(self, request: Request | None, verdict: Verdict) -> None:
        """Takes note of the verdict that a command has received."""
        if verdict is WAIT:
            self._is_batch_closed = True
        elif type(verdict) is bytes:
            self._has_logged = True
        elif request is not None and request.action is Action.BEGIN:
            self._waiters.pop(request.id, None)

    def close_batch(self) -> None:
        """Makes the remaining writers wait for the next batch."""
        self._is_batch_closed = True

    def end_batch(self, now: float) -> None:
        """Restarts the timeouts that the holder's requests have stopped."""
        if now - self._active_at > _MAX_GAP_S:
            self._allow_for_stall(now)
        self._active_at = now

        if (holder := self.holder) is None:
            return
        holder.result_sent_at = min(holder.result_sent_at, now)

        allowance = self._slow_clients.allowance(holder, now)
        if holder.idle_deadline == math.inf:
            holder.idle_deadline = now + max(self._limits.idle_timeout, allowance)
        if holder.heartbeat_deadline == math.inf:
            timeout = self._limits.heartbeat_timeout
            if holder.owes_sign_of_life:
                timeout = min(timeout, _SIGN_OF_LIFE_S)
            holder.heartbeat_deadline = now + max(timeout, allowance)
            holder.answered_at = now

    def wake_at(self, now: float) -> float:
        """Returns when the waiting writers must be offered again."""
        if self.holder is not None:
            free_at = min(self.holder.idle_deadline, self.holder.heartbeat_deadline)
        elif self.reserved_until is not None:
            free_at = self.reserved_until
        else:
            return now

        poll_at = max(free_at - _GRACE_S, now + _POLL_INTERVAL_S)
        return min(free_at, poll_at, self._first_timeout)

    # ---- writers that want the lock ----------------------------------------------------------------------------------

    def _admit(self, wanted: Decision, deadline: float | None, now: float) -> Decision:
        """Returns `wanted` if it is this writer's turn."""
        timeout_at = math.inf if deadline is None else deadline - _LOCK_TIMEOUT_MARGIN_S
        if self.holder is None and self.reserved_until is None:
            if not self._is_batch_closed:
                return wanted
        elif wanted is Decision.AUTOCOMMIT or now >= timeout_at:
            return Decision.REJECT_LOCKED

        self._first_timeout = min(self._first_timeout, timeout_at)
        return Decision.WAIT

    def _admit_transaction(self, request: Request, deadline: float | None, now: float) -> Decision:
        is_replay = request.header is not None and request.header.is_replay
        if is_replay and self.reserved_until is not None:
            self.reserved_until = None
            return Decision.BEGIN

        self._is_batch_closed |= self._has_logged
        decision = self._admit(Decision.BEGIN, deadline, now)
        if decision is Decision.WAIT:
            self._waiters.put(request.id, None)
        return decision

    def _cancel(self, request: Request) -> Decision:
        if request.header is not None and request.header.termination is not None:
            return Decision.TERMINATE
        self._refuse_begin(request.id, Rollback.REQUESTED)
        return Decision.ACKNOWLEDGE

    def _refuse_begin(self, id: bytes, reason: Rollback) -> None:
        """Keeps a waiting or delayed `BEGIN` from opening this transaction."""
        if id not in self._ended:
            self._ended.put(id, reason)

    def _wants_lock(self, request: Request | None) -> bool:
        if request is None or request.action is Action.WRITE or request.is_autocommit:
            return True
        return request.action is Action.BEGIN and request.id not in self._ended

    # ---- the holder --------------------------------------------------------------------------------------------------

    def grant(self, transaction: T, request: Request, now: float) -> None:
        """Gives the lock to the transaction that the leader has begun after `Decision.BEGIN`."""
        assert self.holder is None
        transaction.began = now

        if request.id in self._waiters and not self._slow_clients.was_late(transaction.options.client, now):
            transaction.owes_sign_of_life = True

        self._ended.pop(request.id, None)  # it begins again if its first statement has failed
        self.holder = transaction

    def release(self, reason: Rollback, now: float) -> None:
        """Frees the lock. The holder's later requests are rejected with `reason`."""
        assert self.holder is not None
        self._total_held_seconds += now - self.holder.began
        self._ended.put(self.holder.id, reason)
        self.holder = None

    def _decide_for_holder(self, holder: T, request: Request, now: float) -> Decision:
        if request.action is Action.WRITE:
            self.release(Rollback.ENDED, now)
            return Decision.WRITE
        if request.action is Action.ROLLBACK:
            self.release(Rollback.REQUESTED, now)
            return Decision.ACKNOWLEDGE

        # Another token, or a gap in the numbers, reveals a reopened transaction.
        has_other_token = bool(request.token) and request.token != holder.token
        if has_other_token or request.number > holder.number + 1:
            self.release(Rollback.REOPENED, now)
            return Decision.REJECT_ENDED

        if request.action is Action.HEARTBEAT:
            return Decision.ACKNOWLEDGE
        if request.number <= holder.number:
            return Decision.REPEAT

        if request.number > holder.received_number:  # a statement that waits for the disk is offered again
            self._slow_clients.note_step(holder, request, now)
        holder.received_number = request.number
        holder.result_sent_at = math.inf
        return Decision.STEP

    # ---- timeouts ----------------------------------------------------------------------------------------------------

    def _check_holder(self, holder: T, requests: Sequence[Request | None], waiting: int, now: float) -> None:
        """Stops the timeouts of a holder that has sent a request. Enforces them if another writer waits."""
        is_contended = False
        for request in requests:
            if request is None or request.id != holder.id:
                is_contended = is_contended or self._wants_lock(request)
                continue

            header = request.header
            holder.owes_sign_of_life = False
            holder.heartbeat_deadline = math.inf
            if request.action is not Action.HEARTBEAT or (header is not None and header.is_reading):
                holder.idle_deadline = math.inf
            is_contended |= header is not None and header.has_waiters

        if is_contended or waiting:
            holder.blocks_since = min(holder.blocks_since, now)
            holder.blocked_seconds = now - holder.blocks_since
        if is_contended:
            self._enforce_timeouts(holder, now)

    def _enforce_timeouts(self, holder: T, now: float) -> None:
        is_idle = now >= holder.idle_deadline
        is_silent = now >= holder.heartbeat_deadline
        if is_idle or is_silent:
            self.release(Rollback.IDLE if is_idle else Rollback.SILENT, now)

        if is_silent:
            self._slow_clients.note_silence(holder)
            for id in self._waiters:
                self._refuse_begin(id, Rollback.ASK_AGAIN)
            self._waiters.clear()

    def _allow_for_stall(self, now: float) -> None:
        """Postpones the deadlines that a long gap between batches has brought too close."""
        if (holder := self.holder) is not None:
            holder.idle_deadline = self._postponed(holder.idle_deadline, now)
            holder.heartbeat_deadline = self._postponed(holder.heartbeat_deadline, now)
        elif self.reserved_until is not None:
            self.reserved_until = self._postponed(self.reserved_until, now)

    def _postponed(self, deadline: float, now: float) -> float:
        # Each gap counts a little, so that a leader that keeps stalling still frees the lock.
        left = deadline - self._active_at - _MAX_GAP_S
        return max(deadline, now + min(left, _GRACE_S)) if left > 0 else deadline
