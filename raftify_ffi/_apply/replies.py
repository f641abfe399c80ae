"""The answers of a node's store to the library's requests.

Invariant: the library gets them in the order of its requests, and at the latest in the next turn of
the event loop.
"""

from __future__ import annotations

import asyncio
import logging
import struct
from collections.abc import Callable
from typing import Any, Final

from .._errors import RaftError
from .._ffi.library import lib
from .._ffi.pointer import Pointer

#: The head of an outcome for `raftify_apply_told_packed`: index, failed, len. The bytes follow.
OUTCOME: Final = struct.Struct("<QII")
#: The longest text of an exception that is sent to other nodes.
_TEXT_LIMIT: Final = 4096


def text_of(error: BaseException) -> str:
    try:
        text = str(error)
    except Exception:
        text = "(its text cannot be made)"
    return f"{type(error).__qualname__}: {text}"[:_TEXT_LIMIT]


class Answers:
    """The way of one node's answers to the library. Used on the home loop only."""

    def __init__(self, node: Pointer, node_id: int, log: logging.Logger) -> None:
        self._node = node
        self._node_id = node_id
        self._log = log
        self._call_soon: Callable[..., object] = asyncio.get_running_loop().call_soon
        #: The request of a batch that is applied, but of which the library has not been told yet, and its
        #: outcomes. 0 if there is none.
        self._put_off = 0, b""

    def applied(self, request: int, outcomes: bytes) -> None:
        """Says that a batch is applied. `outcomes` has those that the library asked for."""
        self._answer(lib.raftify_apply_told_packed, request, outcomes, len(outcomes))

    def applied_soon(self, request: int, outcomes: bytes) -> None:
        """Says the same in the next turn of the event loop, for a batch of whose commands the library asked for
        no outcome.

        A caller that proposes one command after the other sends the next one before that. So the
        library is woken once for both."""
        self._send_put_off()
        self._put_off = request, outcomes
        self._call_soon(self._send_put_off)

    def machine_failed(self, request: int, index: int, reason: bytes) -> bool:
        """Says that the store has failed at this index. The library then stops the node. Returns False if the
        node had ended already."""
        return self._answer(lib.raftify_machine_failed, request, index, reason, len(reason))

    def snapshot_done(self, request: int, error: BaseException | None) -> None:
        reason = b"" if error is None else text_of(error).encode("utf-8", "replace")
        self._answer(lib.raftify_snapshot_done, request, int(error is not None), reason, len(reason))

    def restore_done(self, request: int) -> None:
        self._answer(lib.raftify_restore_done, request)

    def _answer(self, function: Any, request: int, *arguments: Any) -> bool:
        self._send_put_off()
        return self._call_library(function, request, *arguments)

    def _send_put_off(self) -> None:
        (request, outcomes), self._put_off = self._put_off, (0, b"")
        if request:
            self._call_library(lib.raftify_apply_told_packed, request, outcomes, len(outcomes))

    def _call_library(self, function: Any, request: int, *arguments: Any) -> bool:
        try:
            self._node.call(function, request, *arguments)
            return True
        except RaftError as error:
            # The node is ending, and its CLOSED record says why.
            late = {"node_id": self._node_id, "term": None}
            self._log.debug("node %d: an answer of the store came too late: %s", self._node_id, error, extra=late)
            return False
