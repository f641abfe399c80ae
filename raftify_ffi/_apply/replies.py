"""Sends a store's replies to the library's requests."""

import struct
from collections.abc import Callable
from typing import Final

from .._errors import RaftError
from .._ffi.digest import NativeDigest
from .._ffi.logs import NodeLog
from .._ffi.node import NativeNode
from .._util.blame import blamed_row

#: The header of an outcome for `NativeNode.apply_done`: index, failed, len. The payload follows.
OUTCOME: Final = struct.Struct("<QII")
_OVERHEAD_STEP_BYTES: Final = 256 << 10
#: The maximum length of an exception message sent to other nodes.
_MAX_MESSAGE_CHARS: Final = 4096
_MAX_ROW_CHARS: Final = 300


def text_of(error: BaseException) -> str:
    try:
        text = str(error)
    except Exception:
        text = "(str() failed on this exception)"
    row = blamed_row(error)
    place = f" (the last row that it used was {row:.{_MAX_ROW_CHARS}})" if row else ""
    return f"{type(error).__qualname__}: {text}"[: _MAX_MESSAGE_CHARS - len(place)] + place


class Replies:
    """Sends one node's replies to the library. Used on the home loop only."""

    def __init__(self, node: NativeNode, log: NodeLog) -> None:
        self._node = node
        self._log = log
        self._sent_state_size: int | None = None
        self._sent_room: int | None = None
        self._sent_overhead = 0

    def send_room(self, room: int | None) -> None:
        """Reports the room below the store's own limits. It is rounded down to a power of two, so it rarely changes."""
        if room is not None:
            room = 1 << max(room, 0).bit_length() >> 1
        if room != self._sent_room:
            self._sent_room = room
            self._send(self._node.report_prepare_room, room)

    def send_snapshot_overhead(self, size: int) -> None:
        """Reports the bytes that a snapshot has beyond the state's size. They are rounded, so they rarely change."""
        size &= -_OVERHEAD_STEP_BYTES
        if size != self._sent_overhead:
            self._sent_overhead = size
            self._send(self._node.report_snapshot_overhead, size)

    def send_progress(self, index: int) -> None:
        self._send(self._node.report_progress, index)

    def send_prepare_command_size(self, size: int) -> None:
        self._send(self._node.set_prepare_command_size, size)

    def send_state_size(self, size: int) -> None:
        if size != self._sent_state_size:
            self._sent_state_size = size
            try:
                self._node.report_state_size(size)
            except RaftError as error:
                self._log_dropped(error)

    def prepared(self, request: int, answer: tuple[bytes, bool]) -> None:
        verdicts, in_transaction = answer
        try:
            self._node.prepare_done(request, verdicts, in_transaction)
        except RaftError as error:
            self._log_dropped(error)

    def wake_waiting(self) -> None:
        """Asks for the commands that are waiting in the prepare step."""
        self._send(self._node.prepare_wake)

    def applied(self, request: int, outcomes: bytes, duration: float = 0.0, run_time: float = 0.0) -> None:
        """Reports a batch as applied. `outcomes` holds the outcomes that the library asked for."""
        try:
            self._node.apply_done(request, outcomes, duration, run_time)
        except RaftError as error:
            self._log_dropped(error)

    def result(self, request: int, index: int, result: bytes) -> None:
        """Delivers the result of one command of a batch that is still being applied."""
        self._send(self._node.apply_result, request, index, result)

    def doubtful(self, request: int, index: int) -> None:
        """Reports that this process may have caused a rejection, which the other voters must then confirm."""
        self._send(self._node.apply_doubtful, request, index)

    def machine_failed(self, request: int, index: int, reason: bytes) -> bool:
        """Reports that the store failed at `index`, which stops the node. Returns False if it had already stopped."""
        return self._send(self._node.machine_failed, request, index, reason)

    def snapshot_done(self, request: int, error: BaseException | None) -> None:
        self._send(self._node.snapshot_done, request, None if error is None else text_of(error))

    def digest_done(self, request: int, digest: NativeDigest) -> None:
        self._send(self._node.digest_done, request, digest)

    def restore_done(self, request: int) -> None:
        self._send(self._node.restore_done, request)

    def _send[**P](self, method: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> bool:
        """Returns whether the library has taken the reply. The replies to every batch inline this, to save a call."""
        try:
            method(*args, **kwargs)
            return True
        except RaftError as error:
            self._log_dropped(error)
            return False

    def _log_dropped(self, error: RaftError) -> None:
        # The node's CLOSED record gives the reason.
        self._log.debug("dropped a reply from the store, because the node is stopping: %s", error)
