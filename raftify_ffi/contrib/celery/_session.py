"""The connections that all of a process's transports, backends and schedulers share for one URL.

Celery is synchronous, so single calls use the blocking kit. But a consumer
must wait for queues and channels, send acknowledgements and renew leases all at the same time. For that, the async kit
runs on an event loop in a background thread. Each connects when it is first used.
"""

import asyncio
import atexit
import logging
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

from celery.exceptions import ImproperlyConfigured
from kombu.utils.compat import detect_environment

from ... import Closed, RaftError, Refused, kit
from ..._client.loop_thread import LoopThread
from ..._errors import OLDER_RELEASE
from ..._model.background import log_if_failed
from ..._util.cancel_scope import cancel_all
from ..._util.monkey_patching import handle_in_greenlet
from ..._util.threads import tell
from .._outages import is_unavailable

logging.getLogger("raftify.celery").addFilter(handle_in_greenlet)

#: The dict whose keys are JSON lists of an exchange, a routing key and a queue, followed by the `Lifetime` of a queue
#: that expires. The values are the topic patterns.
BINDINGS: Final = "kombu.bindings"
#: The delay before a background call is retried during an outage.
RETRY_DELAY_S: Final = 0.5
#: How long a closing channel or an exiting process waits for its acknowledgements.
FLUSH_TIMEOUT_S: Final = 10.0
#: The cluster is being bootstrapped or upgraded, or a busy node has abandoned a query.
_OUTAGE_CODES: Final = ("raftify.no_state", OLDER_RELEASE, "raftify.given_up")


def is_outage(error: BaseException | None) -> bool:
    """Returns whether the same call may succeed later."""
    return is_unavailable(error) or (isinstance(error, Refused) and error.code in _OUTAGE_CODES)


async def through_outages[T](call: Callable[[], Awaitable[T]]) -> T:
    """Retries an idempotent call until the cluster answers it."""
    while True:
        try:
            return await call()
        except RaftError as error:
            if not is_outage(error):
                raise
        await asyncio.sleep(RETRY_DELAY_S)


def check_setup(url: str) -> None:
    """Raises if the URL is invalid or eventlet has patched the process. It does not connect."""
    if detect_environment() == "eventlet":
        raise ImproperlyConfigured(
            "raftify_ffi needs real threads to renew leases, but eventlet has monkey-patched this process; start "
            "workers with --pool=gevent, threads or prefork, and gunicorn with --worker-class=gevent or gthread"
        )
    if (os.getpid(), url) not in _sessions:
        kit.connect(url)


class BackgroundCall:
    """A task on the session's thread, which any thread may cancel."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        #: Only the session's thread may use it.
        self.task: asyncio.Task[Any] | None = None

    def cancel(self) -> None:
        tell(self._loop, lambda: self.task and self.task.cancel())


class _Background:
    """The async kit, and the calls that use it."""

    def __init__(self, url: str) -> None:
        self.shared = kit.connect(url)
        self.running: set[BackgroundCall] = set()
        #: The calls that should finish before the process exits.
        self.pending: set[BackgroundCall] = set()

    async def close(self) -> None:
        await _flush(self.pending)
        await self.shared.close()
        await cancel_all(_tasks_of(self.running))


def _tasks_of(calls: Iterable[BackgroundCall]) -> list[asyncio.Task[Any]]:
    return [call.task for call in list(calls) if call.task is not None]


async def _flush(calls: Iterable[BackgroundCall]) -> None:
    if tasks := _tasks_of(calls):
        await asyncio.wait(tasks, timeout=FLUSH_TIMEOUT_S)


class Session:
    """The blocking kit, the async kit, and the thread that runs the latter."""

    def __init__(self, url: str) -> None:
        self.blocking = kit.connect_blocking(url, allow_in_event_loop=True)  # async views call `delay` too
        self.fail_fast = kit.connect_blocking(url, allow_in_event_loop=True, fail_fast=True)
        self._background = _Background(url)
        self.shared = self._background.shared
        self.pid = os.getpid()
        self._is_closed = False
        self._thread = LoopThread(self._background, "raftify-celery")

    def start(self, call: Coroutine[Any, Any, Any], *groups: set[BackgroundCall]) -> BackgroundCall:
        """Starts a call in the background, and logs it if it fails. Each of `groups` holds it until it ends."""
        what = f"the background call {getattr(call, '__name__', '')} for Celery"
        return self._submit(call, partial(log_if_failed, what), *groups)

    def _submit(
        self,
        call: Coroutine[Any, Any, Any],
        on_done: Callable[[asyncio.Task[Any]], object],
        *groups: set[BackgroundCall],
    ) -> BackgroundCall:
        """Calls start in the order in which one thread submits them."""
        if self._is_closed:
            call.close()
            raise Closed("the connection to the cluster is closed, because the process is exiting")
        loop = self._thread.started_loop()
        submitted, groups = BackgroundCall(loop), (self._background.running, *groups)

        def begin() -> None:
            submitted.task = loop.create_task(call)
            submitted.task.add_done_callback(end)

        def end(task: asyncio.Task[Any]) -> None:
            for group in groups:
                group.discard(submitted)
            on_done(task)

        for group in groups:
            group.add(submitted)
        tell(loop, begin)
        return submitted

    def run[T](self, call: Coroutine[Any, Any, T]) -> T:
        """Returns the result of a call. If the caller is interrupted, the call is cancelled."""
        # The callback keeps asyncio from logging an error that follows the cancellation.
        submitted = self._submit(call, lambda task: task.cancelled() or task.exception())
        try:
            return self._thread.call(lambda _: cast("Awaitable[T]", submitted.task))
        except BaseException:
            submitted.cancel()
            raise

    def finish_later(self, call: Coroutine[Any, Any, Any], group: set[BackgroundCall]) -> BackgroundCall:
        """Starts a call that an exiting process waits for."""
        return self.start(call, self._background.pending, group)

    def flush(self, calls: set[BackgroundCall]) -> None:
        """Waits for the calls, for at most `FLUSH_TIMEOUT_S`."""
        if calls:
            with suppress(Closed):  # closing has waited for them
                self.run(_flush(calls))

    def close(self) -> None:
        """Waits for the pending calls, then closes the connections and stops the thread."""
        self._is_closed = True
        self._thread.end()
        self._thread.join()
        self.blocking.close()
        self.fail_fast.close()


#: By process id and URL. A forked child keeps its parent's entries, so that no finalizer touches their event loops.
_sessions: dict[tuple[int, str], Session] = {}
_locks: dict[int, threading.RLock] = {}


def session_for(url: str) -> Session:
    """Returns this process's session for a URL."""
    key = os.getpid(), url
    if key not in _sessions:
        with _locks.setdefault(key[0], threading.RLock()):
            if key not in _sessions:
                _sessions[key] = Session(url)
    return _sessions[key]


@atexit.register
def _close_all() -> None:
    for session in list(_sessions.values()):
        if session.pid == os.getpid():
            session.close()
