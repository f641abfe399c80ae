"""Threads for SQL. They are reused, because starting a thread costs more than most statements."""

from __future__ import annotations

import asyncio
import queue
import threading
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from ..._errors import Closed
from ..._util.threads import start_daemon, tell

T = TypeVar("T")

#: A thread exits after this long without work.
_IDLE_TIMEOUT_S: Final = 1.0


class Workers:
    """The threads of one database. There are as many as there are concurrent calls."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[tuple[Callable[[], Any], asyncio.Future[Any]] | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        #: The number of waiting threads that no queued job is meant for.
        self._idle = 0
        self.is_closed = False
        #: Held while a thread uses the write connection, or writes to the file.
        self.writing = threading.Lock()

    async def run(self, work: Callable[[], T]) -> T:
        """Runs `work()` on a thread. If the caller is cancelled, it still runs to completion."""
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        with self._lock:
            if self._idle:
                self._idle -= 1
            else:
                start_daemon(self._serve, "raftify-sqlite", awaited=False)
            self._jobs.put((work, future))
        return await future

    def write(self, work: Callable[[], T]) -> Awaitable[T]:
        """Like `run`, but holds `writing`. It raises `Closed` after `close`."""

        def run() -> T:
            with self.writing:
                if self.is_closed:
                    raise Closed("the node is stopping")
                return work()

        return self.run(run)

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
        work, future = job
        outcome: tuple[Callable[[Any], None], Any]
        try:
            outcome = future.set_result, work()
        except BaseException as error:
            outcome = future.set_exception, error
        with self._lock:
            stays = not self.is_closed
            self._idle += stays
        tell(future.get_loop(), _resolve, future, *outcome)
        del job, work, future, outcome  # an exception in the outcome refers to this frame
        return stays


def _resolve(future: asyncio.Future[Any], setter: Callable[[Any], None], value: Any) -> None:
    if not future.done():
        setter(value)
