"""Asks a node's store for the digest of a slice of its state, and passes it to the library (S25, state digests)."""

import time

from .._ffi.digest import NativeDigest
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
        try:
            digest = _as_digest(await self._scheduler.call(self._digests.digest, request.cursor))
            seconds = time.monotonic() - began if digest.seconds is None else digest.seconds
            native = NativeDigest.of_slice(digest.parts, digest.next, digest.progress, seconds)
        except Exception as error:
            failure = text_of(error)
            if failure != self._logged:
                self._logged = failure
                text = "its state is not compared, because its digest failed: %r"
                self._log.warning(text, failure, exc_info=error, extra={"index": request.at})
            native = NativeDigest.of_failure(failure, time.monotonic() - began)

        # The leader rests in proportion to the highest reported cost, unless the check was requested.
        native.scale_cost(self._load.slowdown(request.at, began))
        self._replies.digest_done(request.request, native)


def _as_digest(result: object) -> StateDigest:
    if isinstance(result, StateDigest):
        return result
    if isinstance(result, (bytes, bytearray, memoryview)):
        return StateDigest([DigestPart("", bytes(result))])
    raise TypeError(f"state_digest returned {type(result).__name__}; it must return bytes or a StateDigest")
