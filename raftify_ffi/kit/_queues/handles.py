"""Async handles for job queues."""

from collections.abc import Iterable
from datetime import datetime
from typing import Any, NamedTuple

from ..._errors import InvalidArgument
from ..._ffi.durations import Duration
from ..._ffi.timeouts import Timeout
from .._common.errors import WrongType
from .._common.namespace import Namespace
from .._common.paging import wanted
from .._common.part import PartProxy
from .._common.typed import ValueCodec
from .._common.values import text_of, time_of, value_of
from .calls import QueueCalls
from .consumer import Consumer, list_of
from .listing import by_name, page_size
from .messages import (
    MAX_JOBS_PER_COMMAND,
    MAX_QUEUES_PER_WORKER,
    STATES,
    Counts,
    JobState,
    Listed,
    QueueStats,
    Receipt,
)
from .puts import checked_date, checked_put
from .state import Queues
from .timers import MAX_PAGE_ITEMS


class Letter(NamedTuple):
    """A dead letter: a job that has used up its attempts, and is no longer given to workers."""

    number: int
    value: Any
    #: How many times the job was taken.
    attempts: int
    #: Why the last attempt failed.
    reason: str


class JobInfo(NamedTuple):
    """A job in a listing."""

    number: int
    #: The payload. If it does not have the queue's type, it is returned as an untyped queue would return it.
    value: Any
    state: JobState
    priority: int
    #: How many times the job was taken, and how many times it may be.
    attempts: int
    max_attempts: int
    #: Why the last attempt failed. Empty if none has.
    reason: str


class Queue[V = Any](Consumer[V]):
    """A job queue with at-least-once delivery. One worker at a time has each job.

    A job may run twice, so make your handler idempotent, or check the job's fencing token.

    Example:
        ```python
        mail = shared.queue("mail")
        await mail.put({"to": "ann"})
        await mail.work(send)
        ```
    """

    def __init__(
        self, calls: QueueCalls, namespace: Namespace, name: str, codec: ValueCodec[V], limit: Timeout
    ) -> None:
        self.name = text_of("queue()", name)
        super().__init__(calls, namespace, (name,), codec, limit)
        (self._name,) = self._stored

    @property
    def _part(self) -> PartProxy:
        return self._calls.part.within(self._limit)

    async def put(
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

        Args:
            value: The job's payload. It must have the queue's type, or be JSON-serializable or bytes.
            priority: Jobs with a higher priority are taken first.
            delay: The minimum time before a worker gets the job.
            attempts: How many times the job may fail before it becomes a dead letter.
            ttl: The time after which the job expires: it is deleted, and no longer given to a worker.
            idempotency_key: Makes it safe to retry this call after an unknown outcome. If one of the cluster's last
                25,000 puts with a key had this queue and key, its job's number is returned, and no job is added.
            at: The date before which no worker gets the job, by the leader's clock. Use it instead of `delay`.
        """
        put = checked_put(self._codec.encode("put()", value), priority, delay, attempts, ttl, idempotency_key)
        if at is None:
            return await self._calls.put(self._name, put, self._limit)
        return await self._part.call(Queues.put_job_at, self._name, put, checked_date(at, delay, put))

    async def done(self, receipt: Receipt, *, late: bool = False) -> bool:
        """Like `Job.done`, for a job that another process has taken. `receipt` is that job's `receipt`."""
        numbers = list_of("done()", receipt, int)
        if len(numbers) != len(Receipt._fields):
            raise InvalidArgument(f"done(): expected the receipt of a job, not {repr(receipt)[:200]}")
        return await self._calls.done(self._name, Receipt(*numbers), self._part.caller.limit(self._limit), late)

    async def counts(self) -> Counts:
        """Returns the numbers of `waiting`, `delayed`, `taken` and `dead` jobs, and of `workers`.

        Raises:
            Refused: The queue has never been used.
        """
        return await self._part.call(Queues.counts, self._name)

    async def jobs(
        self, state: JobState = "waiting", *, after: int = 0, limit: int | None = MAX_PAGE_ITEMS
    ) -> list[JobInfo]:
        """Returns one page of the jobs in a state, in the order of their numbers.

        Args:
            state: `"waiting"`, `"delayed"`, `"taken"` (running) or `"dead"`.
            after: The number of the last job on the previous page.
            limit: The size of the page, or None for all jobs. A shorter page is the last.

        Raises:
            Refused: The queue has never been used.
        """
        state, most = _state_of("jobs()", state), wanted(limit)
        _check_number("after", after)
        found: list[JobInfo] = []
        has_more = True
        while has_more and len(found) < most:
            page, has_more = await self._part.call(Queues.job_page, self._name, state, after, page_size(most, found))
            found += map(self._info_of, page)
            after = page[-1].number if page else after
        return found

    async def job(self, number: int) -> JobInfo | None:
        """Returns the job with this number, or None if it is done, removed or expired."""
        found = await self._part.call(Queues.job_numbered, self._name, number)
        return None if found is None else self._info_of(found)

    async def dead_letters(self, *, after: int = 0, limit: int | None = MAX_PAGE_ITEMS) -> list[Letter]:
        """Returns one page of the dead letters. `after` and `limit` work as in `jobs`."""
        jobs = await self.jobs("dead", after=after, limit=limit)
        return [Letter(job.number, job.value, job.attempts, job.reason) for job in jobs]

    def _info_of(self, job: Listed) -> JobInfo:
        value = self._value_of(job.data)
        return JobInfo(job.number, value, job.state, job.priority, job.taken, job.attempts, job.reason)

    def _value_of(self, data: bytes) -> Any:
        try:
            return self._codec.decode("job", data)
        except WrongType:
            return value_of(data)

    async def revive(self, number: int) -> bool:
        """Returns a dead letter to the queue as if it were new. Returns False if no dead letter has this number."""
        return await self._part.call(Queues.revive, self._name, number)

    async def remove(self, number: int) -> bool:
        """Deletes a job, even if a worker has it. Returns False if no job has this number."""
        return await self._part.call(Queues.remove, self._name, number)

    async def purge(self, *states: JobState) -> int:
        """Deletes the jobs in these states, by default `"waiting"` and `"delayed"`. Returns how many it has deleted.

        Jobs that are put after the purge has started stay. A large purge takes several commands, so it is not atomic.
        """
        chosen = [_state_of("purge()", state) for state in states or ("waiting", "delayed")]
        total, up_to = 0, None
        while True:
            count, up_to = await self._part.call(Queues.purge_jobs, self._name, chosen, up_to)
            total += count
            if count < MAX_JOBS_PER_COMMAND:
                return total

    async def delete(self) -> None:
        """Deletes the queue with all its jobs."""
        while await self._part.call(Queues.delete, self._name):
            pass

    async def expire(self, ttl: Duration | None) -> None:
        """Deletes the queue with all its jobs after `ttl`, unless you call this again before. None cancels it.

        The queue need not exist yet. It is not deleted while one of its jobs is running.
        """
        await self._part.call(Queues.expire_queue, self._name, None if ttl is None else time_of("ttl", ttl))


class QueueGroup[V = Any](Consumer[V]):
    """Takes jobs from several queues, with one wait for all of them. `job.queue` tells where a job came from.

    Example:
        ```python
        await shared.queues(["urgent", "bulk"]).work(send)
        ```
    """

    def __init__(
        self,
        calls: QueueCalls,
        namespace: Namespace,
        names: Iterable[str],
        codec: ValueCodec[V],
        limit: Timeout,
        round_robin: bool,
    ) -> None:
        self.names = tuple(dict.fromkeys(list_of("queues()", names, str)))
        if not 1 <= len(self.names) <= MAX_QUEUES_PER_WORKER:
            raise InvalidArgument(f"queues(): expected 1 to {MAX_QUEUES_PER_WORKER:,} names, not {len(self.names):,}")
        super().__init__(calls, namespace, self.names, codec, limit, bool(round_robin))


async def list_queues(
    part: PartProxy, namespace: Namespace, prefix: str, after: str | None, limit: int | None
) -> list[QueueStats]:
    """Returns one page of the queues in a namespace."""
    found = await by_name(part, Queues.queue_page, namespace, prefix, after, limit)
    return [one._replace(name=namespace.local(one.name)) for one in found]


def _state_of(where: str, state: object) -> JobState:
    for known in STATES:
        if known == state:
            return known
    raise InvalidArgument(
        f"{where}: the state must be 'waiting', 'delayed', 'taken' (for running jobs) or 'dead', not {state!r}"
    )


def _check_number(where: str, number: object) -> None:
    if isinstance(number, bool) or not isinstance(number, int) or number < 0:
        raise InvalidArgument(f"{where}={number!r}: expected the number of a job, or 0 for the first page")
