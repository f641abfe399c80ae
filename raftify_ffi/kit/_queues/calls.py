"""Sends a client's queue operations. Concurrent ones for the same queue are batched (`kit/_common/batcher.py`)."""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from ..._client.abandoned_batches import AbandonedBatches
from ..._errors import RaftError
from ..._ffi.timeouts import Timeout
from .._common.batcher import ByName
from .._common.part import Place, bounded
from .._common.releases import Releases
from .._common.retry import log_failure
from .state import Held, New, Queues, Taken, Taker

#: How long a waiting worker keeps its place without a call. It calls again after half of that.
WAIT_S: Final = 20.0


class _Done(NamedTuple):
    """A finished job, and the deadline in seconds for reporting it to the cluster."""

    job: Held
    limit: float


class QueueCalls:
    """Sends the commands that enqueue, take and complete jobs."""

    def __init__(self, place: Place, releases: Releases, abandoned: AbandonedBatches) -> None:
        self.place = place
        self.releases = releases
        self._puts = ByName(self._put, abandoned)
        self._takes = ByName(self._take, abandoned, beside=self._puts)
        self._dones = ByName(self._done, abandoned, beside=self._puts)

    async def put(self, queue: str, job: New, limit: Timeout) -> int:
        return await self._puts.of((queue, limit)).ask(job, len(job.data))

    async def take(self, queue: str, taker: Taker) -> Taken | None:
        return await self._takes.of(queue).ask(taker)

    def leave(self, queue: str, worker: str, lease: float) -> asyncio.Task[bool]:
        """Removes a worker from the wait queue and returns its job. It is retried for as long as the cluster would
        keep either for the worker. The task returns whether the cluster has confirmed it."""
        return self.releases.begin(self._leave(queue, worker, max(lease, WAIT_S)))

    async def _leave(self, queue: str, worker: str, limit: float) -> bool:
        try:
            await self.place.within(limit).call(Queues.leave, queue, worker)
        except RaftError as error:
            log_failure(error)
            return False
        return True

    async def done(self, queue: str, job: Held, limit: float) -> bool:
        return await self._dones.of(queue).ask(_Done(job, limit))

    async def _put(self, at: tuple[str, Timeout], jobs: list[New]) -> list[int]:
        queue, place = at[0], bounded(self.place, at[1])
        if len(jobs) == 1:
            return [await place.call(Queues.put, queue, *jobs[0])]
        return await place.call(Queues.put_all, queue, jobs)

    async def _take(self, queue: str, takers: list[Taker]) -> list[Taken | None]:
        if len(takers) == 1:
            return [await self.place.call(Queues.take, queue, *takers[0])]
        return await self.place.call(Queues.take_all, queue, takers)

    async def _done(self, queue: str, done: list[_Done]) -> list[bool]:
        within = self.place.within(max(one.limit for one in done))
        if len(done) == 1:
            return [await within.call(Queues.done, queue, *done[0].job)]
        return await within.call(Queues.done_all, queue, [one.job for one in done])
