"""The parts of `monkey_patching.py` that need gevent. Import this only if the program has patched."""

from _thread import RLock
from collections.abc import Callable
from typing import Any

import gevent
from gevent.event import Event

#: The main thread's hub, once a greenlet has waited there. gevent shows a hub only to its own thread.
_main_hub: Any = None


def can_switch() -> bool:
    """Returns False inside the hub, which runs signal handlers and finalizers while all greenlets wait."""
    return gevent.getcurrent() is not gevent.get_hub()


class GreenletLock:
    """A held lock that a greenlet waits for, and that any thread may release.

    gevent's own locks do not work for that: if no other greenlet is active, the wait raises `LoopExit`.
    """

    def __init__(self) -> None:
        global _main_hub
        self._hub = gevent.get_hub()
        if self._hub.main_hub:
            _main_hub = self._hub
        #: Keeps another thread from using a watcher that is being closed.
        self._guard = RLock()
        self._watcher: Any = None
        self._is_released = False

    def acquire(self, *, timeout: float = -1) -> bool:
        """Always switches to the hub, so that a loop of quick calls does not starve other greenlets and timeouts."""
        released, watcher = Event(), self._hub.loop.async_()
        try:
            watcher.start(released.set)
            with self._guard:
                self._watcher = watcher
                if self._is_released:
                    watcher.send()
            return bool(released.wait(None if timeout < 0 else timeout))
        finally:
            with self._guard:
                self._watcher = None
            watcher.stop()
            watcher.close()

    def release(self) -> None:
        with self._guard:
            self._is_released = True
            if self._watcher is not None:
                self._watcher.send()


def spawn_on_main_thread(body: Callable[[], object]) -> bool:
    """Starts a greenlet from any thread. Returns False if the main thread has no hub that we know of."""
    if _main_hub is None or (loop := _main_hub.loop) is None:
        return False
    loop.run_callback_threadsafe(gevent.spawn, body)
    return True
