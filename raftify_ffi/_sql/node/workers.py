"""Threads for SQL. They are reused, because starting a thread costs more than most statements."""

import asyncio
import queue
import threading
from collections.abc import Awaitable, Callable
from typing import Any, Final

from ..._errors import Closed
from ..._util.threads import resolve, start_daemon, tell

#: A thread exits after this long without work.
_IDLE_TIMEOUT_S: Final = 1.0


class _Job[T]:
    """Work for a thread. The event loop first blocks for it, and then awaits `future`."""

    future: asyncio.Future[None] | None = None
    error: BaseException | None = None
    result: T

    def __init__(self, work: Callable[[], T], writes: bool) -> None:
        self.work, self.writes, self.done = work, writes, threading.Lock()
        self.done.acquire()


class Workers:
    """The threads of one database. There are as many as there are concurrent calls."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[_Job[Any] | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        #: The number of waiting threads that no queued job is meant for.
        self._idle = 0
        self.is_closed = False
        #: Held while a thread uses the write connection, or writes to the file.
        self.writing = threading.Lock()

    async def run[T](self, work: Callable[[], T], *, writes: bool = False, block_s: float = 0.0) -> T:
        """Runs `work()` on a thread. If the caller is cancelled, it still runs to completion.

        The event loop blocks for up to `block_s`, because waking it costs more than a quick statement does.
        """
        job = _Job(work, writes)
        with self._lock:
            if self._idle:
                self._idle -= 1
            else:
                start_daemon(self._serve, "raftify-sqlite", awaited=False)
            self._jobs.put(job)
        if not job.done.acquire(timeout=block_s):
            job.future = asyncio.get_running_loop().create_future()
            if job.done.locked():  # the thread releases it before it looks for the future
                await job.future
        if job.error is None:
            return job.result
        try:
            raise job.error
        finally:
            del job  # the traceback holds this frame

    def write[T](self, work: Callable[[], T]) -> Awaitable[T]:
        """Like `run`, but holds `writing`. It raises `Closed` after `close`."""
        return self.run(work, writes=True)

    def close(self) -> None:
        """Ends each thread once it is idle."""
        with self._lock:
            self.is_closed = True
            for _ in range(self._idle):
                self._jobs.put(None)
            self._idle = 0

    def _serve(self) -> None:
        while self._serve_one():
            pass

    def _serve_one(self) -> bool:
        try:
            job = self._jobs.get(timeout=_IDLE_TIMEOUT_S)
        except queue.Empty:
            with self._lock:
                if not self._idle:
                    return True  # a job has just been queued for this thread
                self._idle -= 1
                return False
        if job is None:
            return False
        try:
            if job.writes:
                with self.writing:
                    if self.is_closed:
                        raise Closed("the node is stopping")
                    job.result = job.work()
            else:
                job.result = job.work()
        except BaseException as error:
            job.error = error
        with self._lock:
            stays = not self.is_closed
            self._idle += stays
        job.done.release()
        if job.future is not None:
            tell(job.future.get_loop(), resolve, job.future)
        del job  # its exception refers to this frame
        return stays
