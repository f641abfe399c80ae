"""Remembers the clients that the write lock took for dead, but that may only have a slow link.

On a link with deep buffers, heartbeats queue behind a large statement or result. The leader cannot
tell that from a dead client until the late request arrives. It then gives that client more time,
because every replay would otherwise lose the lock in the same way.

A process that has stalled looks the same, and more time would delay all writers if it dies. So the
time for a result applies only after a large result, and the replay tests the link: if the transfer
is quick this time, the client gets the ordinary timeouts again.
"""

import enum
from typing import Final, NamedTuple

from ..._model.prepare import Reply
from ..format import LARGE_MESSAGE_BYTES, Action, Request
from .lock_holder import OpenTransaction
from .recent import Recent

_MAX_RECORDS: Final = 256
#: How long a client counts as slow.
_REMEMBER_S: Final = 300.0
#: A transfer within this time is well below the ordinary timeouts.
_QUICK_TRANSFER_S: Final = 1.0
#: A repeated message has at least this part of the original's size. Their headers may differ.
_MIN_SIZE_RATIO: Final = 0.9


class _Direction(enum.Enum):
    STATEMENT = enum.auto()
    RESULT = enum.auto()


class _Silence(NamedTuple):
    client: str
    since: float
    #: The number of the last request before it, and the size of its result.
    number: int
    result_size: int


class _SlowTransfer(NamedTuple):
    #: The number of the request that it followed.
    number: int
    size: int
    allowance: float
    expires_at: float


class SlowClients:
    def __init__(self, max_allowance: float) -> None:
        self._max_allowance = max_allowance
        self._silences: Recent[bytes, _Silence] = Recent(_MAX_RECORDS)
        #: When each client last sent a late request.
        self._late_at: Recent[str, float] = Recent(_MAX_RECORDS)
        self._transfers: Recent[tuple[str, _Direction], _SlowTransfer] = Recent(2 * _MAX_RECORDS)

    def was_late(self, client: str, now: float) -> bool:
        """Returns whether a client has recently been taken for dead, and has returned."""
        return client in self._late_at and now < self._late_at[client] + _REMEMBER_S

    def allowance(self, holder: OpenTransaction, now: float) -> float:
        """Returns the seconds that the holder's link may need before its next request, or 0."""
        if not self._transfers:
            return 0.0

        client = holder.options.client
        seconds = self._allowance(client, _Direction.STATEMENT, now)
        if _result_size(holder) >= LARGE_MESSAGE_BYTES:
            seconds = max(seconds, self._allowance(client, _Direction.RESULT, now))
        return seconds

    def _allowance(self, client: str, direction: _Direction, now: float) -> float:
        slow = self._transfers.get((client, direction))
        return slow.allowance if slow is not None and now < slow.expires_at else 0.0

    def note_silence(self, holder: OpenTransaction) -> None:
        """Records a transaction that has lost the lock because its client sent nothing."""
        if client := holder.options.client:
            silence = _Silence(client, holder.answered_at, holder.number, _result_size(holder))
            self._silences.put(holder.id, silence)

    def note_late_request(self, request: Request, now: float) -> None:
        """Records a request of a transaction that has ended."""
        if (silence := self._silences.get(request.id)) is None:
            return
        if request.action is not Action.HEARTBEAT:  # a heartbeat can overtake the statement
            del self._silences[request.id]

        self._late_at.put(silence.client, now)
        needed = min(2 * (now - silence.since), self._max_allowance)
        for direction, size in _large_transfers(silence.result_size, request):
            allowance = max(needed, self._allowance(silence.client, direction, now))
            slow = _SlowTransfer(silence.number, size, allowance, now + _REMEMBER_S)
            self._transfers.put((silence.client, direction), slow)

    def note_step(self, holder: OpenTransaction, request: Request, now: float) -> None:
        """Records the holder's next request, which proves that it has received the previous result."""
        if not self._transfers or now - holder.result_sent_at > _QUICK_TRANSFER_S:
            return

        for direction, size in _large_transfers(_result_size(holder), request):
            key = holder.options.client, direction
            slow = self._transfers.get(key)
            # An earlier transfer proves nothing, because a throttled link may allow a burst.
            if slow is not None and holder.number >= slow.number and size >= slow.size * _MIN_SIZE_RATIO:
                del self._transfers[key]


def _result_size(holder: OpenTransaction) -> int:
    return len(holder.verdict.result) if isinstance(holder.verdict, Reply) else 0


def _large_transfers(result_size: int, request: Request) -> list[tuple[_Direction, int]]:
    """Returns which of a result and the following request are large, with their sizes."""
    sizes = (_Direction.RESULT, result_size), (_Direction.STATEMENT, len(request.command))
    return [(direction, size) for direction, size in sizes if size >= LARGE_MESSAGE_BYTES]
