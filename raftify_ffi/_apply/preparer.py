"""Serves the prepare step (S27): passes a batch of unlogged commands to the store, and packs its verdicts."""

import inspect
import struct
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Final

from .._errors import QuotaExceeded, Refused
from .._ffi.call_marker import CallMarker
from .._ffi.constants import (
    PREPARE_DISK,
    PREPARE_DRAINING,
    PREPARE_FULL,
    PREPARE_INTERRUPTED,
    VERDICT_FRAGMENT,
    VERDICT_FULL,
    VERDICT_LOG,
    VERDICT_REJECT,
    VERDICT_REJECT_IMMEDIATELY,
    VERDICT_REPLY,
    VERDICT_REPLY_IMMEDIATELY,
    VERDICT_REWRITE,
    VERDICT_WAIT,
)
from .._ffi.logs import NodeLog
from .._ffi.node import NativeNode
from .._model.prepare import FULL, WAIT, DiskRoom, Fragment, Immediate, PrepareBatch, Proposal, Reply, Verdict
from .._model.store_interface import Store
from .._model.store_requests import PrepareRequest
from .replies import text_of

#: The layouts of a PREPARE record: time_us, waiting, format, flags; then timeout_us and len before each command.
_HEADER: Final = struct.Struct("<QQII")
_COMMAND: Final = struct.Struct("<QI")
#: What follows the commands under RAFTIFY_PREPARE_DISK, before the reason: for_growth, for_freeing, being_freed.
_DISK: Final = struct.Struct("<QQQ")
_NO_TIMEOUT: Final = (1 << 64) - 1
#: The header of a verdict for `raftify_prepare_done`: verdict, len.
_VERDICT: Final = struct.Struct("<II")
_LOG: Final = _VERDICT.pack(VERDICT_LOG, 0)
_HOLDS: Final = {WAIT: _VERDICT.pack(VERDICT_WAIT, 0), FULL: _VERDICT.pack(VERDICT_FULL, 0)}


class Preparer:
    """Calls the methods of one store that belong to the prepare step. Used on the applier's task only."""

    def __init__(self, node: NativeNode, store: Store, wake: Callable[[], None], log: NodeLog) -> None:
        self._node = node
        self._store = store
        self._wake = wake
        self._log = log
        #: Whether the store may hold uncommitted work.
        self._dirty = False
        self._logged_failure = False

    @cached_property
    def _marker(self) -> CallMarker:
        return self._node.call_marker()

    async def serve(self, request: PrepareRequest) -> tuple[bytes, bool]:
        """Returns the packed verdicts, and whether a transaction is open. An exception means that the store has failed."""
        if not request.commands:
            await self.discard()
            return b"", False
        time_us, waiting, format, flags = _HEADER.unpack_from(request.data)
        proposals, end = _proposals_of(request)
        disk = None
        if flags & PREPARE_DISK:
            for_growth, for_freeing, being_freed = _DISK.unpack_from(request.data, end)
            disk = DiskRoom(for_growth, for_freeing, request.data[end + _DISK.size :].decode(), being_freed)
        full, draining = bool(flags & PREPARE_FULL), bool(flags & PREPARE_DRAINING)
        version, interrupted = request.version or 1, bool(flags & PREPARE_INTERRUPTED)
        self._marker.request = request.request
        wake, begin_call = self._wake, self._marker.begin_call
        batch = PrepareBatch(
            proposals, time_us / 1e6, version, format, full, waiting, wake, draining, disk, interrupted, begin_call
        )
        verdicts: Sequence[Verdict]
        if (step := self._store.prepare_step) is None:
            assert self._store.quota is not None
            verdicts = self._store.quota.judge(batch, self._frees_space)
        else:
            self._dirty = True
            result = step.prepare(batch)
            verdicts = result if isinstance(result, list) else await result
        packed = [_pack(verdict, command) for verdict, (command, _) in zip(verdicts, proposals, strict=True)]
        return b"".join(packed), step is not None and step.in_transaction

    async def discard(self) -> None:
        """Has the store drop its uncommitted work, if it may have any."""
        step, dirty, self._dirty = self._store.prepare_step, self._dirty, False
        if dirty and step is not None and inspect.isawaitable(result := step.discard()):
            await result

    def _frees_space(self, command: bytes) -> bool:
        quota, reserved = self._store.quota, self._store.reserved_prefix
        if reserved and command.startswith(reserved):
            return True
        try:
            return quota is not None and bool(quota.frees_space(command))
        except Exception as error:
            # A malformed command from a client must neither stop the leader nor flood its log.
            if not self._logged_failure:
                self._logged_failure = True
                text = "frees_space raised %s; commands for which it raises are rejected above the state quota"
                self._log.warning(text, text_of(error), exc_info=error)
            return False


def _proposals_of(request: PrepareRequest) -> tuple[list[Proposal], int]:
    """Returns the commands, and the offset at which they end."""
    data, received, at = request.data, request.received, _HEADER.size
    proposals = []
    for _ in range(request.commands):
        timeout_us, size = _COMMAND.unpack_from(data, at)
        at += _COMMAND.size + size
        deadline = None if timeout_us == _NO_TIMEOUT else received + timeout_us / 1e6
        proposals.append(Proposal(data[at - size : at], deadline))
    return proposals, at


def _pack(verdict: Verdict, command: bytes) -> bytes:
    if verdict is command:
        return _LOG
    if isinstance(verdict, bytes):
        return _VERDICT.pack(VERDICT_REWRITE, len(verdict)) + verdict
    if isinstance(verdict, Reply):
        return _VERDICT.pack(VERDICT_REPLY, len(verdict.result)) + verdict.result
    if isinstance(verdict, Immediate):
        if isinstance(verdict.outcome, Reply):
            kind, data = VERDICT_REPLY_IMMEDIATELY, verdict.outcome.result
        else:
            kind, data = VERDICT_REJECT_IMMEDIATELY, verdict.outcome.to_text().encode("utf-8", "replace")
        return _VERDICT.pack(kind, len(data)) + data
    if isinstance(verdict, Fragment):
        return _VERDICT.pack(VERDICT_FRAGMENT, len(verdict.data)) + verdict.data
    if isinstance(verdict, QuotaExceeded):
        text = str(verdict).encode("utf-8", "replace")
        return _VERDICT.pack(VERDICT_FULL, len(text)) + text
    if isinstance(verdict, Exception):
        text = (verdict.to_text() if isinstance(verdict, Refused) else text_of(verdict)).encode("utf-8", "replace")
        return _VERDICT.pack(VERDICT_REJECT, len(text)) + text
    return _HOLDS[verdict]
