"""Asks a node's store for the digest of a slice of its state, and passes it to the library (S25, state digests)."""

from __future__ import annotations

import time
from typing import Any

from .._ffi.library import ffi
from .._ffi.logs import NodeLog
from .._model.digests import DigestPart, StateDigest
from .._model.store_interface import Digests
from .._model.store_requests import DigestRequest
from .load import LoadMeter
from .replies import Replies, text_of
from .scheduler import Scheduler


class Digester:
    """Serves the library's digest requests for one store. The applier's task awaits `serve`."""

    def __init__(self, digests: Digests | None, scheduler: Scheduler, replies: Replies, log: NodeLog) -> None:
        self._digests = digests
        self._scheduler = scheduler
        self._replies = replies
        self._log = log
        self._load = LoadMeter()
        #: The latest failure that was logged. A broken digest fails in every pass.
        self._logged = ""

    async def serve(self, request: DigestRequest) -> None:
        """Hashes the slice. If the store raises, this node is left out of the pass and keeps running."""
        assert self._digests is not None
        began = time.monotonic()
        # The native struct points into these buffers.
        buffers: list[Any] = []
        try:
            digest = _as_digest(await self._scheduler.call(self._digests.digest, request.cursor))
            native = _native(digest, time.monotonic() - began, buffers)
        except Exception as error:
            failure = text_of(error)
            if failure != self._logged:
                self._logged = failure
                text = "its state is not compared, because its digest failed: %r"
                self._log.warning(text, failure, exc_info=error, extra={"index": request.at})
            native = ffi.new("raftify_digest *", {"seconds": time.monotonic() - began})
            native.failure, native.failure_len = _pinned("char[]", _utf8(failure), buffers)
        # The leader rests in proportion to the highest reported cost, unless the check was requested.
        native.seconds *= self._load.slowdown(request.at, began)
        self._replies.digest_done(request.request, native)


def _as_digest(result: object) -> StateDigest:
    if isinstance(result, StateDigest):
        return result
    if isinstance(result, (bytes, bytearray, memoryview)):
        return StateDigest([DigestPart("", bytes(result))])
    raise TypeError(f"state_digest returned {type(result).__name__}; it must return bytes or a StateDigest")


def _utf8(text: str) -> bytes:
    return text.encode("utf-8", "backslashreplace")


def _pinned(kind: str, data: bytes, buffers: list[Any]) -> tuple[Any, int]:
    """Returns a pointer to `data` and its length. The pointer is valid as long as `buffers` is."""
    if data == b"":
        return ffi.NULL, 0
    buffers.append(buffer := ffi.from_buffer(kind, data))
    return buffer, len(buffer)


def _native(digest: StateDigest, measured: float, buffers: list[Any]) -> Any:
    rows = [
        (
            *_pinned("char[]", _utf8(label), buffers),
            *_pinned("uint8_t[]", hash, buffers),
            *_pinned("uint8_t[]", finer, buffers),
        )
        for label, hash, finer in digest.parts or ()
    ]
    buffers.append(parts := ffi.new("raftify_digest_part[]", rows))
    native = ffi.new("raftify_digest *", {"parts": parts, "count": len(rows), "abstains": digest.parts is None})
    native.next, native.next_len = _pinned("uint8_t[]", digest.next, buffers)
    native.progress, native.seconds = digest.progress, measured if digest.seconds is None else digest.seconds
    return native
