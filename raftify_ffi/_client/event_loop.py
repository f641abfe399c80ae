"""The event loop of a blocking client or node.

It releases the GIL only to wait, or to poll after a millisecond of work, because getting it back from a busy thread is slow
(`_ffi/gil.py`). It uses nothing that gevent has patched, so one thread can create it for another.
"""

import asyncio
import os
import select
import selectors
import time
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from .._ffi.gil import discard_bytes, write_byte
from .._util.monkey_patching import original, uses_gevent

#: While callbacks are ready, the event loop polls its descriptors at most this often, in seconds.
_POLL_INTERVAL_S: Final = 0.001

# gevent deletes the selectors for `epoll` and `kqueue`. eventlet and some builds for macOS lack `poll` as well.
if TYPE_CHECKING or hasattr(selectors, "PollSelector"):
    from selectors import PollSelector as _BaseSelector
else:
    from selectors import SelectSelector as _BaseSelector


class _Selector(_BaseSelector):
    def __init__(self) -> None:
        if uses_gevent():
            self._selector_cls = original(select, "poll")
        super().__init__()
        self._polled_at = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout == 0 and time.monotonic() - self._polled_at < _POLL_INTERVAL_S:
            return []
        ready = super().select(timeout)
        self._polled_at = time.monotonic()
        return ready


class _WakePipe:
    """A pipe that stays open while any thread refers to it, so a late write never reaches a reused descriptor."""

    def __init__(self) -> None:
        self.read_end, self.write_end = os.pipe()
        for end in (self.read_end, self.write_end):
            weakref.finalize(self, original(os, "close"), end).atexit = False
            os.set_blocking(end, False)


class EventLoop(asyncio.SelectorEventLoop):
    """Replaces asyncio's selector, and the sockets through which other threads wake it."""

    _add_reader: Callable[..., object]
    _remove_reader: Callable[..., object]
    _pipe: _WakePipe | None = None

    def __init__(self) -> None:
        super().__init__(_Selector())

    def tell(self, callback: Callable[..., object], *arguments: object) -> bool:
        """Like `tell` in `_util/threads.py`. It needs no guard against SIGPIPE, because both ends close together."""
        try:
            self.call_soon_threadsafe(callback, *arguments)
        except RuntimeError:
            return False
        return True

    def _make_self_pipe(self) -> None:
        self._pipe = _WakePipe()
        self._add_reader(self._pipe.read_end, discard_bytes, self._pipe.read_end)

    def _write_to_self(self) -> None:
        if (pipe := self._pipe) is not None:
            write_byte(pipe.write_end)

    def _close_self_pipe(self) -> None:
        if self._pipe is not None:
            self._remove_reader(self._pipe.read_end)
            self._pipe = None
