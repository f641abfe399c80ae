"""`BlockingSession`: a `Session` for threads, and for any event loop.

All sessions of a process with the same addresses, certificates and read level share one client and its thread. The thread
ends when its last session is closed or dropped.
"""

import asyncio
import contextlib
import os
import weakref
from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import Any, Final

from ..._calls.caller import caller_of
from ..._client.client import RaftServiceClient
from ..._client.loop_thread import LoopThread, ProcessThreads, closed
from ..._errors import Closed, InvalidArgument, RaftError
from ..._model.background import spawn
from ..._model.reentrancy import refuse_inside_store
from ..._util.threads import tell
from .attempts import finish_cleanups
from .sessions import Session, Settings


class _SharedClient:
    """A client, and the sessions that it must roll back before it closes."""

    def __init__(self, settings: Settings) -> None:
        self.client = RaftServiceClient(*settings.addrs, **settings.credentials.arguments())
        caller = caller_of(self.client)
        caller.is_stale, caller.leader_timeout = settings.is_stale, settings.leader_timeout
        self.sessions: set[Session] = set()
        #: Each `LocalNode` that those use, by address.
        self.local_nodes: dict[str, Any] = {}
        self._closing: set[asyncio.Task[None]] = set()

    async def close_session(self, session: Session) -> None:
        await asyncio.wait([self.start_closing(session)])

    def start_closing(self, session: Session) -> asyncio.Task[None]:
        self.sessions.discard(session)
        return spawn("closing an SQL connection", session.close(), self._closing)

    async def close(self) -> None:
        for session in list(self.sessions):
            self.start_closing(session)
        if self._closing:
            await asyncio.wait(self._closing)
        await finish_cleanups()
        for node in list(self.local_nodes.values()):
            await node.close()
        await self.client.close()


_CLIENTS: Final[weakref.WeakValueDictionary[Hashable, ProcessThreads[_SharedClient]]] = weakref.WeakValueDictionary()


def _key(settings: Settings) -> Hashable:
    return frozenset(settings.addrs), settings.is_stale, settings.leader_timeout, settings.credentials.cache_key()


class _ProcessSession:
    """A session on its thread, in one process."""

    def __init__(self, thread: LoopThread[_SharedClient], settings: Settings) -> None:
        self.thread, self.loop = thread, thread.started_loop()
        self.session = Session(settings, caller_of(thread.subject.client))
        thread.subject.sessions.add(self.session)


def _start_closing(by_pid: dict[int, _ProcessSession]) -> None:
    """Closes this process's session in the background. It takes no lock, because the garbage collector calls it."""
    if (running := by_pid.get(os.getpid())) is not None:
        tell(running.loop, running.thread.subject.start_closing, running.session)


class BlockingSession:
    """Runs a `Session` on its client's thread. A forked child gets a new one, without the parent's transaction.

    Unlike `BlockingClient`, it may block a running event loop, because applications do that with `sqlite3`.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._threads: ProcessThreads[_SharedClient] | None = _CLIENTS.setdefault(_key(settings), self._new_client())
        self._by_pid: dict[int, _ProcessSession] = {}
        self._finalizer = weakref.finalize(self, _start_closing, self._by_pid)
        self._finalizer.atexit = False

    def _new_client(self) -> ProcessThreads[_SharedClient]:
        return ProcessThreads(partial(_SharedClient, self.settings))

    def in_this_process(self) -> _ProcessSession:
        if (running := self._by_pid.get(os.getpid())) is None:
            if self._threads is None:
                raise closed(False)
            running = self._by_pid.setdefault(os.getpid(), _ProcessSession(self._threads.here(), self.settings))
        return running

    @property
    def session(self) -> Session:
        return self.in_this_process().session

    def replace_client(self) -> None:
        """Gives this session and later ones a new client, because the shared one belongs to a former cluster."""
        _start_closing(self._by_pid)
        self._by_pid.pop(os.getpid(), None)
        self._threads = _CLIENTS[_key(self.settings)] = self._new_client()

    def call[T](self, work: Callable[[Session], Awaitable[T]]) -> T:
        """Runs `work` with the session. If the caller is interrupted, the open transaction is aborted first."""
        refuse_inside_store("an SQL connection")
        running = self.in_this_process()
        if running.thread.is_current():
            raise InvalidArgument(
                "a finalizer cannot use an SQL connection on its client's own thread; close it instead"
            )
        try:
            return running.thread.call(lambda _: work(running.session))
        except RaftError:
            raise
        except BaseException:
            with contextlib.suppress(RaftError):
                running.thread.call(lambda _: running.session.abort(), must_finish=True)
            raise

    async def call_async[T](self, work: Callable[[Session], Awaitable[T]]) -> T:
        """Like `call`, for any event loop. A pooled connection may outlive the loop that opened it."""
        running = self.in_this_process()

        async def run() -> T:
            if (task := asyncio.current_task()) is not None:  # asyncio would log an error that follows a cancellation
                task.add_done_callback(lambda done: done.cancelled() or done.exception())
            return await work(running.session)

        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(run(), running.loop))

    def close(self, *, wait: bool = True) -> None:
        """Rolls back the open transaction, and releases the client. Without `wait`, that finishes in the background."""
        if self._threads is None:
            return
        running, threads = self._by_pid.get(os.getpid()), weakref.ref(self._threads)
        wait = wait and running is not None and not running.thread.is_current()  # a finalizer can run on any thread
        try:
            if wait and running is not None:
                running.thread.call(lambda client: client.close_session(running.session))
        except Closed:
            pass  # the process is exiting, which has closed every session
        finally:
            self._finalizer()
            self._threads = None
        if wait and running is not None and threads() is None:
            running.thread.join()
