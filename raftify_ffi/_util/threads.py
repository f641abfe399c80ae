"""Runs blocking library calls, each on its own daemon thread. Process exit waits for them for a limited time.

The event loop's default executor is not used: it belongs to the application, it may be busy or shut down, and its
threads keep the process alive.

Signals also belong to the application. This module handles none, and must not cause one that kills the process. To wake
an event loop, a thread writes to the loop's pipe, whose other end the loop may be closing. If SIGPIPE has its default
action, that write would kill the process. `tell` therefore blocks SIGPIPE during the write. Otherwise these threads keep
the signal mask that they inherit: any of them may run the application's code, whose child processes would inherit it too.
"""

import asyncio
import contextlib
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

from .monkey_patching import RealThread, mark_own_thread, original, own_thread, run_in_greenlet

Thread = threading.Thread | RealThread

#: How long process exit waits for threads that are inside the library, in seconds.
EXIT_TIMEOUT_S: Final = 2.0

_running: set[Thread] = set()


def _sigpipe_kills() -> bool:
    return signal.getsignal(signal.SIGPIPE) is signal.SIG_DFL


@contextlib.contextmanager
def no_sigpipe() -> Iterator[None]:
    """Suppresses SIGPIPE on this thread, so that writing to a broken pipe is an error instead of a signal."""
    if not _sigpipe_kills():
        yield
        return
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    try:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGPIPE})
        pending = signal.SIGPIPE in signal.sigpending()
        try:
            yield
        finally:
            # Consume any SIGPIPE raised here before it can be delivered. It is pending for this thread only.
            if not pending and signal.SIGPIPE in signal.sigpending():
                if sys.platform == "darwin":
                    signal.sigwait({signal.SIGPIPE})
                else:
                    signal.sigtimedwait({signal.SIGPIPE}, 0)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def tell(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *arguments: object) -> bool:
    """Schedules the callback on `loop` from any thread. Returns False if the loop is closed."""
    try:
        if _sigpipe_kills():
            with no_sigpipe():
                loop.call_soon_threadsafe(callback, *arguments)
        else:
            loop.call_soon_threadsafe(callback, *arguments)
    except RuntimeError:
        return False
    return True


def resolve(future: asyncio.Future[Any], value: Any = None, error: BaseException | None = None) -> None:
    """Sets the result or the exception of a future, unless it is already done or cancelled."""
    if future.done():
        return
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(value)


async def in_thread[T](
    work: Callable[[], T], then: Callable[[], None] = lambda: None, *, is_essential: bool = False
) -> T:
    """Runs `work()` on a new thread, and returns its result or raises its exception.

    If the caller is cancelled, the thread still runs to completion. `then` is always called on the thread after the
    caller has been notified, even if the caller and its event loop are gone.

    Essential work, such as releasing a resource, runs inline if no thread can be started.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()
    # The future may hold an error, whose traceback holds both frames. So neither keeps the future.
    unresolved = [future]

    def body() -> None:
        value: Any = None
        error: BaseException | None = None
        try:
            value = work()
        except BaseException as raised:
            error = raised
        try:
            tell(loop, resolve, unresolved.pop(), value, error)
        finally:
            error = None  # the traceback of the exception holds this frame
            then()

    # A blocking node is closed at exit, when Python starts no more threads.
    may_run_inline = is_essential or not threading.main_thread().is_alive()
    start = start_daemon_or_run if may_run_inline else start_daemon
    start(body, "raftify-call")
    try:
        return await future
    finally:
        del future


def start_daemon(body: Callable[[], object], name: str, *, awaited: bool = True, real: bool = False) -> Thread:
    """Starts a daemon thread. Unless `awaited` is False, process exit waits for it for a limited time.

    Under gevent it is a greenlet, unless `real` is set or the caller is one of these real threads, which run no greenlets.
    """
    is_patched = threading.Thread is not original(threading, "Thread")
    is_greenlet = is_patched and not real and own_thread() is None

    def run() -> None:
        if not is_greenlet:  # a greenlet runs on the application's thread
            mark_own_thread(thread)
        try:
            body()
        finally:
            _running.discard(thread)
            if not is_patched:
                # If gevent has patched meanwhile, this registers the thread's new id, which `threading` is about to delete.
                threading.current_thread()

    thread: Thread = (
        RealThread(run) if is_patched and not is_greenlet else threading.Thread(target=run, name=name, daemon=True)
    )
    if awaited:
        _running.add(thread)
    try:
        thread.start()
    except BaseException:
        _running.discard(thread)
        raise
    return thread


def start_callback(callback: Callable[[], object], name: str) -> None:
    """Runs a function of the application on a new thread, or under gevent in a new greenlet."""
    if not run_in_greenlet(callback):
        start_daemon(callback, name, awaited=False)


def current_thread() -> Thread:
    """Like `threading.current_thread`, which under gevent knows only greenlets."""
    return own_thread() or threading.current_thread()


def start_daemon_or_run(body: Callable[[], None], name: str) -> Thread | None:
    """Runs essential work on a thread, or inline if no thread can be started.

    That happens during interpreter shutdown, or when a system limit is reached.
    """
    try:
        return start_daemon(body, name)
    except RuntimeError:
        body()
        return None


def join_all(timeout: float) -> None:
    """At process exit, waits up to `timeout` seconds in total for threads that are still inside the library."""
    deadline = time.monotonic() + timeout
    for thread in list(_running):
        thread.join(max(0.0, deadline - time.monotonic()))


def forget_all() -> None:
    """Forgets all threads. Called in a forked child, where they do not exist."""
    _running.clear()
