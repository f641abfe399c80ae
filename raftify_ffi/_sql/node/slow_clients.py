"""Remembers the clients that the write lock took for dead, but that were only slow.

On a link with deep buffers, heartbeats queue behind a large statement or result. The leader cannot
tell that from a dead client until the late request arrives. It then gives that client more time,
because every replay would otherwise lose the lock in the same way.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from ..._model.prepare import Reply
from ..format import LARGE_MESSAGE_BYTES, Action, Request
from .lock_holder import OpenTransaction
from .recent import Recent

_MAX_RECORDS: Final = 256
#: How long a client counts as slow.
_REMEMBER_S: Final = 300.0


class _Silence(NamedTuple):
    client: str
    since: float
    follows_large_reply: bool


class _Allowance(NamedTuple):
    seconds: float
    expires_at: float


class SlowClients:
    def __init__(self, max_allowance: float) -> None:
        self._max_allowance = max_allowance
        self._silences: Recent[bytes, _Silence] = Recent(_MAX_RECORDS)
        self._allowances: Recent[str, _Allowance] = Recent(_MAX_RECORDS)

    def allowance(self, client: str, now: float) -> float | None:
        """Returns the seconds that a slow client needs for a transfer, or None for any other client."""
        allowance = self._allowances.get(client)
        return allowance.seconds if allowance is not None and now < allowance.expires_at else None

    def note_silence(self, holder: OpenTransaction) -> None:
        """Records a transaction that has lost the lock because its client sent nothing."""
        if client := holder.options.client:
            verdict = holder.verdict
            is_large = isinstance(verdict, Reply) and len(verdict.result) >= LARGE_MESSAGE_BYTES
            self._silences.put(holder.id, _Silence(client, holder.answered_at, is_large))

    def note_late_request(self, request: Request, now: float) -> None:
        """Records a request of a transaction that has ended."""
        if (silence := self._silences.get(request.id)) is None:
            return
        if request.action is not Action.HEARTBEAT:  # a heartbeat can overtake the statement
            del self._silences[request.id]

        seconds = self.allowance(silence.client, now) or 0.0
        if silence.follows_large_reply or len(request.command) >= LARGE_MESSAGE_BYTES:
            seconds = min(max(seconds, 2 * (now - silence.since)), self._max_allowance)
        self._allowances.put(silence.client, _Allowance(seconds, now + _REMEMBER_S))
