"""The transaction that holds the write lock, and how operators see it and end it."""

from __future__ import annotations

import asyncio
import hashlib
import math
import os
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from ..._errors import Refused
from ..._model.prepare import Reply, Verdict
from ..._model.store_interface import Host
from ..._util.escape import escape
from ..errors import ROLLED_BACK, sql_error
from ..format import NO_RESULTS, TOKEN_BYTES, Begin, Termination
from .limits import WriteLimits
from .transfers import Transfer

#: The node's status names a transaction that has held the lock for this long, and is updated at this interval.
_NOTICE_AFTER_S: Final = 2.0
_NOTICE_INTERVAL_S: Final = 1.0
_MAX_CLIENT_CHARS: Final = 100
_MAX_TERMINATED_TRANSACTIONS: Final = 1024
#: Clients neither replay nor retry a transaction after this error.
_TERMINATED: Final = (
    f"{ROLLED_BACK} an operator ended it with raftify_cli sql --end-transaction; "
    "check that the application commits its transactions promptly"
)

DONE: Final = Reply(NO_RESULTS)


def _name_of(id: bytes) -> str:
    """Returns what operators call a transaction. The id itself stays secret, because any role can cancel SQL with it."""
    return hashlib.sha256(id).hexdigest()[:8]


def _shown(client: str) -> str:
    return escape(client[:_MAX_CLIENT_CHARS]) or "an older client"


@dataclass
class OpenTransaction:
    """The interactive transaction that holds the write lock."""

    id: bytes
    options: Begin
    #: When another writer may take the lock: unless it runs a statement or reads a large result, and unless its client
    #: sends anything. Both are infinite until the batch with its latest request ends.
    idle_deadline: float = math.inf
    heartbeat_deadline: float = math.inf
    #: The number of its last request, and the verdict for a retry of it.
    number: int = 1
    verdict: Verdict = DONE
    #: Distinguishes it from a transaction that another copy of its `BEGIN` has opened.
    token: bytes = field(default_factory=lambda: os.urandom(TOKEN_BYTES))
    began: float = field(default_factory=time.monotonic)
    #: When another writer first waited for it, and how much later one last did. Each waiter gives up at its own deadline.
    blocks_since: float = math.inf
    blocked_seconds: float = 0.0
    #: Whether the node has logged that it blocks other writers.
    is_reported: bool = False
    #: The SQL of its latest command, and the transfer of that command's result.
    latest_sql: Sequence[Sequence[str]] = ()
    transfer: Transfer | None = None
    #: The state quota when it began.
    quota: int | None = None


class LockMonitor:
    """Names a long transaction in the node's status, and ends it at an operator's request."""

    def __init__(
        self,
        limits: WriteLimits,
        host: Host,
        holder: Callable[[], OpenTransaction | None],
        has_waiters: Callable[[], bool],
    ) -> None:
        self._limits, self._host, self._holder, self._has_waiters = limits, host, holder, has_waiters
        #: The clients of the transactions that operators have ended, by name.
        self._terminated: OrderedDict[str, str] = OrderedDict()
        self._notice_timer: asyncio.TimerHandle | None = None
        #: What to log about a termination, once its batch is back on the loop.
        self._audit_lines: list[str] = []

    def batch_ended(self) -> None:
        """Must be called on the event loop."""
        while self._audit_lines:
            self._host.warn(self._audit_lines.pop(0))
            self._host.report("lock", "", False)
        if self._notice_timer is None and self._holder() is not None:
            self._update_notice()

    def close(self) -> None:
        if self._notice_timer is not None:
            self._notice_timer.cancel()
        self._host.report("lock", "", False)

    def _update_notice(self) -> None:
        """Reports a transaction that has held the lock for a long time. It repeats until the lock can be taken."""
        tx, now, notice, is_alarm = self._holder(), time.monotonic(), "", False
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

    def terminate(self, termination: Termination, abort: Callable[[str], None]) -> Verdict:
        """Ends the open transaction with `abort`, unless it is another one than the operator has seen."""
        tx, name = self._holder(), termination.name
        if tx is not None and _name_of(tx.id) == name:
            client = self._terminated[name] = _shown(tx.options.client)
            if len(self._terminated) > _MAX_TERMINATED_TRANSACTIONS:
                self._terminated.popitem(last=False)
            abort("an operator ended it")
            self._audit_lines.append(f"audit: {_shown(termination.operator)} ended transaction {name} of {client}")
        if name in self._terminated:
            return Reply(self._terminated[name].encode())
        return sql_error(
            f"transaction {escape(name[:_MAX_CLIENT_CHARS])} does not hold the write lock, so nothing was ended; run "
            "raftify_cli health to see whether another one blocks writers"
        )

    def termination_error(self, id: bytes) -> Refused | None:
        """Returns the error for a transaction that an operator has ended."""
        return sql_error(_TERMINATED) if _name_of(id) in self._terminated else None
