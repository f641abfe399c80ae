"""The per-loop queue through which the library delivers completions, events and store requests.

Invariants:

- The event loop is woken once per batch, not once per record.
- Payloads are copied when records are taken, because the library reuses their memory on the next drain.
- The file descriptor is removed from the event loop, on the loop's own thread, before the queue is freed.
"""

import asyncio
import struct
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec import Struct

from .constants import EVENT_COMPLETION
from .gil import ADDRESS, keeping_gil
from .library import call, ffi, lib


class Record(Struct, gc=False):
    """A `raftify_event` with a copy of its payload. The header says what the fields mean for each kind."""

    token: int
    index: int
    term: int
    data: bytes
    #: The number of the node or client that it belongs to.
    source: int
    #: One of the `EVENT_` constants.
    kind: int
    status: int
    count: int
    version: int


class Answer(Struct, frozen=True, gc=False):
    """The answer to a query."""

    data: bytes
    #: Any state that has applied the log up to this index is at least as new as the one that answered.
    index: int
    digest: int


#: The library's copy of a larger payload is freed immediately, and not by the next batch.
_LARGE_PAYLOAD_BYTES: Final = 1 << 20
_MAX_BATCH_EVENTS: Final = 512
#: The layout of `raftify_event`, as checked by `library.py`: token, index, term, data, len, source, kind, status,
#: count, and the value of `raftify_event_version`.
_EVENT_STRUCT: Final = struct.Struct("=QQQQQQiiII")
assert _EVENT_STRUCT.size == ffi.sizeof("raftify_event")

_CHAR_POINTER: Final = ffi.typeof("char *")
_drain: Final = keeping_gil(lib.raftify_queue_drain)


class Queue:
    """Wraps a library queue, and wakes the event loop when it has records."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_readable: Callable[[], None]) -> None:
        """The event loop calls `on_readable` when records are available. It must call `take`."""
        self._loop = loop
        self._events = ffi.new("raftify_event[]", _MAX_BATCH_EVENTS)
        self._view = ffi.buffer(self._events)
        slot = ffi.new("raftify_queue **")
        call(lib.raftify_queue_new, lib.RAFTIFY_WAKE_FD, ffi.NULL, ffi.NULL, ffi.NULL, slot)
        #: The raw queue pointer, for library functions that post to the queue.
        self.raw = slot[0]
        self._descriptor: int = lib.raftify_queue_fd(self.raw)
        loop.add_reader(self._descriptor, on_readable)
        #: Moves up to a given number of records into `_events`, and returns their number.
        self._drain = partial(_drain, int(ffi.cast(ADDRESS, self.raw)), int(ffi.cast(ADDRESS, self._events)))

    def take(self, records: deque[Record], pending: dict[int, Any]) -> None:
        """Drains one batch of records from the queue and appends it to `records`.

        As a fast path, results that precede all other records resolve their futures in `pending` directly.
        """
        unpack, cast, append, waiter = ffi.unpack, ffi.cast, records.append, pending.pop
        count = self._drain(_MAX_BATCH_EVENTS)
        copied, payload, is_large = 0, b"", False
        for token, index, term, data, size, source, kind, status, number, version in _EVENT_STRUCT.iter_unpack(
            self._view[: count * _EVENT_STRUCT.size]
        ):
            if not size:
                copied, payload = 0, b""
            elif data != copied:  # the watchers of one result share its buffer, and so they share one copy
                copied, payload = data, unpack(cast(_CHAR_POINTER, data), size)
                if size > _LARGE_PAYLOAD_BYTES:
                    is_large = True
            if kind == EVENT_COMPLETION and status == 0 and not records:
                try:
                    waiter(token).set_result(Answer(payload, index, term) if number else payload)
                    continue
                except KeyError:
                    pass  # it belongs to another event loop, or to a `propose_many`
                except asyncio.InvalidStateError:
                    continue  # the caller was cancelled
            append(Record(token, index, term, payload, source, kind, status, number, version))
        if is_large:
            self._drain(0)

    def unwatch(self) -> None:
        """Stops waking the event loop. Called on its thread."""
        if not self._loop.is_closed():
            self._loop.remove_reader(self._descriptor)

    def free(self) -> None:
        lib.raftify_queue_free(self.raw)
