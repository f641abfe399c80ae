"""`Queues`: queues of jobs, which workers take one by one.

A job waits for a worker, for its time, or for a person who looks after it: a dead letter. A worker that takes
it has it for a while, its lease. If the worker neither finishes the job nor renews the lease by then, the next
worker gets the job.

Workers wait in the state, too, first come first served. A job that comes is given to the first of them, which
has to come for it within the time for which it wanted to wait. So a job waits no longer than that for a
worker that has died.
"""

from __future__ import annotations

from bisect import insort
from itertools import islice
from typing import Annotated, ClassVar, Final, NamedTuple

from msgspec import Meta

from ... import Refused, command, query
from ..._replicated.formats import Added
from .._common.rows import Rows, pair, unpair
from .._common.values import Seconds
from .._common.wait_queue import head_moved, head_of
from .timers import Attempts, Timer, Timers

#: The most jobs that one command deletes. The program stands still meanwhile.
_TOGETHER: Final = 1000
#: The first words of alarms: of a job, and of a worker that waits.
_JOB: Final = "job "
_WORKER: Final = "worker "

Delay = Annotated[float, Meta(ge=0, le=1e9)]
Level = Annotated[int, Meta(ge=0, le=62)]
#: The name of a worker, which is made anew for each job.
Worker = Annotated[str, Meta(min_length=1)]


class Job(NamedTuple):
    """A job in a queue."""

    #: The value, as its user has written it.
    data: bytes
    priority: int
    #: How often workers take it at most, and how often one has taken it.
    attempts: int
    taken: int
    #: The worker that has it, or was called for it. Empty if there is none.
    worker: str
    #: The index of the entry in which that worker took it, or 0 as long as it was only called.
    token: int
    #: Why the last worker has not finished it.
    reason: str


class Taken(NamedTuple):
    """A job as its worker gets it."""

    number: int
    data: bytes
    token: int
    #: How often it was taken, this time included.
    taken: int


class New(NamedTuple):
    """A job that is put into a queue, with the arguments of `put`."""

    data: bytes
    priority: int = 0
    delay: Delay = 0.0
    attempts: Attempts = 5


class Taker(NamedTuple):
    """A worker that wants a job, with the arguments of `take`."""

    worker: Worker
    lease: Seconds
    wait: Delay = 0.0


class Held(NamedTuple):
    """A job that a worker has."""

    number: int
    token: int


class Dead(NamedTuple):
    """A job that no worker takes any more."""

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
    """Workers by queue: the place of each in the line. Who comes later has a higher one."""


class Busy(Rows[str, str, int]):
    """The numbers of the jobs that workers have, by queue and worker."""


class Queues(Timers):
    """The state machine behind `Queue` and `Timers`. A queue is created by its first job, worker or timer."""

    #: The queries whose changes the commands name.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("is_called", "head"))

    #: The priorities of the jobs that wait, by queue, the lowest first.
    priorities: dict[str, tuple[int, ...]]
    #: The number of the last job, and the place of the last worker that has come into a line.
    last: int
    last_place: int
    jobs: Jobs
    waiting: Lines
    dead: Numbers
    #: Workers that wait. There are none while jobs wait in the same queue.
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

    # ---- for those who have work -------------------------------------------------------------------------

    @command
    def put(self, queue: str, data: bytes, priority: int = 0, delay: Delay = 0.0, attempts: Attempts = 5) -> int:
        """Adds a job to a queue, and returns its number. `data` is the value encoded as MessagePack.

        Call this from your own command to enqueue a job atomically with its other changes.
        """
        return self._put(queue, New(data, priority, delay, attempts))

    @command
    def put_all(self, queue: str, jobs: list[New]) -> list[int]:
        """Puts several jobs into a queue."""
        return [self._put(queue, job) for job in jobs]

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
            return timer.job  # it still waits, so one job does for both
        return self._put(timer.queue, New(timer.data, timer.priority, 0.0, timer.attempts))

    # ---- for workers -------------------------------------------------------------------------------------

    @command
    def take(self, queue: str, worker: Worker, lease: Seconds, wait: Delay = 0.0) -> Taken | None:
        """Gives the worker the next job. Without one, the worker waits in line for so many seconds, and calls
        again when it `is_called`. A worker that has a job gets the same one, with a new lease."""
        return self._take(queue, Taker(worker, lease, wait))

    @command
    def take_all(self, queue: str, takers: list[Taker]) -> list[Taken | None]:
        """Gives each of these workers a job, as `take` does."""
        return [self._take(queue, taker) for taker in takers]

    def _take(self, queue: str, taker: Taker) -> Taken | None:
        worker, lease, wait = taker
        if not self._counts_busy_since and self.raft._format >= 2:
            self._counts_busy_since = self.raft.index
        self.alarms.cancel(_WORKER + pair(queue, worker))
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
                self.alarms.set(_WORKER + pair(queue, worker), wait)
            else:
                self._leave_idle(queue, worker)
            return None
        job = self._job(queue, number)
        if not job.token:
            # As `_replace`, which takes several times as long.
            job = Job(job.data, job.priority, job.attempts, job.taken + 1, worker, self.raft.index, job.reason)
            self.jobs.put(queue, number, job)
            self.raft._changes("is_called", queue, worker)
            self.busy.put(queue, worker, number)
        self.alarms.set(_JOB + pair(queue, str(number)), lease)
        return Taken(number, job.data, job.token, job.taken)

    @command
    def leave(self, queue: str, worker: str) -> None:
        """Ends the wait of a worker. If it has a job, that one waits again, as if it had not been taken."""
        self.alarms.cancel(_WORKER + pair(queue, worker))
        self._leave_idle(queue, worker)
        if (number := self.busy.get(queue, worker)) is not None:
            job = self._let_go(queue, number)
            job = job._replace(taken=job.taken - bool(job.token), worker="", token=0)
            self.jobs.put(queue, number, job)
            self._wait(queue, number, job, first=True)

    @command
    def renew(self, queue: str, number: int, token: int, lease: Seconds) -> bool:
        """Begins the lease anew. Returns False if it has ended, as the commands below do."""
        if not self._has(queue, number, token):
            return False
        self.alarms.set(_JOB + pair(queue, str(number)), lease)
        return True

    @command
    def done(self, queue: str, number: int, token: int) -> bool:
        """Deletes a job that is done."""
        return self._done(queue, Held(number, token))

    @command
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

    @command
    def fail(self, queue: str, number: int, token: int, reason: str, delay: Delay = 0.0) -> bool:
        """Lets the job wait for another worker. After its last attempt it becomes a dead letter."""
        if not self._has(queue, number, token):
            return False
        self._retry(queue, number, reason, delay)
        return True

    @query
    def is_called(self, queue: str, worker: str) -> bool:
        """Returns whether there is a job for a worker that waits."""
        return self.busy.has(queue, worker)

    @query
    def turn(self, queue: str, worker: str) -> tuple[int, int] | None:
        """Returns the place of a worker in the line, and that of the first one. None if the worker does not wait:
        it was called, or its time has ended."""
        place = self.idle.get(queue, worker)
        return None if place is None else (place, self.head(queue, 0))

    @query
    def head(self, queue: str, level: Level) -> int:
        """Returns the place of the first worker that waits, rounded down to a multiple of 2 ** level. Those who
        are far from it watch this."""
        first = self.idle.first(queue)
        place = (1 << 62) if first is None else self.idle.get(queue, first) or 0
        return place >> level << level

    # ---- for those who look after the queues -----------------------------------------------------------

    @command
    def revive(self, queue: str, number: int) -> bool:
        """Lets a dead letter wait for workers again, as a new job. Returns False if there is none."""
        if not self.dead.has(queue, number):
            return False
        self.dead.pop(queue, number)
        job = self._job(queue, number)._replace(taken=0, reason="")
        self.jobs.put(queue, number, job)
        self._wait(queue, number, job)
        return True

    @command
    def remove(self, queue: str, number: int) -> bool:
        """Deletes a job, whatever becomes of it. Returns False if there is none."""
        if not self.jobs.has(queue, number):
            return False
        job = self._let_go(queue, number)
        self.dead.pop(queue, number)
        self._leave_line(queue, number, job.priority)
        self.jobs.pop(queue, number)
        return True

    @command
    def delete(self, queue: str) -> int:
        """Deletes a queue with all its jobs, up to 1,000 in one command. Returns how many are left."""
        self._check(queue, with_timers=self.raft._format >= 2)
        for number in list(islice(self.jobs.keys(queue), _TOGETHER)):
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

    # ---- jobs from one state to the next -----------------------------------------------------------------

    def on_alarm(self, name: str) -> None:
        if name.startswith(_JOB):
            queue, text = unpair(name.removeprefix(_JOB))
            number = int(text)
            job = self._job(queue, number)
            if job.worker:
                self._retry(queue, number, "its lease has ended", first=True)
            else:
                self._wait(queue, number, job)
        elif name.startswith(_WORKER):
            self.leave(*unpair(name.removeprefix(_WORKER)))
        else:
            super().on_alarm(name)

    def _wait(self, queue: str, number: int, job: Job, delay: float = 0.0, *, first: bool = False) -> None:
        """Lets the job wait: for its time, or for a worker."""
        if delay:
            self.alarms.set(_JOB + pair(queue, str(number)), delay)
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
        """Takes a worker out of the line, if it waits there."""
        head = head_of(self, queue)
        self.idle.pop(queue, worker)
        head_moved(self, queue, head)

    def _next(self, queue: str) -> int | None:
        """Takes the first job out of the line, and returns its number."""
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
        """Takes the job from its worker, if one has it, and returns it as it was."""
        job = self._job(queue, number)
        self.alarms.cancel(_JOB + pair(queue, str(number)))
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
        """Returns whether the token is that of the worker which has the job."""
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
                f"there is no queue {queue[:100]!r}; it begins with its first job, worker or timer. There are: {there[:1000]}",
                code="no_queue",
            )
