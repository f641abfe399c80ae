"""The queue of one event loop, through which everything arrives that the library sends to it:
completions, events, and requests to the stores.

Invariants:
- The event loop is woken once for a batch, never once for each record.
- The payloads are copied when records are taken, because the library reuses its memory at the next
  drain.
- The file descriptor is removed from the event loop, on the loop's own thread, before the queue is
  freed.
"""

from __future__ import annotations

import asyncio
import struct
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from .._util.threads import EXIT_TIMEOUT, start_daemon, tell
from .library import call, ffi, lib

#: token, index, term, data, source, kind, status, count, version
Record = tuple[int, int, int, bytes, int, int, int, int, int]


class Answer(NamedTuple):
    """The answer to a query."""

    data: bytes
    #: No state that has applied the log up to this index is older than the one that answered.
    index: int  # type: ignore[assignment]  # tuple.index is not needed here
    digest: int


def query_arguments(query: bytes, known: Answer | None) -> tuple[Any, ...]:
    """Returns the arguments of `raftify_query` and `raftify_client_query` for a query, and the answer to
    it that is known already."""
    if known is None:
        return query, len(query), 0, ffi.NULL
    return query, len(query), known.index, ffi.new("uint64_t *", known.digest)


_BATCH: Final = 512
_COMPLETION: Final[int] = lib.RAFTIFY_EVENT_COMPLETION
#: The layout of a `raftify_event`, which `_library` has checked: token, index, term, data, len,
#: source, kind, status, count, and the number that `raftify_event_version` returns.
_EVENT: Final = struct.Struct("=QQQQQQiiII")
assert _EVENT.size == ffi.sizeof("raftify_event")

_BYTES: Final = ffi.typeof("char *")


class Queue:
    """A queue of the library, and what wakes the event loop when there are records in it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_readable: Callable[[], None]) -> None:
        self._loop = loop
        #: Called on the event loop when there are records. It has to take them.
        self._on_readable = on_readable
        self._events = ffi.new("raftify_event[]", _BATCH)
        self._view = ffi.buffer(self._events)
        self._stopped = False
        #: The thread that waits for records where the event loop cannot watch a file descriptor (the
        #: proactor loop of Windows). It looks again only after a `take`, so there is one wake-up for
        #: each batch there, too.
        self._thread: threading.Thread | None = None
        self._taken = threading.Event()
        #: The pointer to the queue, for functions of the library that send something to it.
        self.raw = _new_queue(lib.RAFTIFY_WAKE_FD)
        self._descriptor: int | None = lib.raftify_queue_fd(self.raw)
        try:
            loop.add_reader(self._descriptor, on_readable)
        except NotImplementedError:
            lib.raftify_queue_free(self.raw)
            self.raw = _new_queue(lib.RAFTIFY_WAKE_NONE)
            self._descriptor = None
            self._taken.set()
            self._thread = start_daemon(self._wait_for_records, "raftify-queue")

    def take(self, records: deque[Record], pending: dict[int, Any]) -> None:
        """Moves a batch of records from the queue to the end of `records`. The results before the first other
        record go to their futures in `pending` at once, which is less work for each."""
        unpack, cast, append, proposer = ffi.unpack, ffi.cast, records.append, pending.pop
        count = lib.raftify_queue_drain(self.raw, self._events, _BATCH)
        for token, index, term, data, size, source, kind, status, number, version in _EVENT.iter_unpack(
            self._view[: count * _EVENT.size]
        ):
            payload = unpack(cast(_BYTES, data), size) if size else b""
            if kind == _COMPLETION and status == 0 and not (number or records):
                try:
                    proposer(token).set_result(payload)
                    continue
                except KeyError:
                    pass  # it is for another event loop, or for one who has proposed many
                except asyncio.InvalidStateError:
                    continue  # the caller was cancelled
            append((token, index, term, payload, source, kind, status, number, version))
        if self._thread is not None:
            self._taken.set()

    def _wait_for_records(self) -> None:
        # Both waits are short, so that the thread notices when it has to end.
        while not self._stopped:
            if not self._taken.wait(0.2) or lib.raftify_queue_wait(self.raw, 200) != 0:
                continue
            self._taken.clear()
            if not tell(self._loop, self._on_readable):
                return

    def unwatch(self) -> None:
        """Stops waking the event loop. Called on its thread."""
        if self._descriptor is not None and not self._loop.is_closed():
            self._loop.remove_reader(self._descriptor)

    def stop(self) -> None:
        """Lets the thread that waits for records end. May be called from any thread."""
        self._stopped = True

    def end_thread(self) -> bool:
        """Waits after `stop` until that thread has ended. Returns False if it is still inside the
        library; the queue must not be freed then."""
        if self._thread is None:
            return True
        self._thread.join(EXIT_TIMEOUT)
        return not self._thread.is_alive()

    def free(self) -> None:
        lib.raftify_queue_free(self.raw)


def _new_queue(wake: int) -> Any:
    slot = ffi.new("raftify_queue **")
    call(lib.raftify_queue_new, wake, ffi.NULL, ffi.NULL, ffi.NULL, slot)
    return slot[0]
