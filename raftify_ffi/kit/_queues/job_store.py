"""The layer of `Queues` that stores jobs and keeps their deadlines. `dispatcher.py` decides what happens to them.

Library format 1 keeps jobs in `LinkedJobs`, and format 2 in a `JobTable`. Converting a large backlog in one step would
block every node. So after an upgrade a job is in either of them, and an alarm moves the old ones in batches.

A job changes its state by `_extract_job`, followed by `_insert_job` or `_forget_job`.
"""

import heapq
from collections.abc import Iterator
from operator import attrgetter
from typing import Annotated, ClassVar, Final

from ..._capacity.ledger import text_size
from ..._classes.definition.format_markers import Added
from ..._formats import JOB_TABLE_FORMAT
from .._common.rows import CountedRows, pair
from .deadlines import DUE, EXPIRES, Deadline, Deadlines, has_passed
from .job_table import DEAD, DELAYED, RETURNED_ORDER, TAKEN, WAITING, JobTable, Record
from .linked_jobs import Jobs, Lines, LinkedJobs, Numbers
from .timers import Timers

#: The prefix of the alarm for a job's lease. Library format 1 uses it for delays too.
JOB_ALARM_PREFIX: Final = "job "
#: The alarms that start pending deadlines, that handle passed ones, and that move jobs into the table.
_START_ALARM: Final = "_start job deadlines"
_DEADLINE_ALARM: Final = "_job deadlines"
_MIGRATION_ALARM: Final = "_migrate jobs"
#: The alarm for jobs that are due at a date. Alarms do not count time without a leader, and clocks can be set, so it
#: checks the dates at this interval.
_DATE_ALARM: Final = "_job dates"
_DATE_CHECK_INTERVAL_S: Final = 10.0
#: How many jobs each of these alarms handles before it lets other commands run.
JOBS_PER_ALARM: Final = 500
#: The memory for a queue and for a worker in all fields, apart from their names.
_QUEUE_BYTES: Final = 400
_WORKER_BYTES: Final = 450


class _Workers(CountedRows[str, int]):
    def _item_size(self, row: str, key: str, value: int) -> int:
        return _WORKER_BYTES + text_size(row, key)


class Idle(_Workers):
    """Waiting workers by queue, each with its position. Later workers have a higher one."""


class Busy(_Workers):
    """The numbers of the jobs that workers have, by queue and worker."""


class JobStore(Timers):
    """The jobs and workers of all queues."""

    _UNMEASURED: ClassVar[tuple[str, ...]] = ("priorities", "_busy_slots")

    #: Has a key for each queue that has had a job or a worker. The value belongs to `LinkedJobs`: the priorities of
    #: the waiting jobs, in ascending order.
    priorities: dict[str, tuple[int, ...]]
    #: The number of the newest job, and the position of the last worker to start waiting.
    last: int
    last_place: int
    jobs: Jobs
    waiting: Lines
    dead: Numbers
    #: Waiting workers. A queue never has both waiting workers and waiting jobs.
    idle: Idle
    busy: Busy
    #: The queue whose job each slot of `take_from_queues` has.
    _busy_slots: Annotated[dict[str, str], Added(2, dict)]
    _job_table: Annotated[JobTable, Added(2, JobTable)]
    _job_deadlines: Annotated[Deadlines, Added(2, Deadlines)]
    #: The last index that a time report is known to have covered, and the index at which `_START_ALARM` was set. The
    #: latter is 0 while that alarm is not set.
    _reported_index: Annotated[int, Added(2, int)]
    _unreported_index: Annotated[int, Added(2, int)]

    def __init__(self) -> None:
        super().__init__()
        self.priorities, self.last, self.last_place = {}, 0, 0
        self.jobs, self.waiting, self.dead = Jobs(), Lines(), Numbers()
        self.idle, self.busy = Idle(), Busy()

    def _finish_loading(self) -> Iterator[None]:
        yield from super()._finish_loading()
        for queue in self.priorities:
            self._index_queue(queue)
            yield

    def _is_used_queue(self, queue: str) -> bool:
        return queue in self.priorities

    def _use_queue(self, queue: str) -> None:
        if queue not in self.priorities:
            self.priorities[queue] = ()
            self._index_queue(queue)

    def _index_queue(self, queue: str) -> None:
        self._queue_names.include(queue)
        self._queue_sizes.add(queue, queue_size(queue))

    def _forget_queue(self, queue: str) -> None:
        if self.priorities.pop(queue, None) is not None:
            self._queue_sizes.add(queue, -queue_size(queue))
        if queue not in self._timers_per_queue:
            self._queue_names.discard(queue)

    # ---- reading -----------------------------------------------------------------------------------------------------

    def _job_in(self, queue: str, number: int, *states: int) -> Record | None:
        """Returns the job if it is in one of these states."""
        for state in states:
            if (job := self._job_table.get(queue, number, state)) is not None:
                return job
        job = LinkedJobs(self).get(queue, number) if self.jobs.ends else None
        return job if job is not None and job.state in states else None

    def _find_job(self, queue: str, number: int) -> Record | None:
        return self._job_in(queue, number, TAKEN, WAITING, DELAYED, DEAD)

    def _head_job(self, queue: str) -> Record | None:
        """Returns the waiting job that is taken next."""
        new = self._job_table.head(queue)
        old = LinkedJobs(self).head(queue) if self.waiting.ends else None
        if old is None or new is None:
            return old or new
        return new if (new.priority, new.order < RETURNED_ORDER) > (old.priority, False) else old

    def _scan_jobs(self, queue: str, state: int, after: int) -> Iterator[Record]:
        """Yields the jobs in a state with a number above `after`, in ascending order. They must not change meanwhile."""
        if not (count := self._count_jobs(queue)[state]):
            return iter(())
        new = self._job_table.scan(queue, state, after)
        if not self.jobs.count(queue) or (state != TAKEN and count == self._job_table.count(queue, state)):
            return new
        return heapq.merge(new, LinkedJobs(self).scan(queue, state, after), key=attrgetter("number"))

    def _count_jobs(self, queue: str) -> list[int]:
        """Returns the numbers of a queue's jobs, by state."""
        table = self._job_table
        counts = [*(table.count(queue, state) for state in (WAITING, DELAYED, DEAD)), self.busy.count(queue)]
        if old := self.jobs.count(queue):
            waiting, dead = LinkedJobs(self).count_waiting(queue), self.dead.count(queue)
            taken = sum(self.jobs.has(queue, self.busy.get(queue, worker) or 0) for worker in self.busy.keys(queue))
            counts[WAITING] += waiting
            counts[DELAYED] += old - waiting - dead - taken
            counts[DEAD] += dead
        return counts

    def _has_expired(self, job: Record) -> bool:
        return bool(job.expires) and has_passed(job.expires, self.alarms.passed)

    # ---- writing -----------------------------------------------------------------------------------------------------

    def _insert_job(self, queue: str, job: Record, state: int, *, first: bool = False, delay: float = 0.0) -> None:
        job.state, moment = state, self.raft
        if state == TAKEN:
            moment._changes("is_called", queue, job.worker)
            self.busy.put(queue, job.worker, job.number)
        if moment._format < JOB_TABLE_FORMAT:
            LinkedJobs(self).insert(queue, job, first=first)
            if delay:
                self.alarms._set(job_alarm(queue, job.number), delay)
            return
        if delay:
            job.due = self._add_deadline(DUE, queue, job.number, delay)
        self._job_table.insert(queue, job, first=first)

    def _insert_dated_job(self, queue: str, job: Record, date: float) -> None:
        job.due = self._job_deadlines.add_date(queue, job.number, date)
        self._insert_job(queue, job, DELAYED)
        self.alarms._set_early(_DATE_ALARM, self._next_date_check())

    def _extract_job(self, queue: str, job: Record) -> None:
        if job.due:
            self._cancel_deadline(job.due, DUE, job.number)
            job.due = b""
        elif job.state in (TAKEN, DELAYED):
            self.alarms.cancel(job_alarm(queue, job.number))
        if job.state == TAKEN:
            self.raft._changes("is_called", queue, job.worker)
            self.busy.pop(queue, job.worker)
            if self._busy_slots.get(job.worker) == queue:
                self.raft._changes("listener", job.worker)
                del self._busy_slots[job.worker]
        if not (self.jobs.ends and self.jobs.has(queue, job.number)):
            self._job_table.extract(queue, job)
            return
        LinkedJobs(self).extract(queue, job)
        if self.raft._format >= JOB_TABLE_FORMAT:
            LinkedJobs(self).forget(queue, job)
            self._begin_migration()

    def _forget_job(self, queue: str, job: Record) -> None:
        if job.expires:
            self._keep_forever(job)
        elif self.jobs.ends:
            LinkedJobs(self).forget(queue, job)

    def _keep_forever(self, job: Record) -> None:
        """Removes the TTL of an extracted job."""
        if job.expires:
            self._cancel_deadline(job.expires, EXPIRES, job.number)
            job.expires = b""

    def on_alarm(self, name: str) -> None:
        if name == _START_ALARM:
            self._reported_index, self._unreported_index = self._unreported_index, 0
            self._start_deadlines(JOBS_PER_ALARM)
            if self._job_deadlines.has_pending:
                self._request_report()
        elif name == _DEADLINE_ALARM:
            try:
                for _ in range(JOBS_PER_ALARM):
                    if (deadline := self._job_deadlines.pop_passed(self.alarms.passed)) is None:
                        break
                    self._on_deadline(deadline)
            finally:
                self._set_deadline_alarm()
        elif name == _DATE_ALARM:
            self._pass_dates()
        elif name == _MIGRATION_ALARM:
            self._migrate_jobs()
        else:
            super().on_alarm(name)

    # ---- deadlines ---------------------------------------------------------------------------------------------------

    def _on_deadline(self, deadline: Deadline) -> None:
        raise NotImplementedError

    def _add_deadline(self, purpose: int, queue: str, number: int, seconds: float) -> bytes:
        if not self._unreported_index:
            self._request_report()
        return self._job_deadlines.begin(purpose, queue, number, seconds)

    def _cancel_deadline(self, when: bytes, purpose: int, number: int) -> None:
        self._job_deadlines.cancel(when, purpose, number)
        if not self._job_deadlines.count:
            self.alarms.cancel(_DEADLINE_ALARM)
            self.alarms.cancel(_DATE_ALARM)

    def _request_report(self) -> None:
        self._unreported_index = self.raft.index
        self.alarms._set(_START_ALARM, 0.0)

    def _start_deadlines(self, limit: int) -> None:
        """Starts pending deadlines, and updates their jobs. No job may be extracted at this point."""
        started = self._job_deadlines.start(self._reported_index, self.alarms.passed, limit)
        for when, purpose, number, queue in started:
            if (job := self._find_job(queue, number)) is not None:
                job.due, job.expires = (when, job.expires) if purpose == DUE else (job.due, when)
                self._job_table.update(queue, job)
        if started:
            self._set_deadline_alarm()

    def _set_deadline_alarm(self) -> None:
        left = self._job_deadlines.next_in(self.alarms.passed)
        # Setting an alarm that waits for the next report again would make it wait for a later one.
        if left is not None and _DEADLINE_ALARM not in self.alarms.fresh:
            if left > 0:
                self.alarms._set_early(_DEADLINE_ALARM, left)
            else:
                self.alarms._set(_DEADLINE_ALARM, 0.0)

    def _pass_dates(self) -> None:
        for _ in range(JOBS_PER_ALARM):
            if (first := self._job_deadlines.first_date()) is None:
                return
            if first[0] > self.raft.now:
                self.alarms._set_early(_DATE_ALARM, self._next_date_check())
                return
            self._on_deadline(first[1])
        self.alarms._set(_DATE_ALARM, 0.0)

    def _next_date_check(self) -> float:
        """Returns at least a millisecond, because a shorter alarm might fire again in the same command."""
        first = self._job_deadlines.first_date()
        assert first is not None
        return min(max(first[0] - self.raft.now, 0.001), _DATE_CHECK_INTERVAL_S)

    # ---- leaving library format 1 ------------------------------------------------------------------------------------

    def _begin_migration(self) -> None:
        alarms = self.alarms
        if (
            self.raft._format >= JOB_TABLE_FORMAT
            and _MIGRATION_ALARM not in alarms.fresh
            and _MIGRATION_ALARM not in alarms.times
        ):
            alarms._set(_MIGRATION_ALARM, 0.0)

    def _migrate_jobs(self) -> None:
        """Moves a batch of jobs into the table. They keep their alarms. Each line is moved from its end, so that the
        rest of it is always ahead."""
        old = LinkedJobs(self)
        for _ in range(JOBS_PER_ALARM):
            if not self.jobs.ends:
                for rows in (self.jobs, self.waiting, self.dead):
                    rows.items.clear()  # frees the table, which never shrinks otherwise
                    rows.ends.clear()
                return
            queue, job = old.last()
            old.extract(queue, job)
            old.forget(queue, job)
            job.ready_at = int(self.raft.now * 1000)
            self._job_table.insert(queue, job, is_migrated=True)
        self._begin_migration()


def queue_size(queue: str) -> int:
    return _QUEUE_BYTES + 2 * text_size(queue)


def job_alarm(queue: str, number: int) -> str:
    return JOB_ALARM_PREFIX + pair(queue, str(number))
