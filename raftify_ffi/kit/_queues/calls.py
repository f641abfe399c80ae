"""Sends a client's queue operations. Concurrent ones for the same queue are batched (`_calls/batcher.py`)."""

import asyncio
import copy
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from ..._calls.batcher import RETRY_ALONE, ByName
from ..._client.repeat import Repeater
from ..._errors import QuotaExceeded, RaftError
from ..._ffi.event_queue import Answer
from ..._ffi.timeouts import Timeout
from .._common.part import PartProxy
from .._common.releases import Releases
from .._common.retry import log_failure
from .._common.wait_queue import come_near
from .job_renewal import JobRenewal
from .messages import Batch, Delivery, Held, Put, Receipt, Taken, Taker, slot_of
from .state import Queues

#: A waiting worker keeps its place without a call for as long as its lease, within these bounds. It calls again after
#: half of that.
MIN_WAIT_S: Final = 5.0
WAIT_S: Final = 20.0


class Request(NamedTuple):
    """A worker's request for jobs: the arguments of `take_from_queues`."""

    queues: list[str]
    taker: Taker
    most: int = 1
    round_robin: bool = False
    direct: bool = False

    @property
    def is_simple(self) -> bool:
        """Whether `take` can serve it, which can be batched and exists in every library format."""
        return len(self.queues) == self.most == 1


class _Done(NamedTuple):
    """A finished job, and the deadline in seconds for reporting it to the cluster."""

    job: Held
    limit: float | None


class QueueCalls:
    """Sends the commands that enqueue, take, renew and complete jobs."""

    def __init__(self, part: PartProxy, releases: Releases) -> None:
        self.part = part
        self.releases = releases
        self._puts = ByName(self._put, part.caller.abandoned)
        self._takes = ByName(self._take, part.caller.abandoned, beside=self._puts)
        self._dones = ByName(self._done, part.caller.abandoned, beside=self._puts)
        self._renewals = ByName(self._renew, part.caller.abandoned)
        #: The answer of `Queues.listener` for a waiting slot, once one has arrived. It is the same for all slots.
        self._waiting: Answer | None = None
        self._native_renewals: Repeater[bool] | None = None

    async def put(self, queue: str, put: Put, limit: Timeout) -> int:
        return await self._puts.of((queue, limit)).ask(put, len(put.job.data) + len(put.idempotency_key or ""))

    async def take(self, request: Request) -> Batch:
        if not request.is_simple:
            return await self.part.call(Queues.take_from_queues, *request)
        (queue,), taker = request.queues, request.taker
        taken = await self._takes.of(queue).ask(taker)
        return Batch([] if taken is None else [Delivery(queue, taker.worker, taken)])

    async def assigned(self, part: PartProxy, request: Request, applied: int) -> Delivery | None:
        """Waits until a job is assigned to the worker, or its position in the wait queue expires. Returns the job if it
        was leased directly. `applied` comes from the worker's last `take`."""
        queue, worker = request.queues[0], request.taker.worker
        if not request.is_simple:
            states = part.watch(Queues.listener, slot_of(worker, 0))
            if self._waiting is not None:  # this saves the watch's first read, which costs a round of heartbeats
                states._known = copy.replace(self._waiting, index=applied)
            while (listener := await anext(states)).is_waiting:
                self._waiting = states._known
            return listener.delivery
        if (turn := await part.call(Queues.turn, queue, worker)) is not None:
            await come_near(*turn, lambda level: part.watch(Queues.head, queue, level))
            called = part.watch(Queues.is_called, queue, worker)
            while not await anext(called):
                pass
        return None

    def leave(self, request: Request) -> asyncio.Task[bool]:
        """Removes a worker from the wait queues and returns its jobs. It is retried for as long as the cluster would
        keep either for the worker. The task returns whether the cluster has confirmed it."""
        worker, within = request.taker.worker, self.part.within(max(request.taker.lease, WAIT_S))
        if request.is_simple:
            return self.releases.begin(_is_confirmed(lambda: within.call(Queues.leave, request.queues[0], worker)))
        return self.releases.begin(_is_confirmed(lambda: within.call(Queues.leave_queues, worker, request.most)))

    async def renew(self, queue: str, job: Held, renewal: JobRenewal, limit: Timeout) -> bool:
        """Renews the lease with the TTL that `renewal` has when its batch is sent."""
        return await self._renewals.of((queue, limit)).ask((job, renewal))

    async def native_renewals(self) -> Repeater[bool]:
        if self._native_renewals is None:
            self._native_renewals = await self.part.repeater(Queues.renew, "", 0, 0, 1.0)  # there is no such job
        return self._native_renewals

    async def done(self, queue: str, receipt: Receipt, limit: float | None, late: bool) -> bool:
        number, token, attempt = receipt
        was_held = await self._dones.of(queue).ask(_Done(Held(number, token), limit))
        if was_held or not late:
            return was_held
        return await self.part.within(limit).call(Queues.done_late, queue, number, attempt)

    async def _put(self, at: tuple[str, Timeout], puts: list[Put]) -> list[int]:
        queue, part = at[0], self.part.within(at[1])
        if any(put.ttl or put.idempotency_key for put in puts):
            return await part.call(Queues.put_jobs, queue, puts)
        if len(puts) == 1:
            return [await part.call(Queues.put, queue, *puts[0].job)]
        return await part.call(Queues.put_all, queue, [put.job for put in puts])

    async def _take(self, queue: str, takers: list[Taker]) -> list[Taken | None]:
        if len(takers) == 1:
            return [await self.part.call(Queues.take, queue, *takers[0])]
        try:
            return await self.part.call(Queues.take_all, queue, takers)
        except QuotaExceeded:
            return [RETRY_ALONE] * len(takers)  # the quota may still admit some of them

    async def _renew(self, at: tuple[str, Timeout], renewals: list[tuple[Held, JobRenewal]]) -> list[bool]:
        queue, jobs = at[0], [(job, renewal.ttl) for job, renewal in renewals]
        with self.part.within(at[1]).tracking_heartbeat() as (part, ended):
            for _, renewal in renewals:
                renewal.track(ended)
            if len(jobs) == 1:
                return [await part.call(Queues.renew, queue, *jobs[0][0], jobs[0][1])]
            # A cluster in library format 1 rejects this command. The renewals are then sent one by one.
            return await part.call_in_active_format(Queues.renew_jobs, queue, jobs)

    async def _done(self, queue: str, done: list[_Done]) -> list[bool]:
        limits = [one.limit for one in done if one.limit is not None]
        within = self.part.within(max(limits) if len(limits) == len(done) else None)
        if len(done) == 1:
            return [await within.call(Queues.done, queue, *done[0].job)]
        return await within.call(Queues.done_all, queue, [one.job for one in done])


async def _is_confirmed(call: Callable[[], Awaitable[None]]) -> bool:
    try:
        await call()
    except RaftError as error:
        log_failure("returning a worker's jobs", error, "their leases are left to expire")
        return False
    return True
