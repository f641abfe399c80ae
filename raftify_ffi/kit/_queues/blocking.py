"""Blocking handles for job queues and timers."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from datetime import datetime, tzinfo
from functools import cached_property
from types import TracebackType
from typing import Any

from ..._errors import RaftError
from ..._ffi.durations import Duration
from ..._util.monkey_patching import is_greenlet_kill
from .._common.errors import LeaseLost
from .._common.runner import BlockingHandle, plain, refuse_async
from .consumer import DEFAULT_LEASE_S, Consumer, Event, check_handler, has_ended, list_of, warn
from .handles import JobInfo, Letter, Queue, QueueGroup
from .jobs import Job, is_interruption
from .messages import Counts, JobState, Receipt
from .timer_handles import TimerInfo, Timers
from .timers import MAX_PAGE_ITEMS


class BlockingJob[V = Any]:
    """A job that this thread has taken. No other worker gets it until its lease expires.

    `with job:` renews the lease, and ends with `done()`, or with `fail()` if the block raises. If the lease was
    lost, the end of the block raises `LeaseLost`. `queue`, `number`, `token` and `attempt` are as in `Job`.
    """

    def __init__(self, queue: BlockingHandle[Any], job: Job[V]) -> None:
        self._queue = queue
        self._job = job
        self._pid = os.getpid()
        #: As in `Job`.
        self.queue, self.number, self.token, self.attempt = job.queue, job.number, job.token, job.attempt

    def _run[T](self, what: str, work: Callable[[Job[V]], Awaitable[T]], *, must_finish: bool = False) -> T:
        return self._queue._run(what, lambda _: work(self._job), must_finish=must_finish)

    @cached_property
    def value(self) -> V:
        """The payload, as in `Job`."""
        return self._job.value

    @property
    def lost(self) -> bool:
        """Whether another worker may have the job by now."""
        return self._pid != os.getpid() or self._job.lost

    @property
    def receipt(self) -> Receipt:
        """Three integers with which any process can finish this job, as in `Job`."""
        return self._job.receipt

    def __enter__(self) -> BlockingJob[V]:
        async def begin(job: Job[V]) -> None:
            job._begin()

        try:
            self._run("a job", begin)
        except RaftError:
            raise
        except BaseException:  # the caller was interrupted, so the block never runs
            with suppress(RaftError):
                self._run("a job", lambda job: job.release(), must_finish=True)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._pid == os.getpid():
            is_shutdown = is_interruption(error) or is_greenlet_kill(error)
            self._run("a job", lambda job: job._end(error, is_shutdown=is_shutdown), must_finish=True)
        elif error is None:
            raise LeaseLost(
                f"{self._job} was taken before this process was forked, so only the parent process can finish it"
            )

    # ---- generated from `Job` by tools/generate_blocking.py; do not edit ---------------------------------------------

    def done(self, *, late: bool = False) -> bool:
        """Deletes the finished job. Returns False if its lease had expired, so another worker may do it too.

        See `Job.done` for details.
        """
        return self._run("done()", lambda job: job.done(late=late))

    def fail(self, reason: str = "", *, retry_in: Duration | None = None) -> bool:
        """Records a failed attempt. Returns False if the lease had expired.

        See `Job.fail` for details.
        """
        return self._run("fail()", lambda job: job.fail(reason, retry_in=retry_in))

    def dead_letter(self, reason: str = "") -> bool:
        """Makes the job a dead letter, even if it has attempts left. Returns False if the lease had expired."""
        return self._run("dead_letter()", lambda job: job.dead_letter(reason))

    def renew(self, lease: Duration | None = None) -> bool:
        """Restarts the lease, with a new length if you give one. Returns False if it had expired.

        See `Job.renew` for details.
        """
        return self._run("renew()", lambda job: job.renew(lease))

    def release(self) -> None:
        """Returns the job to the queue without counting the attempt. If the cluster takes longer than a second, the
        release continues in the background."""
        self._run("release()", lambda job: job.release())


class BlockingConsumer[C: Consumer[Any], V = Any](BlockingHandle[C]):
    """The base class of `BlockingQueue` and `BlockingQueueGroup`."""

    def take(
        self,
        *,
        lease: Duration = DEFAULT_LEASE_S,
        timeout: Duration | None = None,
        auto_renew: bool = False,
        max_stall: Duration | None = None,
    ) -> BlockingJob[V]:
        """Waits for a job and takes it, as `Queue.take` does."""
        job = self._begin(
            "take()",
            lambda queue: queue.take(lease=lease, timeout=timeout, auto_renew=auto_renew, max_stall=max_stall),
            _release,
        )
        assert job is not None
        return BlockingJob(self, job)

    def take_many(
        self,
        count: int,
        *,
        lease: Duration = DEFAULT_LEASE_S,
        timeout: Duration | None = None,
        auto_renew: bool = False,
        max_stall: Duration | None = None,
    ) -> list[BlockingJob[V]]:
        """Waits for a job and takes up to `count`, as `Queue.take_many` does."""
        jobs = self._begin(
            "take_many()",
            lambda queue: queue.take_many(
                count, lease=lease, timeout=timeout, auto_renew=auto_renew, max_stall=max_stall
            ),
            lambda _, jobs: asyncio.gather(*(job.release() for job in reversed(jobs))),
        )
        return [BlockingJob(self, job) for job in jobs]

    def renew_many(self, jobs: Iterable[BlockingJob[V]], lease: Duration | None = None) -> list[bool]:
        """Calls `renew` on each job, in batches. Returns whether each lease was still held."""
        inner = [job._job for job in list_of("renew_many()", jobs, BlockingJob)]
        return self._run("renew_many()", lambda queue: queue.renew_many(inner, lease))

    def done_many(self, jobs: Iterable[BlockingJob[V]]) -> list[bool]:
        """Calls `done` on each job, in batches. Returns whether each lease was still held."""
        inner = [job._job for job in list_of("done_many()", jobs, BlockingJob)]
        return self._run("done_many()", lambda queue: queue.done_many(inner))

    def work(
        self,
        do: Callable[[V], object],
        *,
        lease: Duration = DEFAULT_LEASE_S,
        until: Event | None = None,
        max_stall: Duration | None = None,
    ) -> None:
        """Calls `do(value)` for one job at a time like `Queue.work`, forever or until `until` is set.

        For concurrency, run this in several threads.
        """
        check_handler(do)
        refuse_async("work()", do)
        while not has_ended(until):
            taken = self._begin("work()", lambda queue: queue._next(lease, until, max_stall), _release)
            if taken is None:
                break
            try:
                with BlockingJob(self, taken) as job:
                    plain("work()", do(job.value))
            except Exception as error:
                warn(taken, error)


class BlockingQueueGroup[V = Any](BlockingConsumer[QueueGroup[V], V]):
    """The synchronous version of `QueueGroup`: takes jobs from several queues."""


class BlockingQueue[V = Any](BlockingConsumer[Queue[V], V]):
    """The synchronous version of `Queue`: a job queue with at-least-once delivery."""

    # ---- generated from `Queue` by tools/generate_blocking.py; do not edit -------------------------------------------

    def put(
        self,
        value: V,
        *,
        priority: int = 0,
        delay: Duration = 0.0,
        attempts: int = 5,
        ttl: Duration | None = None,
        idempotency_key: str | None = None,
        at: datetime | None = None,
    ) -> int:
        """Adds a job to the queue, and returns its number.

        See `Queue.put` for details.
        """
        return self._run(
            "put()",
            lambda queue: queue.put(
                value,
                priority=priority,
                delay=delay,
                attempts=attempts,
                ttl=ttl,
                idempotency_key=idempotency_key,
                at=at,
            ),
        )

    def done(self, receipt: Receipt, *, late: bool = False) -> bool:
        """Like `Job.done`, for a job that another process has taken. `receipt` is that job's `receipt`."""
        return self._run("done()", lambda queue: queue.done(receipt, late=late))

    def counts(self) -> Counts:
        """Returns the numbers of `waiting`, `delayed`, `taken` and `dead` jobs, and of `workers`.

        See `Queue.counts` for details.
        """
        return self._run("counts()", lambda queue: queue.counts())

    def jobs(self, state: JobState = "waiting", *, after: int = 0, limit: int | None = MAX_PAGE_ITEMS) -> list[JobInfo]:
        """Returns one page of the jobs in a state, in the order of their numbers.

        See `Queue.jobs` for details.
        """
        return self._run("jobs()", lambda queue: queue.jobs(state, after=after, limit=limit))

    def job(self, number: int) -> JobInfo | None:
        """Returns the job with this number, or None if it is done, removed or expired."""
        return self._run("job()", lambda queue: queue.job(number))

    def dead_letters(self, *, after: int = 0, limit: int | None = MAX_PAGE_ITEMS) -> list[Letter]:
        """Returns one page of the dead letters. `after` and `limit` work as in `jobs`."""
        return self._run("dead_letters()", lambda queue: queue.dead_letters(after=after, limit=limit))

    def revive(self, number: int) -> bool:
        """Returns a dead letter to the queue as if it were new. Returns False if no dead letter has this number."""
        return self._run("revive()", lambda queue: queue.revive(number))

    def remove(self, number: int) -> bool:
        """Deletes a job, even if a worker has it. Returns False if no job has this number."""
        return self._run("remove()", lambda queue: queue.remove(number))

    def purge(self, *states: JobState) -> int:
        """Deletes the jobs in these states, by default `"waiting"` and `"delayed"`. Returns how many it has deleted.

        See `Queue.purge` for details.
        """
        return self._run("purge()", lambda queue: queue.purge(*states))

    def delete(self) -> None:
        """Deletes the queue with all its jobs."""
        self._run("delete()", lambda queue: queue.delete())

    def expire(self, ttl: Duration | None) -> None:
        """Deletes the queue with all its jobs after `ttl`, unless you call this again before. None cancels it.

        See `Queue.expire` for details.
        """
        self._run("expire()", lambda queue: queue.expire(ttl))


async def _release(_: object, job: Job[Any] | None) -> None:
    if job is not None:
        await job.release()


class BlockingTimers(BlockingHandle[Timers]):
    """The synchronous version of `Timers`. Each time a timer fires, it puts a job into a queue."""

    # ---- generated from `Timers` by tools/generate_blocking.py; do not edit ------------------------------------------

    def every(
        self,
        name: str,
        span: Duration,
        *,
        queue: str,
        value: Any = None,
        priority: int = 0,
        attempts: int = 5,
        overlap: bool = True,
    ) -> bool:
        """Fires periodically, first after one `span`: at least 0.01 seconds, or text such as `"1h"`.

        See `Timers.every` for details.
        """
        return self._run(
            "every()",
            lambda timers: timers.every(
                name, span, queue=queue, value=value, priority=priority, attempts=attempts, overlap=overlap
            ),
        )

    def at(
        self, name: str, date: datetime, *, queue: str, value: Any = None, priority: int = 0, attempts: int = 5
    ) -> bool | None:
        """Fires once at this date, or immediately if the date has passed.

        See `Timers.at` for details.
        """
        return self._run(
            "at()", lambda timers: timers.at(name, date, queue=queue, value=value, priority=priority, attempts=attempts)
        )

    def cron(
        self,
        name: str,
        text: str,
        *,
        queue: str,
        value: Any = None,
        priority: int = 0,
        attempts: int = 5,
        tz: str | tzinfo | None = None,
        overlap: bool = True,
    ) -> bool:
        """Fires on a cron schedule: `"30 3 * * mon"` is every Monday at 03:30. `overlap` works as in `every`.

        See `Timers.cron` for details.
        """
        return self._run(
            "cron()",
            lambda timers: timers.cron(
                name, text, queue=queue, value=value, priority=priority, attempts=attempts, tz=tz, overlap=overlap
            ),
        )

    def cancel(self, name: str) -> bool:
        """Deletes a timer. Returns whether there was one."""
        return self._run("cancel()", lambda timers: timers.cancel(name))

    def get(self, name: str) -> TimerInfo | None:
        """Returns a timer with its value, or None if no timer of this name will fire again."""
        return self._run("get()", lambda timers: timers.get(name))

    def page(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = MAX_PAGE_ITEMS
    ) -> list[TimerInfo]:
        """Returns one page of the timers that will fire again, sorted by name.

        See `Timers.page` for details.
        """
        return self._run("page()", lambda timers: timers.page(prefix, after=after, limit=limit))

    def all(self) -> dict[str, str]:
        """Returns the pending timers by name, each with a description of its schedule and queue."""
        return self._run("all()", lambda timers: timers.all())
