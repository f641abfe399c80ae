"""Threads for blocking calls of the library. Each call has a daemon thread of its own, and the exit
of the program waits for them for a while.

The default executor of the event loop is not used. It belongs to the program, may be busy or shut
down, and its threads keep a process alive.

Signals belong to the program: none is handled here, and none may end the program because of what is
done here. To wake an event loop a thread writes to the loop's pipe, whose other end the loop may be
closing. Where SIGPIPE has its default action, that write would end the program. So these threads
block SIGPIPE, and on the program's own threads `tell` does.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar

T = TypeVar("T")

#: The seconds that the exit of the program waits for threads that are inside the library.
EXIT_TIMEOUT: Final = 2.0

_running: set[threading.Thread] = set()

#: The signals that these threads do not block: those that a fault of the thread itself raises, and
#: those that profilers use.
_NOT_BLOCKED: Final = {"SIGABRT", "SIGBUS", "SIGFPE", "SIGILL", "SIGPROF", "SIGSEGV", "SIGSYS", "SIGTRAP"}
_BLOCKED: Final = {number for number in signal.valid_signals() if getattr(number, "name", "") not in _NOT_BLOCKED}


def _take_no_signals() -> None:
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_BLOCK, _BLOCKED)


@contextlib.contextmanager
def no_sigpipe() -> Iterator[None]:
    """Keeps SIGPIPE from this thread. A write to a pipe that is closed at the other end is an error
    then, and no signal."""
    if sys.platform == "win32" or signal.getsignal(signal.SIGPIPE) is not signal.SIG_DFL:
        yield
        return
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    try:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGPIPE})
        pending = signal.SIGPIPE in signal.sigpending()
        try:
            yield
        finally:
            # A SIGPIPE that was raised here is taken before it can be delivered. It belongs to this
            # thread alone.
            if not pending and signal.SIGPIPE in signal.sigpending():
                if sys.platform == "darwin":
                    signal.sigwait({signal.SIGPIPE})
                else:
                    signal.sigtimedwait({signal.SIGPIPE}, 0)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def tell(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *arguments: object) -> bool:
    """Calls the callback on the thread of that event loop. May be called from any thread. Returns
    False if the loop is closed, and nobody waits there any more."""
    try:
        with no_sigpipe():
            loop.call_soon_threadsafe(callback, *arguments)
    except RuntimeError:
        return False
    return True


def _resolve(future: asyncio.Future[Any], value: Any, error: BaseException | None) -> None:
    if future.done():
        return
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(value)


async def in_thread(work: Callable[[], T], then: Callable[[], None] = lambda: None) -> T:
    """Runs `work()` on a thread, and returns or raises what it does. If the caller is cancelled,
    the thread finishes alone. `then` is called on the thread in any case, after the caller was
    told; the caller may be gone with its event loop."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def body() -> None:
        value: Any = None
        error: BaseException | None = None
        try:
            value = work()
        except BaseException as raised:
            error = raised
        try:
            tell(loop, _resolve, future, value, error)
        finally:
            error = None  # the traceback of the exception holds this frame
            then()

    start_daemon(body, "raftify-call")
    return await future


def start_daemon(body: Callable[[], None], name: str, *, awaited: bool = True) -> threading.Thread:
    """Starts a thread. The exit of the program waits for it for a while, unless it is not to be `awaited`."""

    def run() -> None:
        _take_no_signals()
        try:
            body()
        finally:
            _running.discard(threading.current_thread())

    thread = threading.Thread(target=run, name=name, daemon=True)
    if awaited:
        _running.add(thread)
    try:
        thread.start()
    except BaseException:
        _running.discard(thread)
        raise
    return thread


def start_daemon_or_run(body: Callable[[], None], name: str) -> threading.Thread | None:
    """Runs work that must be done: on a thread, or if none can be started, in this call. At the end
    of the interpreter, or at a limit of the system, no thread can be started."""
    try:
        return start_daemon(body, name)
    except RuntimeError:
        body()
        return None


def join_all(timeout: float) -> None:
    """Waits at the exit of the program for threads that are still inside the library, for so many
    seconds in all."""
    deadline = time.monotonic() + timeout
    for thread in list(_running):
        thread.join(max(0.0, deadline - time.monotonic()))


def forget_all() -> None:
    """Forgets all threads, in a forked child, where none of them exists."""
    _running.clear()
