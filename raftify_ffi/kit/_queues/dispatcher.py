"""The layer of `Queues` that moves jobs between their states, and assigns them to workers.

Idle workers are stored in the state, in FIFO order. A new job is assigned to the first of them, which must take it
before its own wait expires. So a dead worker delays a job by no more than that time.

That second command proves that the worker is alive, so that a dead one uses up no attempt. A job that can spare attempts
skips it: it is leased directly, and reaches the worker through its watch.
"""

from typing import Annotated, ClassVar, Final

from ... import query
from ..._classes.definition.costs import reserve_result
from ..._classes.definition.format_markers import Added
from ..._formats import JOB_TABLE_FORMAT
from .._common.wait_queue import head_moved, head_of
from .deadlines import DUE, Deadline
from .job_store import JOBS_PER_ALARM, JobStore, job_alarm
from .job_table import DEAD, DELAYED, TAKEN, WAITING, Record
from .messages import Delivery, Level, Listener, Taken

#: The prefix of the alarm that ends a wait in `take_from_queues`.
LISTENER_ALARM_PREFIX: Final = "listener "
#: A job is leased directly only if it has this many attempts left, and is small enough for the result of a watch.
_MIN_DIRECT_ATTEMPTS: Final = 1000
_MAX_DIRECT_BYTES: Final = 1 << 16


class Dispatcher(JobStore):
    """The state transitions of jobs and waiting workers."""

    _UNMEASURED: ClassVar[tuple[str, ...]] = ("_listening_slots", "_direct_leases", "_skipped_jobs")

    #: The queues in which each waiting slot of `take_from_queues` waits.
    _listening_slots: Annotated[dict[str, tuple[str, ...]], Added(2, dict)]
    #: The lengths of the leases of those waiting slots that accept a direct lease.
    _direct_leases: Annotated[dict[str, float], Added(2, dict)]
    #: The last command in which workers have met expired jobs, and how many of them it has deleted.
    _skipped_jobs: Annotated[tuple[int, int], Added(2, lambda: (0, 0))]

    # ---- jobs --------------------------------------------------------------------------------------------------------

    def _on_deadline(self, deadline: Deadline) -> None:
        """A job that expires while it has a worker is left to that worker. `_wait` deletes it if it returns."""
        queue = deadline.queue
        if (job := self._job_in(queue, deadline.number, DELAYED, WAITING)) is not None:
            self._extract_job(queue, job)
            if deadline.purpose == DUE:
                self._wait(queue, job)
            else:
                self._forget_job(queue, job)

    def _wait(self, queue: str, job: Record, delay: float = 0.0, *, first: bool = False) -> None:
        """Makes a new or extracted job wait for its delay to pass, or for a worker."""
        if self.jobs.ends:
            self._begin_migration()
        if job.expires and self._has_expired(job):
            self._forget_job(queue, job)
            return
        if delay:
            self._insert_job(queue, job, DELAYED, delay=delay)
            return
        if not (first and job.ready_at):
            job.ready_at = int(self.raft.now * 1000)
        if (worker := self.idle.first(queue)) is None:
            self._insert_job(queue, job, WAITING, first=first)
            return
        lease = None
        if queue in self._listening_slots.get(worker, ()):
            self._busy_slots[worker], lease = queue, self._direct_leases.get(worker)
        self._leave_idle(queue, worker)
        job.worker = worker
        if lease is not None and _may_be_leased_directly(job):
            job.taken, job.token = job.taken + 1, self.raft.index
            self.alarms.cancel(LISTENER_ALARM_PREFIX + worker)
            self.alarms._set(job_alarm(queue, job.number), lease)
        self._insert_job(queue, job, TAKEN)

    def _next(self, queue: str) -> Record | None:
        """Returns the next waiting job, after deleting expired ones. A command deletes only a limited number of those.
        It then returns None although the queue is not empty, and the worker must ask again."""
        while (job := self._head_job(queue)) is not None and job.expires and self._has_expired(job):
            index, skipped = self._skipped_jobs
            if index == self.raft.index and skipped >= JOBS_PER_ALARM:
                return None
            self._skipped_jobs = self.raft.index, skipped + 1 if index == self.raft.index else 1
            self._delete_job(queue, job)
        return job

    def _job_of_worker(self, queue: str, worker: str) -> Record | None:
        """Returns the job that a worker has, unless it has expired before the worker could fetch it."""
        number = self.busy.get(queue, worker)
        job = None if number is None else self._job_in(queue, number, TAKEN)
        if job is not None and not job.token and self._has_expired(job):
            self._delete_job(queue, job)
            return None
        return job

    def _lease_job(self, queue: str, job: Record, worker: str, lease: float) -> Taken:
        """Gives a worker a waiting job, or the job that it has."""
        if not job.token:
            if job.state == WAITING or self.raft._format >= JOB_TABLE_FORMAT:
                self._extract_job(queue, job)
            job.taken, job.worker, job.token = job.taken + 1, worker, self.raft.index
            self._insert_job(queue, job, TAKEN)
        self.alarms._set(job_alarm(queue, job.number), lease)
        return Taken(job.number, job.data, job.token, job.taken)

    def _retry(self, queue: str, job: Record, reason: str, delay: float = 0.0, *, first: bool = False) -> None:
        if job.taken >= job.attempts:
            self._bury(queue, job, reason)
            return
        self._extract_job(queue, job)
        job.worker, job.token, job.reason = "", 0, reason
        self._wait(queue, job, delay, first=first)

    def _bury(self, queue: str, job: Record, reason: str) -> None:
        self._extract_job(queue, job)
        job.worker, job.token, job.reason = "", 0, reason
        self._keep_forever(job)
        self._insert_job(queue, job, DEAD)

    def _delete_job(self, queue: str, job: Record) -> None:
        self._extract_job(queue, job)
        self._forget_job(queue, job)

    def _held_job(self, queue: str, number: int, token: int) -> Record | None:
        """Returns the job if `token` is the fencing token of its current worker."""
        job = self._job_in(queue, number, TAKEN)
        return job if job is not None and token != 0 and job.token == token else None

    # ---- waiting workers ---------------------------------------------------------------------------------------------

    @query
    def is_called(self, queue: str, worker: str) -> bool:
        """Returns whether a job has been assigned to a waiting worker."""
        return self.busy.has(queue, worker)

    @query
    def listener(self, slot: str) -> Listener:
        """Returns whether the first slot of a `take_from_queues` call is still waiting, or else its leased job."""
        if (queue := self._busy_slots.get(slot)) is not None:
            job = self._job_in(queue, self.busy.get(queue, slot) or 0, TAKEN)
            if job is not None and job.token:
                reserve_result("a job", 1, len(job.data))
                return Listener(False, Delivery(queue, slot, Taken(job.number, job.data, job.token, job.taken)))
        return Listener(slot in self._listening_slots)

    @query
    def turn(self, queue: str, worker: str) -> tuple[int, int] | None:
        """Returns the positions of this worker and of the first one in the wait queue. Returns None if the worker is no
        longer waiting, because it was assigned a job or its wait expired."""
        place = self.idle.get(queue, worker)
        return None if place is None else (place, self.head(queue, 0))

    @query
    def head(self, queue: str, level: Level) -> int:
        """Returns the position of the first waiting worker, rounded down to a multiple of 2 ** level. Workers far back
        in the wait queue watch this."""
        first = self.idle.first(queue)
        place = (1 << 62) if first is None else self.idle.get(queue, first) or 0
        return place >> level << level

    def _join_idle(self, queue: str, worker: str) -> None:
        self._use_queue(queue)
        if not self.idle.has(queue, worker):
            head = head_of(self, queue)
            self.last_place += 1
            self.idle.put(queue, worker, self.last_place)
            head_moved(self, queue, head)

    def _leave_idle(self, queue: str, worker: str) -> None:
        """Removes a worker from the wait queue, if it is there. A slot leaves all its queues."""
        if queue in self._listening_slots.get(worker, ()):
            self._stop_listening(worker)
            return
        head = head_of(self, queue)
        self.idle.pop(queue, worker)
        head_moved(self, queue, head)

    def _stop_listening(self, slot: str) -> None:
        self._direct_leases.pop(slot, None)
        for queue in self._listening_slots.pop(slot, ()):
            self.raft._changes("listener", slot)
            self._leave_idle(queue, slot)


def _may_be_leased_directly(job: Record) -> bool:
    """A job with a TTL is excluded, because it could expire on its way to a paused worker."""
    return job.attempts - job.taken >= _MIN_DIRECT_ATTEMPTS and len(job.data) <= _MAX_DIRECT_BYTES and not job.expires
