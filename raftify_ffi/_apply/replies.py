"""Sends a store's replies to the library's requests."""

from __future__ import annotations

import struct
from typing import Any, Final

from .._errors import RaftError
from .._ffi.library import lib
from .._ffi.logs import NodeLog
from .._ffi.pointer import Pointer

#: The header of an outcome for `raftify_apply_told_packed`: index, failed, len. The payload follows.
OUTCOME: Final = struct.Struct("<QII")
_OVERHEAD_STEP_BYTES: Final = 256 << 10
#: The maximum length of an exception message sent to other nodes.
_MAX_MESSAGE_CHARS: Final = 4096


def text_of(error: BaseException) -> str:
    try:
        text = str(error)
    except Exception:
        text = "(str() failed on this exception)"
    return f"{type(error).__qualname__}: {text}"[:_MAX_MESSAGE_CHARS]


class Replies:
    """Sends one node's replies to the library. Used on the home loop only."""

    def __init__(self, node: Pointer, log: NodeLog) -> None:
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
            self.set("prepare_room", "" if room is None else str(room))

    def send_snapshot_overhead(self, size: int) -> None:
        """Reports the bytes that a snapshot has beyond the state's size. They are rounded, so they rarely change."""
        size &= -_OVERHEAD_STEP_BYTES
        if size != self._sent_overhead:
            self._sent_overhead = size
            self.set("snapshot_overhead", str(size))

    def set(self, setting: str, value: str) -> None:
        self._call_library(lib.raftify_node_set, setting.encode(), len(setting), value.encode(), len(value))

    def send_state_size(self, size: int) -> None:
        if size != self._sent_state_size:
            self._sent_state_size = size
            self._call_library(lib.raftify_report_state_size, size)

    def prepared(self, request: int, answer: tuple[bytes, bool]) -> None:
        verdicts, in_transaction = answer
        done = lib.raftify_prepare_done_in_transaction if in_transaction else lib.raftify_prepare_done
        self._call_library(done, request, verdicts, len(verdicts))

    def wake_waiting(self) -> None:
        """Asks for the commands that are waiting in the prepare step."""
        self._call_library(lib.raftify_prepare_wake)

    def applied(self, request: int, outcomes: bytes) -> None:
        """Reports a batch as applied. `outcomes` holds the outcomes that the library asked for."""
        self._call_library(lib.raftify_apply_told_packed, request, outcomes, len(outcomes))

    def result(self, request: int, index: int, result: bytes) -> None:
        """Delivers the result of one command of a batch that is still being applied."""
        self._call_library(lib.raftify_apply_result, request, index, result, len(result))

    def machine_failed(self, request: int, index: int, reason: bytes) -> bool:
        """Reports that the store failed at `index`, which stops the node. Returns False if it had already stopped."""
        return self._call_library(lib.raftify_machine_failed, request, index, reason, len(reason))

    def snapshot_done(self, request: int, error: BaseException | None) -> None:
        reason = b"" if error is None else text_of(error).encode("utf-8", "replace")
        self._call_library(lib.raftify_snapshot_done, request, int(error is not None), reason, len(reason))

    def digest_done(self, request: int, digest: Any) -> None:
        self._call_library(lib.raftify_digest_done, request, digest)

    def restore_done(self, request: int) -> None:
        self._call_library(lib.raftify_restore_done, request)

    def _call_library(self, function: Any, *arguments: Any) -> bool:
        try:
            self._node.call(function, *arguments)
            return True
        except RaftError as error:
            # The node is stopping, and its CLOSED record gives the reason.
            self._log.debug("dropped a reply from the store, because the node is stopping: %s", error)
            return False
