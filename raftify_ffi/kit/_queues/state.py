"""The state machine for job queues: its commands and queries. `dispatcher.py` and `job_store.py` are its lower layers.

A job waits for a worker, for its delay to pass, or, as a dead letter, for an operator. A worker that takes a job gets a
lease on it. If the worker neither finishes the job nor renews the lease in time, the next worker gets the job.
"""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain, islice
from math import inf
from typing import Annotated, Any, ClassVar, Final

from msgspec import Meta

from ... import Refused, command, query
from ..._capacity.ledger import text_size
from ..._capacity.plan import result_for_quota
from ..._classes.definition.costs import collect_result, costs, heartbeat, reserve_result
from ..._classes.definition.format_markers import Added, added_in, internal_in
from ..._formats import (
    BUSY_WORKER_COUNT_FORMAT,
    JOB_TTL_FORMAT,
    QUEUE_GROUP_FORMAT,
    SORTED_DEAD_LETTERS_FORMAT,
    TIMER_QUEUE_FORMAT,
    TIMER_THROTTLE_FORMAT,
)
from ..._old_data.format_1_messages import message_in
from .._common.declaration import BURST_FACTOR, has_spare_memory, is_within_exemption, kit_part
from .._common.lengths import MAX_NAME_CHARS, check_length, check_name
from .._common.rows import pair, unpair
from .._common.steps import RESULT_STEP_BYTES, limit_in, max_result_bytes
from .._common.values import Seconds
from .deadlines import EXPIRES
from .dispatcher import LISTENER_ALARM_PREFIX, Dispatcher
from .growth import (
    NAMES_PER_WORKER,
    expiry_growth,
    put_all_growth,
    put_growth,
    put_jobs_growth,
    take_all_growth,
    take_from_queues_growth,
    take_growth,
    worker_names_size,
)
from .job_store import JOB_ALARM_PREFIX, JOBS_PER_ALARM, Busy, Idle, job_alarm, queue_size
from .job_table import DEAD, DELAYED, TAKEN, WAITING, Record
from .linked_jobs import LinkedJobs
from .messages import (
    MAX_JOBS_PER_COMMAND,
    MAX_QUEUES_PER_WORKER,
    STATES,
    Batch,
    BatchSize,
    Counts,
    Date,
    Dead,
    Delay,
    Delivery,
    Held,
    JobState,
    Listed,
    New,
    Put,
    QueueStats,
    Taken,
    Taker,
    Totals,
    Worker,
    slot_of,
)
from .recent_keys import RecentKeys
from .timers import MAX_PAGE_ITEMS, Attempts, PageSize, Timer

#: A batch or a page ends with the job at which its payloads reach this size.
_MAX_REPLY_BYTES: Final = 1 << 20
#: From library format 4, a batch also ends with the job at which the stored copies of its names reach this size.
_MAX_BATCH_NAME_BYTES: Final = 1 << 20
#: The memory for changing one job, whose record holds its reason. A payload is only copied if it is returned.
_JOB_STEP_BYTES: Final = 1 << 21
_TAKE_STEP_BYTES: Final = _JOB_STEP_BYTES + RESULT_STEP_BYTES
#: The longest reason that is stored, and the longest that is accepted at a quota without spare memory.
_MAX_REASON_CHARS: Final = 1 << 16
MAX_FREE_REASON_CHARS: Final = 50
#: The prefix of the alarm that ends a wait in `take`.
_WORKER_ALARM_PREFIX: Final = "worker "
#: The prefix of the alarm that deletes a queue, and how long that alarm is postponed while a job is running.
_QUEUE_ALARM_PREFIX: Final = "_expire queue "
_QUEUE_RECHECK_S: Final = 10.0
_STATE_NAMES: Final = {state: name for name, state in STATES.items()}


@kit_part
class Queues(Dispatcher):
    """The state machine behind `Queue` and `Timers`. A queue is created by its first job, worker or timer."""

    #: The queries for which commands report exactly which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("is_called", "head", "listener"))
    _UNMEASURED: ClassVar[tuple[str, ...]] = ("_throttled_timers",)

    _recent_keys: Annotated[RecentKeys, Added(2, RecentKeys)]
    _throttled_timers: Annotated[list[str], Added(TIMER_THROTTLE_FORMAT, list)]

    # ---- for producers -----------------------------------------------------------------------------------------------

    @costs(step_bytes=_JOB_STEP_BYTES, growth=put_growth)
    @command
    def put(self, queue: str, data: bytes, priority: int = 0, delay: Delay = 0.0, attempts: Attempts = 5) -> int:
        """Adds a job to a queue, and returns its number. `data` is the value encoded as MessagePack.

        Call this from your own command to enqueue a job atomically with its other changes.
        """
        self._check_queue_name(queue)
        return self._put(queue, New(data, priority, delay, attempts))

    @costs(step_bytes=_JOB_STEP_BYTES, growth=put_all_growth)
    @command
    def put_all(self, queue: str, jobs: list[New]) -> list[int]:
        """Puts several jobs into a queue."""
        self._check_queue_name(queue, len(jobs))
        return [self._put(queue, job) for job in jobs]

    @added_in(2)
    @costs(step_bytes=_JOB_STEP_BYTES, growth=put_jobs_growth)
    @command(frees_space=lambda self, queue, jobs: all(self._recent_keys.has(queue, key) for _, _, key in jobs))
    def put_jobs(self, queue: str, jobs: list[Put]) -> list[int]:
        """Puts several jobs into a queue. For an idempotency key that it has seen, it returns the earlier number."""
        self._check_queue_name(queue, len(jobs))
        return [self._put_once(queue, put) for put in jobs]

    @added_in(3)
    @costs(step_bytes=_JOB_STEP_BYTES, growth=lambda queue, put, date: put_jobs_growth(queue, [put]))
    @command(frees_space=lambda self, queue, put, date: self._recent_keys.has(queue, put[2]))
    def put_job_at(self, queue: str, put: Put, date: Date) -> int:
        """Like `put_jobs`, for one job that is delayed until a date by the leader's clock."""
        self._check_queue_name(queue)
        return self._put_once(queue, put, date if date > max(self.raft.now, 0.0) else None)

    def _put_once(self, queue: str, put: Put, date: float | None = None) -> int:
        job, ttl, key = put
        number = self.last + 1 if key is None else self._recent_keys.claim(queue, key, self.last + 1)
        return self._put(queue, job, ttl, date) if number > self.last else number

    def _check_queue_name(self, queue: str, copies: int = 1) -> None:
        if len(queue) > MAX_NAME_CHARS:
            check_name(self, "queue name", queue, exists=self._has_queue(queue), copies=copies)

    def _put(self, queue: str, new: New, ttl: float | None = None, date: float | None = None) -> int:
        data, priority, delay, attempts = new
        self.last = number = self.last + 1
        self._use_queue(queue)
        job = Record(number, data, attempts, priority=priority)
        if ttl is not None and self.raft._format >= JOB_TTL_FORMAT:
            job.expires = self._add_deadline(EXPIRES, queue, number, ttl)
        if date is None:
            self._wait(queue, job, delay)
        else:
            self._insert_dated_job(queue, job, date)
        if (job.due or job.expires) and self._job_deadlines.count > JOBS_PER_ALARM:
            self._start_deadlines(bool(job.due) + bool(job.expires))  # the alarm alone would fall behind producers
        return number

    def on_timer(self, timer: Timer) -> int:
        last = self._find_job(timer.queue, timer.job)
        if last is not None and not last.taken and last.data == timer.data:
            return timer.job  # the previous job is still waiting, and covers this firing too
        if last is not None and timer.queue.startswith(tuple(self._throttled_timers)):
            return timer.job
        return self._put(timer.queue, New(timer.data, timer.priority, 0.0, timer.attempts))

    def __raftify_quota_report__(self, reached: Callable[[], list[str]]) -> tuple[Any, list[str]] | None:
        if self.raft._format < TIMER_THROTTLE_FORMAT:
            return None
        prefixes = reached() if self.timers else []
        return None if prefixes == self._throttled_timers else (type(self).throttle_timers, prefixes)

    @internal_in(TIMER_THROTTLE_FORMAT)
    @costs()
    @command(frees_space=True)
    def throttle_timers(self, prefixes: list[str]) -> None:
        """Makes the timers of the queues whose names start with one of these skip their firings while their last job is
        stored. Only the leader proposes this, for the quotas that have been reached.
        """
        self._throttled_timers = prefixes

    def _may_still_run(self, queue: str, number: int) -> bool:
        return self._job_in(queue, number, TAKEN, WAITING, DELAYED) is not None

    # ---- for workers -------------------------------------------------------------------------------------------------

    def __raftify_burst_factor__(self, quota: int) -> float:
        """With a backlog, one short `take_from_queues` can add a thousand leases, and `take_all` can return too much."""
        table = self._job_table
        if table.max_payloads_size(len(table.payloads)) > result_for_quota(quota):
            return inf
        return BURST_FACTOR * (4 if table.records.count >= MAX_JOBS_PER_COMMAND // 4 else 1)

    # Workers drain a full queue, so the quota admits them, but only while they take little memory. Idle ones do not count
    # against busy ones, so that the idle workers of one queue cannot keep another one full.

    def _admits_workers(self, workers: Busy | Idle, growth: int = 0) -> bool:
        return is_within_exemption(NAMES_PER_WORKER * workers.sizes.size, growth, workers.sizes)

    def _may_wait(self, queues: list[str], growth: int = 0) -> bool:
        """A waiting worker becomes busy without another verdict, and the queues that it creates outlast it."""
        sizes, created = self._queue_sizes, sum(queue_size(queue) for queue in queues if queue not in self.priorities)
        if created and not is_within_exemption(sizes.size, created, sizes):
            return False
        return self._admits_workers(self.busy) and self._admits_workers(self.idle, growth)

    def _may_take(self, queue: str, worker: str, lease: float, wait: float) -> bool:
        if self.busy.has(queue, worker) or self.idle.has(queue, worker):
            return True
        if self._count_jobs(queue)[WAITING]:
            return self._admits_workers(self.busy)
        return not wait or self._may_wait([queue])

    def _may_take_all(self, queue: str, takers: list[Taker]) -> bool:
        growth = take_all_growth(queue, takers)
        return self._admits_workers(self.busy, growth) and self._may_wait([queue], growth)

    def _may_take_from_queues(self, queues: list[str], taker: Taker, *_: object) -> bool:
        if any(self._count_jobs(queue)[WAITING] for queue in queues):
            return self._admits_workers(self.busy)
        first = slot_of(taker.worker, 0)
        if not taker.wait or first in self._busy_slots or self._listening_slots.get(first) == tuple(queues):
            return True
        return self._may_wait(queues, sum(worker_names_size(queue, first) for queue in queues))

    def _max_taken_size(self, queue: str, takers: list[Taker]) -> int:
        return self._job_table.max_payloads_size(len(takers))

    @costs(value_copies=3, step_bytes=_JOB_STEP_BYTES, growth=take_growth)
    @command(frees_space=_may_take)
    def take(self, queue: str, worker: Worker, lease: Seconds, wait: Delay = 0.0) -> Taken | None:
        """Gives the worker the next job. If there is none, the worker joins the wait queue for `wait` seconds, and
        calls again once `is_called` is true. A worker that already has a job gets the same one, with a new lease."""
        taker = Taker(worker, lease, wait)
        self._check_takers(queue, [taker])
        return self._take(queue, taker)

    @costs(value_copies=3, step_bytes=_TAKE_STEP_BYTES, growth=take_all_growth, result=_max_taken_size)
    @command(frees_space=_may_take_all)
    def take_all(self, queue: str, takers: list[Taker]) -> list[Taken | None]:
        """Gives each of these workers a job, as `take` does. The leader rejects it if their jobs could be too large for
        one result, and handles then call `take` for each worker."""
        self._check_takers(queue, takers)
        jobs: list[Taken | None] = []
        # A worker that is listed again gets the same job, which the leader's bound counts only once.
        seen, repeatable_bytes = set[str](), max_result_bytes(self)
        for taker in takers:
            is_repeated = taker[0] in seen
            seen.add(taker[0])
            jobs.append(job := None if is_repeated and repeatable_bytes < 0 else self._take(queue, taker))
            repeatable_bytes -= len(job.data) if is_repeated and job else 0
        return jobs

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
            self.alarms._set(_WORKER_ALARM_PREFIX + pair(queue, worker), wait)
        else:
            self._leave_idle(queue, worker)
        return None

    @added_in(2)
    @costs(value_copies=3, step_bytes=_TAKE_STEP_BYTES, growth=take_from_queues_growth)
    @command(frees_space=_may_take_from_queues)
    def take_from_queues(
        self,
        queues: Annotated[list[str], Meta(min_length=1, max_length=MAX_QUEUES_PER_WORKER)],
        taker: Taker,
        count: BatchSize = 1,
        round_robin: bool = False,
        direct: bool = False,
    ) -> Batch:
        """Gives the worker up to `count` jobs, from the first queues that have any, or from each in turn.

        Each job is held under a worker name of its own, a slot, so calling again returns the same jobs. If there are
        none, the first slot waits in all the queues as in `take`. The worker watches `listener`, and calls again unless
        that delivers a job, which it may do with `direct`.
        """
        worker, lease, wait = taker
        names, first = tuple(dict.fromkeys(queues)), slot_of(worker, 0)
        check_length(self, "worker name", worker)
        for queue in names:
            self._check_queue_name(queue, count)
        if not wait or self._listening_slots.get(first) != names:
            self._stop_listening(first)
        sources = deque(sorted(names, key=self._job_table.served) if round_robin else names)
        deliveries, size, max_size = [], 0, max_result_bytes(self)
        name_bytes_left = limit_in(self, _MAX_BATCH_NAME_BYTES)
        for slot in (slot_of(worker, index) for index in range(count)):
            if size > max_size:
                break  # the slots have collected jobs in separate calls
            held_in = self._busy_slots.get(slot)
            queue, job = held_in or "", None if held_in is None else self._job_of_worker(held_in, slot)
            while job is None and sources and size < _MAX_REPLY_BYTES and name_bytes_left > 0:
                queue = sources[0]
                if (job := self._job_of_worker(queue, slot) or self._next(queue)) is None:
                    sources.popleft()
                elif round_robin:
                    sources.rotate(-1)
            if job is not None:
                deliveries.append(Delivery(queue, slot, self._lease_job(queue, job, slot, lease)))
                self._busy_slots[slot] = queue
                self.raft._changes("listener", slot)
                size += len(job.data)
                name_bytes_left -= worker_names_size(queue, slot)
        if deliveries or not wait or any(self._head_job(queue) for queue in names):
            self._stop_listening(first)
            self.alarms.cancel(LISTENER_ALARM_PREFIX + first)
        else:
            for queue in names:
                self._join_idle(queue, first)
            self._listening_slots[first] = names
            if direct and lease <= wait:  # otherwise a dead worker would delay the job for longer
                self._direct_leases[first] = lease
            self.raft._changes("listener", first)
            self.alarms._set(LISTENER_ALARM_PREFIX + first, wait)
        return Batch(deliveries, self.raft.index)

    @costs(step_bytes=_JOB_STEP_BYTES)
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
    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=True)
    def leave_queues(self, worker: str, count: BatchSize = 1) -> None:
        """Undoes `take_from_queues`, as `leave` undoes `take`."""
        self.alarms.cancel(LISTENER_ALARM_PREFIX + slot_of(worker, 0))
        for index in reversed(range(count)):  # each job returns to the front
            self._leave_slot(slot_of(worker, index))

    def _leave_slot(self, slot: str) -> None:
        self._stop_listening(slot)
        if (queue := self._busy_slots.get(slot)) is not None:
            self.leave(queue, slot)

    @heartbeat
    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=True)
    def renew(self, queue: str, number: int, token: int, lease: Seconds) -> bool:
        """Restarts the lease. Like the commands below, it returns False if the lease has expired."""
        if self._held_job(queue, number, token) is None:
            return False
        self.alarms._set(job_alarm(queue, number), lease)
        return True

    @added_in(2)
    @heartbeat
    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=True)
    def renew_jobs(self, queue: str, jobs: list[tuple[Held, Seconds]]) -> list[bool]:
        """Restarts the leases of several jobs."""
        return [self.renew(queue, number, token, lease) for (number, token), lease in jobs]

    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=True)
    def done(self, queue: str, number: int, token: int) -> bool:
        """Deletes a job that is done."""
        return self._done(queue, Held(number, token))

    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=True)
    def done_all(self, queue: str, jobs: list[Held]) -> list[bool]:
        """Deletes several jobs that are done."""
        return [self._done(queue, job) for job in jobs]

    def _done(self, queue: str, held: Held) -> bool:
        if (job := self._held_job(queue, *held)) is None:
            return False
        self._delete_job(queue, job)
        return True

    @added_in(3)
    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=True)
    def done_late(self, queue: str, number: int, attempt: Attempts) -> bool:
        """Deletes a job whose lease has expired in this attempt. Returns False if a worker has taken it since."""
        job = self._find_job(queue, number)
        if job is None or job.token or job.taken != attempt:
            return False
        self._delete_job(queue, job)
        return True

    def _may_store_reason(self, queue: str, number: int, token: int, reason: str, *_: object) -> bool:
        return len(reason) <= MAX_FREE_REASON_CHARS or has_spare_memory(text_size(reason), self._queue_sizes)

    @added_in(3)
    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=_may_store_reason)
    def dead_letter_job(self, queue: str, number: int, token: int, reason: str) -> bool:
        """Like `fail`, but the job becomes a dead letter even if it has attempts left."""
        if (job := self._held_job(queue, number, token)) is None:
            return False
        self._bury(queue, job, self._shortened(reason))
        return True

    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=_may_store_reason)
    def fail(self, queue: str, number: int, token: int, reason: str, delay: Delay = 0.0) -> bool:
        """Requeues the job for another attempt. After its last attempt it becomes a dead letter."""
        if (job := self._held_job(queue, number, token)) is None:
            return False
        self._retry(queue, job, self._shortened(reason), delay)
        return True

    def _shortened(self, reason: str) -> str:
        """Handles send much shorter reasons, but other callers need not. An application's command can pass any value."""
        return reason[: limit_in(self, _MAX_REASON_CHARS)] if isinstance(reason, str) else reason

    # ---- for operators -----------------------------------------------------------------------------------------------

    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=True)
    def revive(self, queue: str, number: int) -> bool:
        """Requeues a dead letter as if it were new. Returns False if there is no such dead letter."""
        if (job := self._job_in(queue, number, DEAD)) is None:
            return False
        self._extract_job(queue, job)
        job.taken, job.reason = 0, ""
        self._wait(queue, job)
        return True

    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=True)
    def remove(self, queue: str, number: int) -> bool:
        """Deletes a job in any state. Returns False if there is no such job."""
        if (job := self._find_job(queue, number)) is None:
            return False
        self._delete_job(queue, job)
        return True

    @added_in(2)
    @costs(step_bytes=_JOB_STEP_BYTES)
    @command(frees_space=True)
    def purge_jobs(self, queue: str, states: list[JobState], up_to: int | None = None) -> tuple[int, int]:
        """Deletes up to 1,000 jobs in these states. Returns their count, and the `up_to` for the next call: the number
        of the newest job at the first call, so that producers cannot keep a purge going."""
        newest, count = self.last if up_to is None else up_to, 0
        for state in dict.fromkeys(states):
            for number in self._numbers_of_jobs(queue, STATES[state], MAX_JOBS_PER_COMMAND - count):
                count += number <= newest and self.remove(queue, number)
        return count, newest

    @costs(step_bytes=_JOB_STEP_BYTES)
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
            self.alarms.cancel(_QUEUE_ALARM_PREFIX + queue)
            self._forget_queue(queue)
        return left

    def _may_expire(self, queue: str, ttl: float | None) -> bool:
        alarms, name = self.alarms, _QUEUE_ALARM_PREFIX + queue
        if ttl is None or name in alarms.fresh or name in alarms.times:
            return True
        return is_within_exemption(alarms._size(), expiry_growth(queue, ttl), self._queue_sizes)

    @added_in(3)
    @costs(growth=expiry_growth)
    @command(frees_space=_may_expire)
    def expire_queue(self, queue: str, ttl: Seconds | None) -> None:
        """Deletes a queue after `ttl` seconds, once none of its jobs is running. None cancels that."""
        self._check_queue_name(queue)
        if ttl is None:
            self.alarms.cancel(_QUEUE_ALARM_PREFIX + queue)
        else:
            self.alarms._set(_QUEUE_ALARM_PREFIX + queue, ttl)

    def _on_queue_expired(self, queue: str) -> None:
        if queue not in self.priorities:
            return
        if any(job.token for job in self._scan_jobs(queue, TAKEN, 0)):
            self.alarms._set(_QUEUE_ALARM_PREFIX + queue, _QUEUE_RECHECK_S)
        elif self.delete(queue):
            self.alarms._set(_QUEUE_ALARM_PREFIX + queue, 0.0)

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
        workers = self.idle.count(queue) + (jobs[TAKEN] if self.raft._format >= BUSY_WORKER_COUNT_FORMAT else 0)
        return Counts(jobs[WAITING], jobs[DELAYED], jobs[TAKEN], jobs[DEAD], workers)

    @query
    def dead_letters(self, queue: str, most: Annotated[int, Meta(ge=1)] = 1000) -> list[Dead]:
        """Returns the dead letters by number, or in library format 1 in the order of their last failures."""
        self._check(queue)
        if self.raft._format >= SORTED_DEAD_LETTERS_FORMAT:
            jobs = self._scan_jobs(queue, DEAD, 0)
        else:
            jobs = filter(None, (self._find_job(queue, number) for number in self.dead.keys(queue)))
        dead = (Dead(job.number, job.data, job.taken, job.reason) for job in islice(jobs, most))
        return collect_result("the dead letters", dead, lambda one: text_size(one.data, one.reason))

    @query
    def job_page(
        self, queue: str, state: JobState, after: int = 0, limit: PageSize = MAX_PAGE_ITEMS
    ) -> tuple[list[Listed], bool]:
        """Returns the jobs in a state with a number above `after`, in ascending order, and whether there are more."""
        self._check(queue)
        page: list[Listed] = []
        size, has_more = 0, False
        for job in self._scan_jobs(queue, STATES[state], after):
            if has_more := len(page) == limit or size >= _MAX_REPLY_BYTES:
                break
            page.append(_listed(job))
            size += len(job.data) + len(job.reason)
        reserve_result("a page of jobs", len(page), size)
        return page, has_more

    @query
    def job_numbered(self, queue: str, number: int) -> Listed | None:
        if (job := self._find_job(queue, number)) is None:
            return None
        reserve_result("a job", 1, text_size(job.data, job.reason))
        return _listed(job)

    @query
    def last_job_date(self) -> float | None:
        """Returns the latest date for which a job in any queue is waiting."""
        return self._job_deadlines.last_date()

    @query
    def names(self) -> list[str]:
        """Returns the names of all queues."""
        return collect_result("the names of all queues", self._known_queues(), text_size)

    @query
    def queue_page(
        self, after: str | None = None, limit: PageSize = MAX_PAGE_ITEMS, prefix: str = ""
    ) -> list[QueueStats]:
        """Returns queues by name. A page with fewer than `limit` is the last."""
        names = collect_result("a page of queues", islice(self._queue_names.scan(prefix, after), limit), text_size)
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

    def __raftify_jobs__(self) -> tuple[int, int]:
        totals = self.queue_totals()
        return totals.waiting + totals.delayed + totals.taken, totals.dead

    # ---- alarms ------------------------------------------------------------------------------------------------------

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
        elif name.startswith(_QUEUE_ALARM_PREFIX):
            self._on_queue_expired(name.removeprefix(_QUEUE_ALARM_PREFIX))
        elif name.startswith(_WORKER_ALARM_PREFIX):
            self.leave(*unpair(name.removeprefix(_WORKER_ALARM_PREFIX)))
        elif name.startswith(LISTENER_ALARM_PREFIX) and self.raft._format >= QUEUE_GROUP_FORMAT:
            self._leave_slot(name.removeprefix(LISTENER_ALARM_PREFIX))
        else:
            super().on_alarm(name)

    # ---- queues ------------------------------------------------------------------------------------------------------

    def _has_queue(self, queue: str) -> bool:
        return queue in self.priorities or queue in self._timers_per_queue

    def _known_queues(self) -> Iterator[str]:
        """In library format 1, a timer does not create its queue before it fires."""
        return (
            name
            for name in self._queue_names.scan()
            if self.raft._format >= TIMER_QUEUE_FORMAT or name in self.priorities
        )

    def _check(self, queue: str) -> None:
        if queue in self.priorities or (self.raft._format >= TIMER_QUEUE_FORMAT and self._has_queue(queue)):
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


def _listed(job: Record) -> Listed:
    return Listed(job.number, job.data, _STATE_NAMES[job.state], job.priority, job.taken, job.attempts, job.reason)
