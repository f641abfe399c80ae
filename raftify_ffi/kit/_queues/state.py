"""The state machine for job queues.

A job waits for a worker, for its delay to pass, or, as a dead letter, for an operator. A worker that takes a job gets a
lease on it. If the worker neither finishes the job nor renews the lease in time, the next worker gets the job.

Idle workers are stored in the state too, in FIFO order. A new job is assigned to the first of them, which must take it
before its own wait expires. So a dead worker delays a job by no more than that time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import chain, islice
from typing import Annotated, ClassVar, Final, Literal, NamedTuple

from msgspec import Meta

from ... import Refused, command, query
from ..._legacy.format_1_messages import message_in
from ..._replicated.formats import Added, added_in
from .._common.lengths import MAX_NAME_CHARS, check_length, check_name
from .._common.rows import pair, unpair
from .._common.values import Seconds
from .._common.wait_queue import head_moved, head_of
from .deadlines import DUE, EXPIRES, Deadline
from .job_store import JOB_ALARM_PREFIX, JOBS_PER_ALARM, JobStore, job_alarm
from .job_table import DEAD, DELAYED, TAKEN, WAITING, Record
from .linked_jobs import LinkedJobs
from .timers import MAX_PAGE_ITEMS, Attempts, PageSize, Timer

#: The maximum number of jobs that one command takes or deletes. The application is blocked while it runs.
MAX_JOBS_PER_COMMAND: Final = 1000
#: The maximum number of queues from which a worker takes jobs.
MAX_QUEUES_PER_WORKER: Final = 1000
#: A batch or a page ends with the job at which its payloads reach this size.
_MAX_REPLY_BYTES: Final = 1 << 20
#: The prefixes of alarm names for workers that wait with `take` and with `take_from_queues`.
_WORKER_ALARM_PREFIX: Final = "worker "
_LISTENER_ALARM_PREFIX: Final = "listener "

JobState = Literal["waiting", "delayed", "taken", "dead"]
STATES: Final[dict[JobState, int]] = {"waiting": WAITING, "delayed": DELAYED, "taken": TAKEN, "dead": DEAD}
_STATE_NAMES: Final = {state: name for name, state in STATES.items()}
BatchSize = Annotated[int, Meta(ge=1, le=MAX_JOBS_PER_COMMAND)]
Delay = Annotated[float, Meta(ge=0, le=1e9)]
Level = Annotated[int, Meta(ge=0, le=62)]
#: A worker's name. Workers use a new one for each job.
Worker = Annotated[str, Meta(min_length=1)]


class Taken(NamedTuple):
    """A job as it is returned to its worker."""

    number: int
    data: bytes
    token: int
    #: How many times it has been taken, including this time.
    taken: int


class New(NamedTuple):
    """A job to enqueue: the arguments of `put`."""

    data: bytes
    priority: int = 0
    delay: Delay = 0.0
    attempts: Attempts = 5


class Delivery(NamedTuple):
    """A job from `take_from_queues`."""

    queue: str
    #: The worker name under which the job is held (`slot_of`).
    worker: str
    job: Taken


class Taker(NamedTuple):
    """A worker's request for a job: the arguments of `take`."""

    worker: Worker
    lease: Seconds
    wait: Delay = 0.0


class Held(NamedTuple):
    """A job that a worker has."""

    number: int
    token: int


class Dead(NamedTuple):
    """A dead letter: a job that is no longer given to workers."""

    number: int
    data: bytes
    taken: int
    reason: str


class Listed(NamedTuple):
    """A job in a listing."""

    number: int
    data: bytes
    state: JobState
    priority: int
    taken: int
    attempts: int
    reason: str


class QueueStats(NamedTuple):
    """A queue in a listing, with the numbers of `Counts`."""

    name: str
    waiting: int
    delayed: int
    taken: int
    dead: int
    workers: int
    #: When the oldest waiting job became ready, in seconds since 1970. None if no job is waiting, or the cluster is
    #: still in library format 1.
    oldest_at: float | None


class Totals(NamedTuple):
    """The numbers of queues, of timers that will fire again, and of jobs in all queues."""

    queues: int
    timers: int
    waiting: int
    delayed: int
    taken: int
    dead: int


class Counts(NamedTuple):
    """The numbers of jobs in a queue, and the number of workers, busy or idle."""

    waiting: int
    delayed: int
    taken: int
    dead: int
    workers: int

    @property
    def idle(self) -> int:
        """The number of workers that are waiting for a job."""
        return max(0, self.workers - self.taken)


class Queues(JobStore):
    """The state machine behind `Queue` and `Timers`. A queue is created by its first job, worker or timer."""

    #: The queries for which commands report exactly which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("is_called", "head", "is_listening"))

    #: The queues in which each waiting slot of `take_from_queues` waits.
    _listening_slots: Annotated[dict[str, tuple[str, ...]], Added(2, dict)]
    #: The last command in which workers have met expired jobs, and how many of them it has deleted.
    _skipped_jobs: Annotated[tuple[int, int], Added(2, lambda: (0, 0))]

    # ---- for producers -----------------------------------------------------------------------------------------------

    @command
    def put(self, queue: str, data: bytes, priority: int = 0, delay: Delay = 0.0, attempts: Attempts = 5) -> int:
        """Adds a job to a queue, and returns its number. `data` is the value encoded as MessagePack.

        Call this from your own command to enqueue a job atomically with its other changes.
        """
        self._check_queue_name(queue)
        return self._put(queue, New(data, priority, delay, attempts))

    @command
    def put_all(self, queue: str, jobs: list[New]) -> list[int]:
        """Puts several jobs into a queue."""
        self._check_queue_name(queue, len(jobs))
        return [self._put(queue, job) for job in jobs]

    @added_in(2)
    @command
    def put_expiring(self, queue: str, jobs: list[tuple[New, Seconds | None]]) -> list[int]:
        """Puts several jobs into a queue, each with its TTL. No worker gets a job after that time."""
        self._check_queue_name(queue, len(jobs))
        return [self._put(queue, job, ttl) for job, ttl in jobs]

    def _check_queue_name(self, queue: str, copies: int = 1) -> None:
        if len(queue) > MAX_NAME_CHARS:
            check_name(self, "queue name", queue, exists=self._has_queue(queue), copies=copies)

    def _put(self, queue: str, new: New, ttl: float | None = None) -> int:
        data, priority, delay, attempts = new
        self.last = number = self.last + 1
        self._use_queue(queue)
        job = Record(number, data, attempts, priority=priority)
        if ttl is not None and self.raft._format >= 2:
            job.expires = self._add_deadline(EXPIRES, queue, number, ttl)
        self._wait(queue, job, delay)
        if (job.due or job.expires) and self._job_deadlines.count > JOBS_PER_ALARM:
            self._start_deadlines(bool(job.due) + bool(job.expires))  # the alarm alone would fall behind producers
        return number

    def on_timer(self, timer: Timer) -> int:
        last = self._find_job(timer.queue, timer.job)
        if last is not None and not last.taken and last.data == timer.data:
            return timer.job  # the previous job is still waiting, and covers this firing too
        return self._put(timer.queue, New(timer.data, timer.priority, 0.0, timer.attempts))

    def _may_still_run(self, queue: str, number: int) -> bool:
        return self._job_in(queue, number, TAKEN, WAITING, DELAYED) is not None

    # ---- for workers -------------------------------------------------------------------------------------------------

    @command(frees_space=True)
    def take(self, queue: str, worker: Worker, lease: Seconds, wait: Delay = 0.0) -> Taken | None:
        """Gives the worker the next job. If there is none, the worker joins the wait queue for `wait` seconds, and
        calls again once `is_called` is true. A worker that already has a job gets the same one, with a new lease."""
        taker = Taker(worker, lease, wait)
        self._check_takers(queue, [taker])
        return self._take(queue, taker)

    @command(frees_space=True)
    def take_all(self, queue: str, takers: list[Taker]) -> list[Taken | None]:
        """Gives each of these workers a job, as `take` does."""
        self._check_takers(queue, takers)
        return [self._take(queue, taker) for taker in takers]

    def _check_takers(self, queue: str, takers: list[Taker]) -> None:
        self._check_queue_name(queue, len(takers))
        for worker, _, _ in takers:
            if len(worker) > MAX_NAME_CHARS and not (self.busy.has(queue, worker) or self.idle.has(queue, worker)):
                check_length(self, "worker name", worker)

    def _take(self, queue: str, taker: Taker) -> Taken | None:
        worker, lease, wait = taker
        self.alarms.cancel(_WORKER_ALARM_PREFIX + pair(queue, worker))
        if (job := self._job_of_worker(queue, worker) or self._next(queue)) is not None:
            return self._lease_job(queue, job, worker, lease)
        if wait and self._head_job(queue) is None:
            self._join_idle(queue, worker)
            self.alarms.set(_WORKER_ALARM_PREFIX + pair(queue, worker), wait)
        else:
            self._leave_idle(queue, worker)
        return None

    @added_in(2)
    @command(frees_space=True)
    def take_from_queues(
        self,
        queues: Annotated[list[str], Meta(min_length=1, max_length=MAX_QUEUES_PER_WORKER)],
        taker: Taker,
        count: BatchSize = 1,
        round_robin: bool = False,
    ) -> list[Delivery]:
        """Gives the worker up to `count` jobs, from the first queues that have any, or from each in turn.

        Each job is held under a worker name of its own, a slot, so calling again returns the same jobs. If there are
        none, the first slot waits in all the queues as in `take`. The worker calls again once `is_listening` is false.
        """
        worker, lease, wait = taker
        names, first = tuple(dict.fromkeys(queues)), slot_of(worker, 0)
        check_length(self, "worker name", worker)
        for queue in names:
            self._check_queue_name(queue, count)
        if not wait or self._listening_slots.get(first) != names:
            self._stop_listening(first)
        sources = deque(sorted(names, key=self._job_table.served) if round_robin else names)
        deliveries, size = [], 0
        for slot in (slot_of(worker, index) for index in range(count)):
            held_in = self._busy_slots.get(slot)
            queue, job = held_in or "", None if held_in is None else self._job_of_worker(held_in, slot)
            while job is None and sources and size < _MAX_REPLY_BYTES:
                queue = sources[0]
                if (job := self._job_of_worker(queue, slot) or self._next(queue)) is None:
                    sources.popleft()
                elif round_robin:
                    sources.rotate(-1)
            if job is not None:
                deliveries.append(Delivery(queue, slot, self._lease_job(queue, job, slot, lease)))
                self._busy_slots[slot] = queue
                size += len(job.data)
        if deliveries or not wait or any(self._head_job(queue) for queue in names):
            self._stop_listening(first)
            self.alarms.cancel(_LISTENER_ALARM_PREFIX + first)
        else:
            for queue in names:
                self._join_idle(queue, first)
            self._listening_slots[first] = names
            self.raft._changes("is_listening", first)
            self.alarms.set(_LISTENER_ALARM_PREFIX + first, wait)
        return deliveries

    @command(frees_space=True)
    def leave(self, queue: str, worker: str) -> None:
        """Removes a worker from the wait queue. If it has a job, the job is requeued as if it had not been taken."""
        self.alarms.cancel(_WORKER_ALARM_PREFIX + pair(queue, worker))
        self._leave_idle(queue, worker)
        if (job := self._job_in(queue, self.busy.get(queue, worker) or 0, TAKEN)) is not None:
            self._extract_job(queue, job)
            job.taken, job.worker, job.token = job.taken - bool(job.token), "", 0
            self._wait(queue, job, first=True)

    @added_in(2)
    @command(frees_space=True)
    def leave_queues(self, worker: str, count: BatchSize = 1) -> None:
        """Undoes `take_from_queues`, as `leave` undoes `take`."""
        self.alarms.cancel(_LISTENER_ALARM_PREFIX + slot_of(worker, 0))
        for index in reversed(range(count)):  # each job returns to the front
            self._leave_slot(slot_of(worker, index))

    def _leave_slot(self, slot: str) -> None:
        self._stop_listening(slot)
        if (queue := self._busy_slots.get(slot)) is not None:
            self.leave(queue, slot)

    @command(frees_space=True)
    def renew(self, queue: str, number: int, token: int, lease: Seconds) -> bool:
        """Restarts the lease. Like the commands below, it returns False if the lease has expired."""
        if self._held_job(queue, number, token) is None:
            return False
        self.alarms.set(job_alarm(queue, number), lease)
        return True

    @added_in(2)
    @command(frees_space=True)
    def renew_jobs(self, queue: str, jobs: list[tuple[Held, Seconds]]) -> list[bool]:
        """Restarts the leases of several jobs."""
        return [self.renew(queue, number, token, lease) for (number, token), lease in jobs]

    @command(frees_space=True)
    def done(self, queue: str, number: int, token: int) -> bool:
        """Deletes a job that is done."""
        return self._done(queue, Held(number, token))

    @command(frees_space=True)
    def done_all(self, queue: str, jobs: list[Held]) -> list[bool]:
        """Deletes several jobs that are done."""
        return [self._done(queue, job) for job in jobs]

    def _done(self, queue: str, held: Held) -> bool:
        if (job := self._held_job(queue, *held)) is None:
            return False
        self._delete_job(queue, job)
        return True

    @command(frees_space=True)
    def fail(self, queue: str, number: int, token: int, reason: str, delay: Delay = 0.0) -> bool:
        """Requeues the job for another attempt. After its last attempt it becomes a dead letter."""
        if (job := self._held_job(queue, number, token)) is None:
            return False
        self._retry(queue, job, reason, delay)
        return True

    @query
    def is_called(self, queue: str, worker: str) -> bool:
        """Returns whether a job has been assigned to a waiting worker."""
        return self.busy.has(queue, worker)

    @query
    def is_listening(self, slot: str) -> bool:
        """Returns whether the first slot of a `take_from_queues` call is still waiting for a job."""
        return slot in self._listening_slots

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

    # ---- for operators -----------------------------------------------------------------------------------------------

    @command(frees_space=True)
    def revive(self, queue: str, number: int) -> bool:
        """Requeues a dead letter as if it were new. Returns False if there is no such dead letter."""
        if (job := self._job_in(queue, number, DEAD)) is None:
            return False
        self._extract_job(queue, job)
        job.taken, job.reason = 0, ""
        self._wait(queue, job)
        return True

    @command(frees_space=True)
    def remove(self, queue: str, number: int) -> bool:
        """Deletes a job in any state. Returns False if there is no such job."""
        if (job := self._find_job(queue, number)) is None:
            return False
        self._delete_job(queue, job)
        return True

    @added_in(2)
    @command(frees_space=True)
    def purge_jobs(self, queue: str, states: list[JobState], up_to: int | None = None) -> tuple[int, int]:
        """Deletes up to 1,000 jobs in these states. Returns their count, and the `up_to` for the next call: the number
        of the newest job at the first call, so that producers cannot keep a purge going."""
        newest, count = self.last if up_to is None else up_to, 0
        for state in dict.fromkeys(states):
            for number in self._numbers_of_jobs(queue, STATES[state], MAX_JOBS_PER_COMMAND - count):
                count += number <= newest and self.remove(queue, number)
        return count, newest

    @command(frees_space=True)
    def delete(self, queue: str) -> int:
        """Deletes a queue with all its jobs, up to 1,000 in one command. Returns how many are left."""
        self._check(queue)
        numbers = list(islice(self.jobs.keys(queue), MAX_JOBS_PER_COMMAND))
        for state in () if numbers else STATES.values():
            numbers += self._numbers_of_jobs(queue, state, MAX_JOBS_PER_COMMAND - len(numbers))
        for number in numbers:
            self.remove(queue, number)
        left = sum(self._count_jobs(queue))
        if not left:
            self.priorities.pop(queue, None)
            if queue not in self._timers_per_queue:
                self._queue_names.discard(queue)
        return left

    def _numbers_of_jobs(self, queue: str, state: int, limit: int) -> list[int]:
        """Returns some jobs in a state. Those from library format 1 come first, and then the others by number."""
        if not limit or not self._count_jobs(queue)[state]:
            return []
        new = (job.number for job in self._job_table.scan(queue, state, 0))
        return list(islice(chain(LinkedJobs(self).numbers(queue, state), new), limit))

    @query
    def counts(self, queue: str) -> Counts:
        self._check(queue)
        return self._counts_of(queue)

    def _counts_of(self, queue: str) -> Counts:
        jobs = self._count_jobs(queue)
        # Library format 1 counts only idle workers, so that members on all releases give the same count.
        workers = self.idle.count(queue) + (jobs[TAKEN] if self.raft._format >= 2 else 0)
        return Counts(jobs[WAITING], jobs[DELAYED], jobs[TAKEN], jobs[DEAD], workers)

    @query
    def dead_letters(self, queue: str, most: Annotated[int, Meta(ge=1)] = 1000) -> list[Dead]:
        """Returns the dead letters by number, or in library format 1 in the order of their last failures."""
        self._check(queue)
        if self.raft._format >= 2:
            jobs = self._scan_jobs(queue, DEAD, 0)
        else:
            jobs = filter(None, (self._find_job(queue, number) for number in self.dead.keys(queue)))
        return [Dead(job.number, job.data, job.taken, job.reason) for job in islice(jobs, most)]

    @query
    def job_page(
        self, queue: str, state: JobState, after: int = 0, limit: PageSize = MAX_PAGE_ITEMS
    ) -> tuple[list[Listed], bool]:
        """Returns the jobs in a state with a number above `after`, in ascending order, and whether there are more."""
        self._check(queue)
        page: list[Listed] = []
        size = 0
        for job in self._scan_jobs(queue, STATES[state], after):
            if len(page) == limit or size >= _MAX_REPLY_BYTES:
                return page, True
            page.append(_listed(job))
            size += len(job.data) + len(job.reason)
        return page, False

    @query
    def job_numbered(self, queue: str, number: int) -> Listed | None:
        job = self._find_job(queue, number)
        return None if job is None else _listed(job)

    @query
    def names(self) -> list[str]:
        """Returns the names of all queues."""
        return list(self._known_queues())

    @query
    def queue_page(
        self, after: str | None = None, limit: PageSize = MAX_PAGE_ITEMS, prefix: str = ""
    ) -> list[QueueStats]:
        """Returns queues by name. A page with fewer than `limit` is the last."""
        names = islice(self._queue_names.scan(prefix, after), limit)
        return [QueueStats(name, *self._counts_of(name), self._oldest_ready_at(name)) for name in names]

    def _oldest_ready_at(self, queue: str) -> float | None:
        """Looks at the next job and at the one with the lowest number. Another can be older only if delayed jobs have
        different priorities."""
        table = self._job_table
        jobs = filter(None, (table.head(queue), next(table.scan(queue, WAITING, 0), None)))
        return min((job.ready_at / 1000 for job in jobs), default=None)

    @query
    def queue_totals(self) -> Totals:
        table, taken = self._job_table, len(self.busy.items)
        waiting, dead = table.lines.count + len(self.waiting.items), table.dead_count + len(self.dead.items)
        delayed = table.records.count + len(table.taken) + len(self.jobs.items) - waiting - taken - dead
        return Totals(len(self._queue_names), len(self._timer_names), waiting, delayed, taken, dead)

    # ---- state transitions of jobs -----------------------------------------------------------------------------------

    def on_alarm(self, name: str) -> None:
        if name.startswith(JOB_ALARM_PREFIX):
            queue, text = unpair(name.removeprefix(JOB_ALARM_PREFIX))
            job = self._find_job(queue, int(text))
            assert job is not None
            if job.worker:
                self._retry(queue, job, message_in(self.raft._format, "the lease expired"), first=True)
            else:
                self._extract_job(queue, job)
                self._wait(queue, job)
        elif name.startswith(_WORKER_ALARM_PREFIX):
            self.leave(*unpair(name.removeprefix(_WORKER_ALARM_PREFIX)))
        elif name.startswith(_LISTENER_ALARM_PREFIX) and self.raft._format >= 2:
            self._leave_slot(name.removeprefix(_LISTENER_ALARM_PREFIX))
        else:
            super().on_alarm(name)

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
        if queue in self._listening_slots.get(worker, ()):
            self._busy_slots[worker] = queue
        self._leave_idle(queue, worker)
        job.worker = worker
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
            if job.state == WAITING or self.raft._format >= 2:
                self._extract_job(queue, job)
            job.taken, job.worker, job.token = job.taken + 1, worker, self.raft.index
            self._insert_job(queue, job, TAKEN)
        self.alarms.set(job_alarm(queue, job.number), lease)
        return Taken(job.number, job.data, job.token, job.taken)

    def _retry(self, queue: str, job: Record, reason: str, delay: float = 0.0, *, first: bool = False) -> None:
        self._extract_job(queue, job)
        job.worker, job.token, job.reason = "", 0, reason
        if job.taken < job.attempts:
            self._wait(queue, job, delay, first=first)
        else:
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
        for queue in self._listening_slots.pop(slot, ()):
            self.raft._changes("is_listening", slot)
            self._leave_idle(queue, slot)

    # ---- queues ------------------------------------------------------------------------------------------------------

    def _has_queue(self, queue: str) -> bool:
        return queue in self.priorities or queue in self._timers_per_queue

    def _known_queues(self) -> Iterator[str]:
        """In library format 1, a timer does not create its queue before it fires."""
        return (name for name in self._queue_names.scan() if self.raft._format >= 2 or name in self.priorities)

    def _check(self, queue: str) -> None:
        if queue in self.priorities or (self.raft._format >= 2 and self._has_queue(queue)):
            return
        there = ", ".join(map(repr, islice(self._known_queues(), 10))) or "none"
        raise Refused(
            message_in(
                self.raft._format,
                "no queue named {name!r}; a queue is created by its first job, worker or timer. "
                "Existing queues: {existing}",
                name=queue[:100],
                existing=there[:1000],
            ),
            code="no_queue",
        )


def slot_of(worker: str, index: int) -> str:
    """Returns the worker name under which `take_from_queues` holds one job of a batch."""
    return f"{worker}/{index}"


def _listed(job: Record) -> Listed:
    return Listed(job.number, job.data, _STATE_NAMES[job.state], job.priority, job.taken, job.attempts, job.reason)
