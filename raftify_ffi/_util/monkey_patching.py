"""Keeps the client's threads real when gevent has monkey-patched the process.

gevent turns threads into greenlets, and its locks and sockets into ones that belong to one thread. The client's event loop
needs a real thread: it must renew leases while a greenlet computes, and asyncio would show it to every greenlet as the
running loop. So that thread uses nothing that gevent has patched, and meets greenlets only in three ways:

- They share real locks (`_thread.RLock`, which gevent leaves alone), and never switch greenlets while they hold one.
- A greenlet waits for the thread with a `held_lock`.
- The application's code, such as a log handler, runs in a greenlet (`run_in_greenlet`).

A program may patch at any time, even after a client has started, so nothing here is decided at import. gevent is only
imported once the program has patched.
"""

import _thread
import builtins
import logging
import sys
import threading
from collections.abc import Callable
from types import ModuleType
from typing import Any, Final, Protocol


def uses_gevent() -> bool:
    """Returns whether gevent has patched any part of the standard library."""
    return bool(getattr(sys.modules.get("gevent.monkey"), "saved", None))


def original(module: ModuleType, name: str) -> Any:
    """Returns an attribute of a standard module as it was before gevent patched it."""
    if uses_gevent():
        return sys.modules["gevent.monkey"].get_original(module.__name__, name)
    return getattr(module, name)


#: Its attribute `thread` is set on the real threads that this package has started.
_local: Final = original(_thread, "_local")()


def own_thread() -> threading.Thread | RealThread | None:
    """Returns the current thread if it is a real one that this package has started."""
    return getattr(_local, "thread", None)


def mark_own_thread(thread: threading.Thread | RealThread) -> None:
    _local.thread = thread


class HeldLock(Protocol):
    """A lock that one caller waits for, until any thread releases it."""

    def acquire(self, *, timeout: float = -1) -> bool: ...

    def release(self) -> None: ...


def held_lock() -> HeldLock:
    """Returns a held lock for the caller to wait for. Under gevent, other greenlets run during that wait."""
    if not uses_gevent():
        lock = _thread.allocate_lock()
    else:
        from .gevent_support import GreenletLock, can_switch

        if own_thread() is None and can_switch():
            return GreenletLock()
        lock = original(_thread, "allocate_lock")()
    lock.acquire()
    return lock


class RealThread:
    """A daemon thread in a process where `threading.Thread` would be a greenlet."""

    def __init__(self, body: Callable[[], None]) -> None:
        self._body = body
        self._has_ended = False
        self._joiners: list[HeldLock] = []

    def start(self) -> None:
        original(_thread, "start_new_thread")(self._run, ())

    def _run(self) -> None:
        try:
            self._body()
        finally:
            del self._body
            self._has_ended = True
            for joiner in list(self._joiners):
                joiner.release()

    def is_alive(self) -> bool:
        return not self._has_ended

    def join(self, timeout: float | None = None) -> None:
        if own_thread() is self:
            raise RuntimeError("cannot join current thread")
        self._joiners.append(ended := held_lock())
        if not self._has_ended:
            ended.acquire(timeout=-1 if timeout is None else timeout)


def run_in_greenlet(body: Callable[[], object]) -> bool:
    """Starts `body` in a greenlet of the main thread. Returns False if that thread does not use gevent."""
    if not uses_gevent():
        return False
    from .gevent_support import spawn_on_main_thread

    return spawn_on_main_thread(body)


def is_greenlet_kill(error: BaseException | None) -> bool:
    """Returns whether this is the exception that `Greenlet.kill` raises."""
    return uses_gevent() and isinstance(error, sys.modules["gevent"].GreenletExit)


def handle_in_greenlet(record: logging.LogRecord) -> bool:
    """A logging filter that passes the records of this package's threads to a greenlet. Under gevent, handlers have
    locks, sockets and background greenlets that only work on the application's thread."""
    if own_thread() is None:
        return True
    return not run_in_greenlet(lambda: logging.getLogger(record.name).handle(record))


def in_notebook() -> bool:
    """Returns whether IPython or Jupyter is running a cell. It then adds names to the builtins."""
    return hasattr(builtins, "get_ipython")
