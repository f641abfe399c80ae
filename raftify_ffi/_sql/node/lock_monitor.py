"""Lets operators see and end the transaction that holds the write lock."""

import asyncio
import hashlib
import time
from collections.abc import Callable
from typing import Any, Final

from ..._model.prepare import Reply, Verdict
from ..._model.store_interface import Host
from ..._util.escape import escape
from ..errors import Rollback, sql_error
from ..format import Termination
from .limits import WriteLimits
from .recent import Recent
from .write_lock import WriteLock

#: The node's status names a transaction that has held the lock for this long, and is updated at this interval.
_NOTICE_AFTER_S: Final = 2.0
_NOTICE_INTERVAL_S: Final = 1.0
_MAX_CLIENT_CHARS: Final = 100
_MAX_TERMINATED_TRANSACTIONS: Final = 1024


def _name_of(id: bytes) -> str:
    """Returns what operators call a transaction. The id itself stays secret, because any role can cancel SQL with it."""
    return hashlib.sha256(id).hexdigest()[:8]


def _shown(client: str) -> str:
    return escape(client[:_MAX_CLIENT_CHARS])


class LockMonitor:
    """Names a long transaction in the node's status, and ends it at an operator's request."""

    def __init__(
        self,
        limits: WriteLimits,
        host: Host,
        lock: WriteLock[Any],
        has_waiters: Callable[[], bool],
    ) -> None:
        self._limits = limits
        self._host = host
        self._lock = lock
        self._has_waiters = has_waiters
        #: The clients of the transactions that operators have ended, by name.
        self._terminated: Recent[str, str] = Recent(_MAX_TERMINATED_TRANSACTIONS)
        self._notice_timer: asyncio.TimerHandle | None = None
        #: What to log about a termination, once its batch is back on the loop.
        self._audit_lines: list[str] = []

    def batch_ended(self) -> None:
        """Must be called on the event loop."""
        while self._audit_lines:
            self._host.warn(self._audit_lines.pop(0))
            self._host.report("lock", "", False)
        if self._notice_timer is None and self._lock.holder is not None:
            self._update_notice()

    def close(self) -> None:
        if self._notice_timer is not None:
            self._notice_timer.cancel()
        self._host.report("lock", "", False)

    def _update_notice(self) -> None:
        """Reports a transaction that has held the lock for a long time. It repeats until the lock can be taken."""
        tx, now, notice, is_alarm = self._lock.holder, time.monotonic(), "", False
        self._notice_timer = None
        if tx is not None and now < min(tx.idle_deadline, tx.heartbeat_deadline):
            self._notice_timer = asyncio.get_running_loop().call_later(_NOTICE_INTERVAL_S, self._update_notice)
            holder, seconds = f"a transaction of {_shown(tx.options.client)}", now - tx.began
            command = f"raftify_cli sql --end-transaction {_name_of(tx.id)} {self._host.addr}"
            if is_alarm := tx.blocked_seconds > self._limits.write_timeout:
                notice = (
                    f"{holder} has blocked other writers for {tx.blocked_seconds:.0f} s, which exceeds "
                    f"write_timeout={self._limits.write_timeout:g}; commit it, or roll it back with: {command}"
                )
            elif seconds >= _NOTICE_AFTER_S:
                notice = (
                    f"{holder} has held the write lock for {seconds:.0f} s; if it blocks other writers, commit it, or "
                    f"roll it back with: {command}"
                )
            if notice and self._has_waiters() and seconds >= self._limits.idle_timeout and not tx.is_reported:
                tx.is_reported = True
                self._host.warn(notice)
        self._host.report("lock", notice, is_alarm)

    def terminate(self, termination: Termination, abort: Callable[[Rollback], None]) -> Verdict:
        """Ends the open transaction with `abort`, unless it is another one than the operator has seen."""
        tx, name = self._lock.holder, termination.name
        if tx is not None and _name_of(tx.id) == name:
            client = _shown(tx.options.client)
            self._terminated.put(name, client)
            abort(Rollback.TERMINATED)
            self._audit_lines.append(f"audit: {_shown(termination.operator)} ended transaction {name} of {client}")
        if name in self._terminated:
            return Reply(self._terminated[name].encode())
        return sql_error(
            f"transaction {escape(name[:_MAX_CLIENT_CHARS])} does not hold the write lock, so nothing was ended; run "
            "raftify_cli health to see whether another one blocks writers"
        )

    def has_terminated(self, id: bytes) -> bool:
        return _name_of(id) in self._terminated
