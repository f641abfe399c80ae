"""The connections that all of a process's transports, backends and schedulers share for one URL.

Celery is synchronous, so single calls use the blocking kit, which sends commands from the caller's thread. But a consumer
must wait for queues and channels, send acknowledgements and renew leases all at the same time. For that, the async kit
runs on an event loop in a background thread. Each connects when it is first used.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, TypeVar

from celery.exceptions import ImproperlyConfigured
from kombu.utils.compat import detect_environment

from ... import Closed, RaftError, Refused, kit
from ..._errors import suppress_refusal
from ..._model.background import log_if_failed
from ...kit._common.upgrade import OLDER_RELEASE
from .._outages import is_unavailable

T = TypeVar("T")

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


async def through_outages(call: Callable[[], Awaitable[T]]) -> T:
    """Retries an idempotent call until the cluster answers it."""
    while True:
        try:
            return await call()
        except RaftError as error:
            if not is_outage(error):
                raise
        await asyncio.sleep(RETRY_DELAY_S)


async def if_supported(call: Awaitable[T]) -> T | None:
    """Returns the result of a call, or None if the cluster has yet to be upgraded for it."""
    with suppress_refusal(OLDER_RELEASE):
        return await call
    return None


def check_setup(url: str) -> None:
    """Raises if the URL is invalid or the process has no real threads. It does not connect."""
    if (library := detect_environment()) != "default":
        raise ImproperlyConfigured(
            f"raftify_ffi needs real threads to renew leases, but {library} has monkey-patched this process; start "
            "workers with --pool=threads or --pool=prefork, and gunicorn with --worker-class=gthread"
        )
    if (os.getpid(), url) not in _sessions:
        kit.connect(url)


class Session:
    """The blocking kit, the async kit, and the thread that runs the latter."""

    def __init__(self, url: str) -> None:
        self.blocking = kit.connect_blocking(url, allow_in_event_loop=True)  # async views call `delay` too
        self.fail_fast = kit.connect_blocking(url, allow_in_event_loop=True, fail_fast=True)
        self.shared = kit.connect(url)
        self.pid = os.getpid()
        self._is_closed = False
        #: The background calls that should finish before the process exits.
        self._pending: set[Future[Any]] = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._serve, name="raftify-celery", daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        self._loop.run_forever()
        if tasks := asyncio.all_tasks(self._loop):
            for task in tasks:
                task.cancel()
            self._loop.run_until_complete(asyncio.wait(tasks, timeout=FLUSH_TIMEOUT_S))
        self._loop.close()

    def start(self, call: Coroutine[Any, Any, T]) -> Future[T]:
        """Starts a call in the background, and logs it if it fails."""
        future = self._submit(call)
        future.add_done_callback(
            partial(log_if_failed, f"the background call {getattr(call, '__name__', '')} for Celery")
        )
        return future

    def _submit(self, call: Coroutine[Any, Any, T]) -> Future[T]:
        """Calls start in the order in which one thread submits them."""
        if self._is_closed:
            call.close()
            raise Closed("the connection to the cluster is closed, because the process is exiting")
        return asyncio.run_coroutine_threadsafe(call, self._loop)

    def run(self, call: Coroutine[Any, Any, T]) -> T:
        """Returns the result of a call. If a signal handler raises during the wait, the call is cancelled."""
        future = self._submit(call)
        try:
            return future.result()
        finally:
            future.cancel()

    def finish_later(self, call: Coroutine[Any, Any, T]) -> Future[T]:
        """Starts a call that an exiting process waits for."""
        future = self.start(call)
        self._pending.add(future)
        future.add_done_callback(self._pending.discard)
        return future

    def close(self) -> None:
        """Waits for the pending calls, then closes the connections and stops the thread."""

        async def finish() -> None:
            if pending := [asyncio.wrap_future(future) for future in self._pending.copy()]:
                await asyncio.wait(pending, timeout=FLUSH_TIMEOUT_S)
            await self.shared.close()

        closing = self._submit(finish())
        self._is_closed = True
        closing.result()
        self._loop.call_soon_threadsafe(self._loop.stop)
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
