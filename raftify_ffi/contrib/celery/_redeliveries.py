"""The limit on redeliveries, which turns a task that keeps killing its worker into a dead letter.

A worker that dies takes all its tasks with it, and they are redelivered together. So that only the cause becomes a dead
letter, a task on its last delivery never shares a worker with another redelivered task.
"""

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Any
from weakref import WeakSet

from ... import kit
from ..._ffi.logs import package_logger
from ._distant import delivery_date, task_headers
from ._session import through_outages

Job = kit.Job[Any]

logger = package_logger("raftify.celery")


class Redeliveries:
    """Decides which redelivered tasks a channel accepts."""

    def __init__(self, limit: int | None) -> None:
        self._limit = limit
        #: The redelivered tasks that were accepted. They may have been settled since.
        self._suspects: WeakSet[Job] = WeakSet()
        #: The tasks because of which another one was returned.
        self._blocking: list[Job] = []

    def must_wait(self, held: Iterable[Job]) -> bool:
        """Returns whether a take would only get a task that must be returned again."""
        if self._blocking and set(self._blocking).isdisjoint(list(held)):
            self._blocking = []
        return bool(self._blocking)

    async def screen(self, jobs: list[Job], held: Iterable[Job]) -> list[Job]:
        """Returns the jobs to deliver. The others become dead letters, or return to their queues."""
        if self._limit is None or all(job.attempt == 1 for job in jobs):
            return jobs
        suspects = [job for job in list(held) if job in self._suspects]
        accepted, returned, last = [], [], self._limit + 1
        for job in jobs:
            if job.attempt == 1 or (headers := task_headers(job)) is None:
                accepted.append(job)
            elif job.attempt > last:
                await self._dead_letter(job, headers)
            elif delivery_date(headers) is not None:  # it will not run soon
                accepted.append(job)
            elif suspects and any(one.attempt == last for one in (job, *suspects)):
                returned.append(job)
            else:
                self._suspects.add(job)
                suspects.append(job)
                accepted.append(job)
        self._blocking = suspects if returned else []
        await asyncio.gather(*(job.release() for job in reversed(returned)))
        return accepted

    async def _dead_letter(self, job: Job, headers: dict[str, Any]) -> None:
        reason = f"{job.attempt - 1} deliveries were not acknowledged, and max_redeliveries is {self._limit}"
        was_held = await through_outages(partial(job.dead_letter, reason))
        if was_held:
            logger.error(
                "task %s[%s] is now a dead letter, because %s; after you have fixed the cause, requeue it with "
                "`raftify_cli queue revive URL %s %d`",
                *(headers["task"], headers.get("id"), reason, job.queue, job.number),
            )
