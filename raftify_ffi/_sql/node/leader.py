"""The leader's step (S27): turns the decisions of the write lock into verdicts.

It supplies the lock's clock and timer. `pages/leader.py` and `legacy/leader.py` supply the SQL.
"""

import asyncio
import math
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Sequence
from typing import Final

from msgspec.structs import replace

from ..._errors import Refused
from ..._model.prepare import WAIT, Fragment, Immediate, PrepareBatch, Proposal, Reply, Verdict
from ..._model.store_interface import Host
from ..errors import Rollback, database_locked, rollback_message, sql_error
from ..format import TOKEN_PREFIX, Action, Begin, Request, read_request
from .limits import WriteLimits
from .lock_holder import DONE, OpenTransaction
from .lock_monitor import LockMonitor
from .write_lock import Decision, LockUsage, WriteLock

#: A batch takes no more writes after this long, so that the earlier ones are not delayed.
BATCH_TIME_LIMIT_S: Final = 0.05


class Leader[T: OpenTransaction](ABC):
    """Gives verdicts on proposed commands."""

    def __init__(self, limits: WriteLimits, host: Host) -> None:
        self._limits = limits
        self._host = host
        self._lock: WriteLock[T] = WriteLock(limits)
        #: Set when the node begins to stop.
        self.is_interrupted = False
        #: Has the waiting writers offered again.
        self._timer: asyncio.TimerHandle | None = None
        self._monitor = LockMonitor(limits, host, self._lock, lambda: self._timer is not None)

    @property
    def in_transaction(self) -> bool:
        return self._lock.holder is not None

    @property
    def _open(self) -> T | None:
        return self._lock.holder

    def usage(self) -> LockUsage:
        """May be called from any thread."""
        return self._lock.usage(time.monotonic())

    def forget_transaction(self) -> None:
        """Called before entries are applied or a snapshot is restored, which undoes an open transaction."""
        if self._lock.holder is not None:
            self._end(Rollback.LEADER_CHANGED)

    def stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def close(self) -> None:
        self.stop_timer()
        self._monitor.close()

    # ---- what an SQL engine implements -------------------------------------------------------------------------------

    @abstractmethod
    def prepare(self, batch: PrepareBatch) -> list[Verdict] | Awaitable[list[Verdict]]:
        """Runs `_decide_verdicts` on a thread, and then `_schedule_waiting` on the event loop.

        Quick writes may skip both while the lock is free and no writer waits.
        """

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
        """Runs a statement or the commit. Calls `_end` or `_abort` if that ends the transaction."""

    @abstractmethod
    def _roll_back(self) -> None:
        """Undoes the changes of the open transaction."""

    # ---- batches -----------------------------------------------------------------------------------------------------

    def _decide_verdicts(self, batch: PrepareBatch, first: Sequence[Verdict] = ()) -> list[Verdict]:
        """Returns the verdicts for a batch, given those for its `first` commands. Blocks while its SQL runs."""
        lock = self._lock
        started = time.monotonic()
        proposals = batch.proposals[len(first) :]
        requests = [read_request(proposal.command) for proposal in proposals]

        holder = lock.holder
        lock.start_batch(batch, requests, started)
        if lock.holder is not holder:
            self._roll_back()
        for verdict in first:
            lock.record(None, verdict)

        verdicts = list(first)
        for proposal, request in zip(proposals, requests):
            if verdicts and isinstance(verdicts[-1], Fragment):
                return verdicts + [WAIT] * (len(batch.proposals) - len(verdicts))

            holder = lock.holder
            decision = lock.decide(request, proposal.deadline, time.monotonic())
            if lock.holder is not holder:
                self._roll_back()

            verdict = self._carry_out(decision, request, proposal, batch)
            lock.record(request, verdict)
            verdicts.append(verdict)

            has_written = decision in (Decision.WRITE, Decision.AUTOCOMMIT)
            if has_written and time.monotonic() - started > BATCH_TIME_LIMIT_S:
                lock.close_batch()
        return verdicts

    def _carry_out(
        self, decision: Decision, request: Request | None, proposal: Proposal, batch: PrepareBatch
    ) -> Verdict:
        if decision is Decision.WAIT:
            return WAIT
        if decision is Decision.REJECT_LOCKED:
            return database_locked()
        if request is None:
            return self._run_write(proposal, batch)

        match decision:
            case Decision.STEP:
                return self._run_step(request, proposal, batch)
            case Decision.BEGIN:
                return self._start(request, proposal, batch)
            case Decision.AUTOCOMMIT:
                return self._autocommit(request, batch)
            case Decision.WRITE:
                return self._run_write(Proposal(request.command, proposal.deadline), batch)
            case Decision.ACKNOWLEDGE:
                return DONE
            case Decision.REPEAT:
                assert self._lock.holder is not None
                return self._lock.holder.verdict
            case Decision.TERMINATE:
                assert request.header is not None and request.header.termination is not None
                return self._monitor.terminate(request.header.termination, self._abort)
            case Decision.REJECT_ENDED:
                return self._rolled_back(request.id)

    def _run_write(self, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        verdict, is_last = self._write(proposal, batch)
        if is_last:
            self._lock.close_batch()
        return verdict

    def _schedule_waiting(self, batch: PrepareBatch, verdicts: list[Verdict]) -> list[Verdict]:
        """Ends a batch, and has its waiting writers offered again in time. Returns `verdicts`."""
        now = time.monotonic()
        self._lock.end_batch(now)
        self._monitor.batch_ended()

        if self._timer is not None:
            self.stop_timer()
        if batch.waiting or WAIT in verdicts:
            delay = self._lock.wake_at(now) - now
            if delay > 0:
                self._timer = asyncio.get_running_loop().call_later(delay, self._wake, batch)
            else:
                batch.wake()
        return verdicts

    def _wake(self, batch: PrepareBatch) -> None:
        self._timer = None
        batch.wake()

    # ---- interactive transactions ------------------------------------------------------------------------------------

    def _start(self, request: Request, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        """Begins a transaction, and tries the statement that came with its `BEGIN`.

        That request has the deadline for the lock, not for a statement. So unless the statement
        succeeds quickly and in one batch, the transaction begins again without it, and the client
        sends it on its own.
        """
        tx = self._begin(request.id, request.begin or Begin())
        if isinstance(tx, Refused):
            return tx
        self._lock.grant(tx, request, time.monotonic())

        # No statement runs before the sign of life, so that the replay of a slow client cannot fail.
        if request.command and not tx.owes_sign_of_life:
            deadline = min(time.monotonic() + BATCH_TIME_LIMIT_S, proposal.deadline or math.inf)
            statement = replace(request, action=Action.RUN)
            tx.verdict = self._step(tx, statement, Proposal(proposal.command, deadline), batch)

        has_more_rows = tx.transfer is not None and tx.transfer.header is not None
        if has_more_rows or not isinstance(tx.verdict, Reply):
            if self._lock.holder is tx:
                self._abort(Rollback.STATEMENT_FAILED)
            return self._start(replace(request, command=b""), proposal, batch)

        if request.token is not None:
            tx.verdict = Reply(TOKEN_PREFIX + tx.token + tx.verdict.result)
        return tx.verdict

    def _run_step(self, request: Request, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        tx = self._lock.holder
        assert tx is not None
        verdict = self._step(tx, request, proposal, batch)
        if verdict is WAIT:
            return verdict

        tx.number = request.number
        tx.verdict = verdict
        if type(verdict) is bytes:
            self._lock.close_batch()

        # A majority confirms the replies to BEGIN and to the commit, but not those in between (S36).
        is_confirmed = request.token and request.action is Action.RUN and self._lock.holder is tx
        return Immediate(verdict) if is_confirmed and isinstance(verdict, (Reply, Refused)) else verdict

    def _rolled_back(self, id: bytes) -> Refused:
        reason = Rollback.TERMINATED if self._monitor.has_terminated(id) else self._lock.why_ended(id)
        return sql_error(rollback_message(reason, idle_timeout=self._limits.idle_timeout))

    def _end(self, reason: Rollback) -> None:
        self._lock.release(reason, time.monotonic())

    def _abort(self, reason: Rollback) -> None:
        self._end(reason)
        self._roll_back()
