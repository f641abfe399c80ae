"""The state machine for job queues.

A job waits for a worker, for its delay to pass, or, as a dead letter, for an operator. A worker that takes a job gets a
lease on it. If the worker neither finishes the job nor renews the lease in time, the next worker gets the job.

Idle workers are stored in the state too, in FIFO order. A new job is assigned to the first of them, which must take it
before its own wait expires. So a dead worker delays a job by no more than that time.
"""

from __future__ import annotations

from bisect import insort
from itertools import islice
from typing import Annotated, ClassVar, Final, NamedTuple

from msgspec import Meta

from ... import Refused, command, query
from ..._legacy.format_1_messages import message_in
from ..._replicated.formats import Added
from .._common.lengths import MAX_NAME_CHARS, check_length, check_name
from .._common.rows import Rows, pair, unpair
from .._common.values import Seconds
from .._common.wait_queue import head_moved, head_of
from .timers import Attempts, Timer, Timers

#: The maximum number of jobs that one command deletes. The application is blocked while it runs.
_MAX_JOBS_PER_COMMAND: Final = 1000
#: The prefixes of alarm names for jobs and for waiting workers.
_JOB_ALARM_PREFIX: Final = "job "
_WORKER_ALARM_PREFIX: Final = "worker "

Delay = Annotated[float, Meta(ge=0, le=1e9)]
Level = Annotated[int, Meta(ge=0, le=62)]
#: A worker's name. Workers use a new one for each job.
Worker = Annotated[str, Meta(min_length=1)]


class Job(NamedTuple):
    """A job in a queue."""

    #: The payload, as encoded by the client.
    data: bytes
    priority: int
    #: The maximum number of attempts, and how many times the job has been taken.
    attempts: int
    taken: int
    #: The worker that has taken the job or been assigned it. Empty if there is none.
    worker: str
    #: The index of the entry in which that worker took the job, or 0 while it is only assigned.
    token: int
    #: Why the last attempt failed.
    reason: str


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


class Jobs(Rows[str, int, Job]):
    """Jobs by queue and number."""


class Lines(Rows[tuple[str, int], int, None]):
    """The numbers of waiting jobs, by queue and priority."""


class Numbers(Rows[str, int, None]):
    """Numbers of jobs by queue."""


class Idle(Rows[str, str, int]):
    """Waiting workers by queue, each with its position. Later workers have a higher one."""


class Busy(Rows[str, str, int]):
    """The numbers of the jobs that workers have, by queue and worker."""


class Queues(Timers):
    """The state machine behind `Queue` and `Timers`. A queue is created by its first job, worker or timer."""

    #: The queries for which commands report exactly which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("is_called", "head"))

    #: By queue: the priorities of its waiting jobs, in ascending order.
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
    #: The index of the first `take` in library format 2, or 0. `counts` includes the busy workers from then on.
    _counts_busy_since: Annotated[int, Added(2, int)]

    def __init__(self) -> None:
        super().__init__()
        self.priorities, self.last, self.last_place = {}, 0, 0
        self.jobs, self.waiting, self.dead = Jobs(), Lines(), Numbers()
        self.idle, self.busy = Idle(), Busy()
        self._counts_busy_since = 0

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

    def _check_queue_name(self, queue: str, copies: int = 1) -> None:
        if len(queue) > MAX_NAME_CHARS:
            exists = queue in self.priorities or any(timer.queue == queue for timer in self.timers.values())
            check_name(self, "queue name", queue, exists=exists, copies=copies)

    def _put(self, queue: str, new: New) -> int:
        self.last = number = self.last + 1
        self.priorities.setdefault(queue, ())
        job = Job(new.data, new.priority, new.attempts, 0, "", 0, "")
        self.jobs.put(queue, number, job)
        self._wait(queue, number, job, new.delay)
        return number

    def on_timer(self, timer: Timer) -> int:
        last = self.jobs.get(timer.queue, timer.job)
        if last is not None and not last.taken and last.data == timer.data:
            return timer.job  # the previous job is still waiting, and covers this firing too
        return self._put(timer.queue, New(timer.data, timer.priority, 0.0, timer.attempts))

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
        if not self._counts_busy_since and self.raft._format >= 2:
            self._counts_busy_since = self.raft.index
        self.alarms.cancel(_WORKER_ALARM_PREFIX + pair(queue, worker))
        number = self.busy.get(queue, worker)
        if number is None:
            number = self._next(queue)
        if number is None:
            if wait:
                self.priorities.setdefault(queue, ())
                if not self.idle.has(queue, worker):
                    head = head_of(self, queue)
                    self.last_place += 1
                    self.idle.put(queue, worker, self.last_place)
                    head_moved(self, queue, head)
                self.alarms.set(_WORKER_ALARM_PREFIX + pair(queue, worker), wait)
            else:
                self._leave_idle(queue, worker)
            return None
        job = self._job(queue, number)
        if not job.token:
            # Equivalent to `_replace`, which is several times slower.
            job = Job(job.data, job.priority, job.attempts, job.taken + 1, worker, self.raft.index, job.reason)
            self.jobs.put(queue, number, job)
            self.raft._changes("is_called", queue, worker)
            self.busy.put(queue, worker, number)
        self.alarms.set(_JOB_ALARM_PREFIX + pair(queue, str(number)), lease)
        return Taken(number, job.data, job.token, job.taken)

    @command(frees_space=True)
    def leave(self, queue: str, worker: str) -> None:
        """Removes a worker from the wait queue. If it has a job, the job is requeued as if it had not been taken."""
        self.alarms.cancel(_WORKER_ALARM_PREFIX + pair(queue, worker))
        self._leave_idle(queue, worker)
        if (number := self.busy.get(queue, worker)) is not None:
            job = self._let_go(queue, number)
            job = job._replace(taken=job.taken - bool(job.token), worker="", token=0)
            self.jobs.put(queue, number, job)
            self._wait(queue, number, job, first=True)

    @command(frees_space=True)
    def renew(self, queue: str, number: int, token: int, lease: Seconds) -> bool:
        """Restarts the lease. Like the commands below, it returns False if the lease has expired."""
        if not self._has(queue, number, token):
            return False
        self.alarms.set(_JOB_ALARM_PREFIX + pair(queue, str(number)), lease)
        return True

    @command(frees_space=True)
    def done(self, queue: str, number: int, token: int) -> bool:
        """Deletes a job that is done."""
        return self._done(queue, Held(number, token))

    @command(frees_space=True)
    def done_all(self, queue: str, jobs: list[Held]) -> list[bool]:
        """Deletes several jobs that are done."""
        return [self._done(queue, job) for job in jobs]

    def _done(self, queue: str, job: Held) -> bool:
        number, token = job
        if not self._has(queue, number, token):
            return False
        self._let_go(queue, number)
        self.jobs.pop(queue, number)
        return True

    @command(frees_space=True)
    def fail(self, queue: str, number: int, token: int, reason: str, delay: Delay = 0.0) -> bool:
        """Requeues the job for another attempt. After its last attempt it becomes a dead letter."""
        if not self._has(queue, number, token):
            return False
        self._retry(queue, number, reason, delay)
        return True

    @query
    def is_called(self, queue: str, worker: str) -> bool:
        """Returns whether a job has been assigned to a waiting worker."""
        return self.busy.has(queue, worker)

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
        if not self.dead.has(queue, number):
            return False
        self.dead.pop(queue, number)
        job = self._job(queue, number)._replace(taken=0, reason="")
        self.jobs.put(queue, number, job)
        self._wait(queue, number, job)
        return True

    @command(frees_space=True)
    def remove(self, queue: str, number: int) -> bool:
        """Deletes a job in any state. Returns False if there is no such job."""
        if not self.jobs.has(queue, number):
            return False
        job = self._let_go(queue, number)
        self.dead.pop(queue, number)
        self._leave_line(queue, number, job.priority)
        self.jobs.pop(queue, number)
        return True

    @command(frees_space=True)
    def delete(self, queue: str) -> int:
        """Deletes a queue with all its jobs, up to 1,000 in one command. Returns how many are left."""
        self._check(queue, with_timers=self.raft._format >= 2)
        for number in list(islice(self.jobs.keys(queue), _MAX_JOBS_PER_COMMAND)):
            self.remove(queue, number)
        left = self.jobs.count(queue)
        if not left:
            self.priorities.pop(queue, None)
        return left

    @query
    def counts(self, queue: str) -> Counts:
        self._check(queue)
        waiting = sum(self.waiting.count((queue, priority)) for priority in self.priorities.get(queue, ()))
        taken, dead = self.busy.count(queue), self.dead.count(queue)
        delayed = self.jobs.count(queue) - waiting - taken - dead
        return Counts(waiting, delayed, taken, dead, self.idle.count(queue) + self._busy_workers(queue))

    def _busy_workers(self, queue: str) -> int:
        """Leaves out jobs that were taken in library format 1, so that members on all releases give the same count."""
        since = self._counts_busy_since
        jobs = (self._job(queue, self.busy.get(queue, worker) or 0) for worker in self.busy.keys(queue))
        return sum(not 0 < job.token < since for job in jobs) if since else 0

    @query
    def dead_letters(self, queue: str, most: Annotated[int, Meta(ge=1)] = 1000) -> list[Dead]:
        """Returns the dead letters, the oldest first."""
        self._check(queue)
        found = []
        for number in islice(self.dead.keys(queue), most):
            job = self._job(queue, number)
            found.append(Dead(number, job.data, job.taken, job.reason))
        return found

    @query
    def names(self) -> list[str]:
        """Returns the names of all queues."""
        return sorted({*self.priorities, *(timer.queue for timer in self.timers.values())})

    # ---- state transitions of jobs -----------------------------------------------------------------------------------

    def on_alarm(self, name: str) -> None:
        if name.startswith(_JOB_ALARM_PREFIX):
            queue, text = unpair(name.removeprefix(_JOB_ALARM_PREFIX))
            number = int(text)
            job = self._job(queue, number)
            if job.worker:
                self._retry(queue, number, message_in(self.raft._format, "the lease expired"), first=True)
            else:
                self._wait(queue, number, job)
        elif name.startswith(_WORKER_ALARM_PREFIX):
            self.leave(*unpair(name.removeprefix(_WORKER_ALARM_PREFIX)))
        else:
            super().on_alarm(name)

    def _wait(self, queue: str, number: int, job: Job, delay: float = 0.0, *, first: bool = False) -> None:
        """Makes the job wait for its delay to pass, or for a worker."""
        if delay:
            self.alarms.set(_JOB_ALARM_PREFIX + pair(queue, str(number)), delay)
        elif (worker := self.idle.first(queue)) is not None:
            self._leave_idle(queue, worker)
            self.raft._changes("is_called", queue, worker)
            self.busy.put(queue, worker, number)
            self.jobs.put(queue, number, job._replace(worker=worker))
        else:
            if not self.waiting.count((queue, job.priority)):
                priorities = list(self.priorities.get(queue, ()))
                insort(priorities, job.priority)
                self.priorities[queue] = tuple(priorities)
            self.waiting.put((queue, job.priority), number, None, first=first)

    def _leave_idle(self, queue: str, worker: str) -> None:
        """Removes a worker from the wait queue, if it is there."""
        head = head_of(self, queue)
        self.idle.pop(queue, worker)
        head_moved(self, queue, head)

    def _next(self, queue: str) -> int | None:
        """Dequeues the next waiting job, and returns its number."""
        priorities = self.priorities.get(queue)
        if not priorities:
            return None
        line = queue, priorities[-1]
        number = self.waiting.first(line)
        assert number is not None
        self.waiting.pop(line, number)
        if not self.waiting.count(line):
            self.priorities[queue] = priorities[:-1]
        return number

    def _leave_line(self, queue: str, number: int, priority: int) -> None:
        if self.waiting.has((queue, priority), number):
            self.waiting.pop((queue, priority), number)
            if not self.waiting.count((queue, priority)):
                self.priorities[queue] = tuple(one for one in self.priorities[queue] if one != priority)

    def _let_go(self, queue: str, number: int) -> Job:
        """Takes the job away from its worker, if it has one, and returns the unchanged job."""
        job = self._job(queue, number)
        self.alarms.cancel(_JOB_ALARM_PREFIX + pair(queue, str(number)))
        self.raft._changes("is_called", queue, job.worker)
        self.busy.pop(queue, job.worker)
        return job

    def _retry(self, queue: str, number: int, reason: str, delay: float = 0.0, *, first: bool = False) -> None:
        job = self._let_go(queue, number)._replace(worker="", token=0, reason=reason)
        self.jobs.put(queue, number, job)
        if job.taken < job.attempts:
            self._wait(queue, number, job, delay, first=first)
        else:
            self.dead.put(queue, number, None)

    def _has(self, queue: str, number: int, token: int) -> bool:
        """Returns whether `token` is the fencing token of the job's current worker."""
        job = self.jobs.get(queue, number)
        return job is not None and token != 0 and job.token == token

    def _job(self, queue: str, number: int) -> Job:
        job = self.jobs.get(queue, number)
        assert job is not None
        return job

    def _check(self, queue: str, *, with_timers: bool = True) -> None:
        if queue in self.priorities:
            return
        names = self.names() if with_timers else sorted(self.priorities)
        if queue not in names:
            there = ", ".join(map(repr, names[:10])) or "none"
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
