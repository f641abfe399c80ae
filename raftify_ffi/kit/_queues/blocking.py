"""Blocking handles for job queues and timers."""

from __future__ import annotations

import os
from collections.abc import Callable
from datetime import datetime
from types import TracebackType
from typing import Any

from ..._ffi.durations import Duration
from .._common.errors import LeaseLost
from .._common.runner import BlockingHandle, plain, refuse_async
from .._common.values import Span
from .handles import DEFAULT_LEASE_S, Event, Letter, Queue, has_ended, warn
from .jobs import Job, is_interruption
from .state import Counts
from .timer_handles import Timers


class BlockingJob:
    """A job that this thread has taken. No other worker gets it until its lease expires.

    `with job:` renews the lease, and ends with `done()`, or with `fail()` if the block raises. If the lease was
    lost, the end of the block raises `LeaseLost`. `number`, `value`, `token` and `attempt` are as in `Job`.
    """

    def __init__(self, queue: BlockingQueue, job: Job) -> None:
        self._queue = queue
        self._job = job
        self._pid = os.getpid()
        #: As in `Job`.
        self.number, self.value, self.token, self.attempt = job.number, job.value, job.token, job.attempt

    @property
    def lost(self) -> bool:
        """Whether another worker may have the job by now."""
        return self._pid != os.getpid() or self._job.lost

    def done(self) -> bool:
        """Deletes the finished job. Returns False if its lease had expired."""
        return self._queue._run("done()", lambda _: self._job.done())

    def fail(self, reason: str = "", *, retry_in: Span | None = None) -> bool:
        """Records a failed attempt, so that the job is retried as in `Job.fail`."""
        return self._queue._run("fail()", lambda _: self._job.fail(reason, retry_in=retry_in))

    def renew(self, lease: Span | None = None) -> bool:
        """Restarts the lease. Returns False if it had expired."""
        return self._queue._run("renew()", lambda _: self._job.renew(lease))

    def release(self) -> None:
        """Returns the job to the queue without counting the attempt."""
        self._queue._run("release()", lambda _: self._job.release())

    def __enter__(self) -> BlockingJob:
        async def begin(_: Queue) -> None:
            self._job._begin()

        self._queue._run("a job", begin)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._pid == os.getpid():
            self._queue._run("a job", lambda _: self._job._end(error, is_shutdown=is_interruption(error)))
        elif error is None:
            raise LeaseLost(
                f"{self._job} was taken before this process was forked, so only the parent process can finish it"
            )


class BlockingQueue(BlockingHandle[Queue]):
    """The synchronous version of `Queue`: a job queue with at-least-once delivery."""

    def put(self, value: Any, *, priority: int = 0, delay: Span = 0.0, attempts: int = 5) -> int:
        """Adds a job to the queue like `Queue.put`, and returns its number."""
        return self._run("put()", lambda queue: queue.put(value, priority=priority, delay=delay, attempts=attempts))

    def take(self, *, lease: Span = DEFAULT_LEASE_S, timeout: Duration | None = None) -> BlockingJob:
        """Waits for a job and takes it, as `Queue.take` does."""
        job = self._begin(
            "take()", lambda queue: queue.take(lease=lease, timeout=timeout), lambda _, job: job.release()
        )
        return BlockingJob(self, job)

    def work(self, do: Callable[[Any], object], *, lease: Span = DEFAULT_LEASE_S, until: Event | None = None) -> None:
        """Calls `do(value)` for one job at a time like `Queue.work`, forever or until `until` is set.

        For concurrency, run this in several threads.
        """
        refuse_async("work()", do)
        while not has_ended(until):
            taken = self._begin("work()", lambda queue: queue._next(lease, until), _release)
            if taken is None:
                break
            try:
                with BlockingJob(self, taken) as job:
                    plain("work()", do(job.value))
            except Exception as error:
                warn(taken, error)

    def counts(self) -> Counts:
        """Returns the numbers of `waiting`, `delayed`, `taken` and `dead` jobs, and of `workers`."""
        return self._run("counts()", lambda queue: queue.counts())

    def dead_letters(self) -> list[Letter]:
        """Returns the first 1,000 dead letters."""
        return self._run("dead_letters()", lambda queue: queue.dead_letters())

    def revive(self, number: int) -> bool:
        """Returns a dead letter to the queue as if it were new."""
        return self._run("revive()", lambda queue: queue.revive(number))

    def remove(self, number: int) -> bool:
        """Deletes a job, even if a worker has it."""
        return self._run("remove()", lambda queue: queue.remove(number))

    def delete(self) -> None:
        """Deletes the queue with all its jobs."""
        self._run("delete()", lambda queue: queue.delete())


async def _release(_: Queue, job: Job | None) -> None:
    if job is not None:
        await job.release()


class BlockingTimers(BlockingHandle[Timers]):
    """The synchronous version of `Timers`. Each time a timer fires, it puts a job into a queue."""

    def every(
        self, name: str, span: Span, *, queue: str, value: Any = None, priority: int = 0, attempts: int = 5
    ) -> bool:
        """Fires periodically, first after one `span`: seconds, or a string such as `"1h"`."""
        return self._run(
            "every()",
            lambda timers: timers.every(name, span, queue=queue, value=value, priority=priority, attempts=attempts),
        )

    def at(
        self, name: str, date: datetime, *, queue: str, value: Any = None, priority: int = 0, attempts: int = 5
    ) -> bool | None:
        """Fires once at this date, as `Timers.at` does."""
        return self._run(
            "at()", lambda timers: timers.at(name, date, queue=queue, value=value, priority=priority, attempts=attempts)
        )

    def cron(
        self, name: str, text: str, *, queue: str, value: Any = None, priority: int = 0, attempts: int = 5
    ) -> bool:
        """Fires on a cron schedule, in UTC."""
        return self._run(
            "cron()",
            lambda timers: timers.cron(name, text, queue=queue, value=value, priority=priority, attempts=attempts),
        )

    def cancel(self, name: str) -> bool:
        """Deletes a timer. Returns whether there was one."""
        return self._run("cancel()", lambda timers: timers.cancel(name))

    def all(self) -> dict[str, str]:
        """Returns the pending timers by name, each with a description of its schedule and queue."""
        return self._run("all()", lambda timers: timers.all())
