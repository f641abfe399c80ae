"""Async handles for job queues."""

from __future__ import annotations

import asyncio
import secrets
import traceback
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

from ..._errors import InvalidArgument
from ..._ffi.durations import Duration
from ..._ffi.logs import raft_log
from ..._ffi.timeouts import DEFAULT, Timeout, seconds
from ..._util.cancel_scope import CancelScope, finishes
from .._common.errors import LeaseLost, QueueEmpty, unavailable
from .._common.part import bounded
from .._common.releases import RELEASE_WAIT_S
from .._common.renewal import MAX_LATE_GRANTS, clock
from .._common.retry import MAX_BACKOFF_S, with_retries
from .._common.values import Span, result_of, text_of, time_of, value_of, written
from .._common.wait_queue import come_near
from .calls import WAIT_S, QueueCalls
from .jobs import Job, is_cancellation, lease_of, printable
from .state import Counts, New, Queues, Taker

#: The directory of this package.
_PACKAGE_DIR: Final = str(Path(__file__).parents[2])
#: The default lease: how many seconds a worker has a job without renewal.
DEFAULT_LEASE_S: Final = 30.0
#: The `extra` fields of a client's log records, which have no node or term.
_CLIENT_LOG_FIELDS: Final = {"node_id": None, "term": None}
#: How often a waiting worker checks its `until` event.
_POLL_INTERVAL_S: Final = 0.1


class Event(Protocol):
    """An `asyncio.Event` or a `threading.Event`."""

    def is_set(self) -> bool: ...


class Letter(NamedTuple):
    """A dead letter: a job that has used up its attempts, and is no longer given to workers."""

    number: int
    value: Any
    #: How many times the job was taken.
    attempts: int
    #: Why the last attempt failed.
    reason: str


class Queue:
    """A job queue with at-least-once delivery. One worker at a time has each job.

    A job may run twice, so make your handler idempotent, or check the job's fencing token.

    Example:
        ```python
        mail = shared.queue("mail")
        await mail.put({"to": "ann"})
        await mail.work(send)
        ```
    """

    def __init__(self, calls: QueueCalls, name: str, limit: Timeout) -> None:
        self._calls = calls
        self._limit = limit
        self._place = bounded(calls.place, limit)
        self.name = text_of("queue()", name)

    async def put(self, value: Any, *, priority: int = 0, delay: Span = 0.0, attempts: int = 5) -> int:
        """Adds a job to the queue, and returns its number.

        Args:
            value: The job's payload. It must be JSON-serializable or bytes.
            priority: Jobs with a higher priority are taken first.
            delay: The minimum time before a worker gets the job.
            attempts: How many times the job may fail before it becomes a dead letter.
        """
        data = written("put()", value)
        job = New(data, priority, time_of("delay", delay, may_be_0=True), attempts)
        return await self._calls.put(self.name, job, self._limit)

    async def take(self, *, lease: Span = DEFAULT_LEASE_S, timeout: Duration | None = None) -> Job:
        """Waits for a job and takes it. Workers are served in the order in which they arrived.

        Args:
            lease: How long this worker has the job, also known as the visibility timeout. `async with job:` renews
                it.
            timeout: How many seconds to wait for a job. 0 does not wait.

        Raises:
            QueueEmpty: No job arrived within `timeout`.
            NoLeader: The cluster did not reply within `timeout`.
        """
        worker, length, limit = secrets.token_hex(12), lease_of(lease), seconds(timeout, None)
        waits, scope = limit != 0, CancelScope()
        limit = limit or seconds(self._limit, None)
        timer = asyncio.get_running_loop().call_later(limit, scope.cancel, "timeout") if limit else None

        async def ask() -> Job | None:
            sent = clock()
            taken = await self._calls.take(self.name, Taker(worker, length, WAIT_S if waits else 0.0))
            return None if taken is None else Job(self._calls, self._place, self.name, worker, taken, length, sent)

        is_answered, late = False, 0
        try:
            job = await (ask() if self._limit is DEFAULT else with_retries(ask))
            while job is not None or waits:
                is_answered = True
                if job is None:
                    called = asyncio.ensure_future(with_retries(partial(self._called, worker)))
                    if await finishes(called, WAIT_S / 2):
                        called.result()
                elif job._renewal.is_usable(late):
                    return job
                elif (late := late + 1) > MAX_LATE_GRANTS:
                    raise LeaseLost(
                        f"{job} arrived after its lease of {length:g} s had expired, because calls take longer than that; "
                        "use a longer lease"
                    )
                job = await (with_retries(ask) if waits else ask())  # asking again restarts the lease of the same job
            raise QueueEmpty(f"no job is ready in the queue {self.name}", retryable=True)
        except (asyncio.CancelledError, Exception) as error:
            timed_out = scope.ends(type(error))
            if not is_answered and getattr(error, "committed", None) is False:
                raise
            left = self._calls.leave(self.name, worker, length)
            if not timed_out:
                raise
        finally:
            if timer is not None:
                timer.cancel()
        assert limit is not None
        if is_answered:
            await asyncio.wait([left], timeout=RELEASE_WAIT_S)  # it shows whether the cluster still answers
        if not (left.done() and left.result()):
            raise unavailable(f"queue {self.name}", limit)
        raise QueueEmpty(f"no job arrived in the queue {self.name} within {limit:g} s", retryable=True)

    async def _called(self, worker: str) -> None:
        """Waits until a job is assigned to the worker, or its position in the wait queue expires."""
        turn = await self._place.call(Queues.turn, self.name, worker)
        if turn is None:
            return
        await come_near(*turn, lambda level: self._place.watch(Queues.head, self.name, level))
        watch = self._place.watch(Queues.is_called, self.name, worker)
        while not await anext(watch):
            pass

    async def _next(self, lease: Span, until: Event | None = None) -> Job | None:
        """Waits for a job and takes it, through outages of any length. Returns None once `until` is set."""
        queue = Queue(self._calls, self.name, DEFAULT)
        scope = CancelScope()
        end = None if until is None else asyncio.ensure_future(_end_of(until))
        if end is not None:
            end.add_done_callback(lambda task: None if task.cancelled() else scope.cancel("the worker is stopping"))
        try:
            while True:
                try:
                    job = await with_retries(partial(queue.take, lease=lease))
                except LeaseLost as error:
                    raft_log.warning("%s", error, extra=_CLIENT_LOG_FIELDS)
                    await asyncio.sleep(MAX_BACKOFF_S)
                else:
                    scope.ends(None)
                    return job
        except BaseException as error:
            if not scope.ends(type(error)):
                raise
            return None
        finally:
            if end is not None:
                end.cancel()

    async def work(
        self, do: Callable[[Any], Awaitable[object]], *, lease: Span = DEFAULT_LEASE_S, until: Event | None = None
    ) -> None:
        """Processes jobs one at a time, until the call is cancelled or `until` is set.

        Each job's lease is renewed while it runs. For concurrency, run this in several tasks.

        Args:
            do: The handler, called as `await do(value)`. If it raises, the job is retried with backoff, as in
                `Job.fail`. If the lease is lost, the handler is cancelled.
            lease: The length of each job's lease, as in `take`.
            until: An `asyncio.Event` or `threading.Event`. Once it is set, the worker finishes its current job and
                returns.
        """
        while not has_ended(until) and (job := await self._next(lease, until)) is not None:
            try:
                async with job:
                    await result_of(do(job.value))
            except (asyncio.CancelledError, Exception) as error:
                if is_cancellation(error):
                    raise
                warn(job, error)

    async def counts(self) -> Counts:
        """Returns the numbers of `waiting`, `delayed`, `taken` and `dead` jobs, and of `workers`.

        Raises:
            Refused: The queue has never been used.
        """
        return await self._place.call(Queues.counts, self.name)

    async def dead_letters(self) -> list[Letter]:
        """Returns the first 1,000 dead letters."""
        found = await self._place.call(Queues.dead_letters, self.name)
        return [Letter(one.number, value_of(one.data), one.taken, one.reason) for one in found]

    async def revive(self, number: int) -> bool:
        """Returns a dead letter to the queue as if it were new. Returns False if no dead letter has this number."""
        return await self._place.call(Queues.revive, self.name, number)

    async def remove(self, number: int) -> bool:
        """Deletes a job, even if a worker has it. Returns False if no job has this number."""
        return await self._place.call(Queues.remove, self.name, number)

    async def delete(self) -> None:
        """Deletes the queue with all its jobs."""
        while await self._place.call(Queues.delete, self.name):
            pass


def has_ended(until: Event | None) -> bool:
    """Returns whether the worker should stop taking jobs."""
    if until is not None and not hasattr(until, "is_set"):
        raise InvalidArgument(f"work(): until must be an asyncio.Event or a threading.Event, not {until!r}")
    return until is not None and until.is_set()


async def _end_of(until: Event) -> None:
    while not has_ended(until):  # noqa: ASYNC110 (it may be a threading.Event)
        await asyncio.sleep(_POLL_INTERVAL_S)


def warn(job: Job, error: BaseException) -> None:
    """Logs why a job failed, with the traceback if it includes the user's code."""
    files = (frame.f_code.co_filename for frame, _ in traceback.walk_tb(error.__traceback__))
    shown = error if any(not file.startswith(_PACKAGE_DIR) for file in files) and _can_be_written(error) else None
    text = "%s failed on attempt %d: %s: %s"
    reason = printable(str(error))
    raft_log.warning(text, job, job.attempt, type(error).__name__, reason, exc_info=shown, extra=_CLIENT_LOG_FIELDS)


def _can_be_written(error: BaseException) -> bool:
    """Returns whether the traceback can be encoded. A lone surrogate would make a log file drop the record."""
    try:
        "".join(traceback.format_exception(error)).encode()
    except UnicodeEncodeError:
        return False
    return True
