"""The job store. It keeps three kinds of keys in one dict, and changes them together in transactions:

- `job/ID` has the pickled job, and the name of its `due/` key. It may also say when a caller set the next run time
  (`scheduled_at`), and that the grace time is the job's own (`has_own_grace_time`).
- `due/TIME/ID` exists for each job that is not paused. These keys sort by the next run time.
- `changed` gets a new value whenever a job is added or modified, which wakes the leader.

Two rules fence a deposed scheduler. It checks its lease before each job that it hands to an executor. And a run is
recorded only if the job is still due at the time of that run, so a late record never undoes a newer one.

An exception from `update_job`, `remove_job` or `get_next_run_time` would end the scheduler's thread. So a record that
fails is kept, and retried by `get_due_jobs`, whose errors the scheduler handles.
"""

import pickle
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final

from apscheduler.events import EVENT_JOBSTORE_REMOVED, EVENT_SCHEDULER_PAUSED
from apscheduler.job import Job
from apscheduler.jobstores.base import BaseJobStore, ConflictingIdError, JobLookupError
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.schedulers.base import STATE_RUNNING, STATE_STOPPED

from ... import RaftError, kit
from ..._ffi.durations import to_seconds
from ..._ffi.logs import escaping
from .._outages import connection_errors
from ._candidate import RETRY_DELAY_S, Candidate
from ._misfires import DEFAULT_GRACE_TIME, grace_time, mark_default, would_skip

_JOB: Final = "job/"
_DUE: Final = "due/"
_CHANGED: Final = "changed"
_PAGE_KEYS: Final = 32

#: The value of a `job/` key.
Stored = dict[str, Any]


def _due_key(job: Job) -> str | None:
    if job.next_run_time is None:
        return None
    return f"{_DUE}{job.next_run_time.astimezone(UTC).isoformat(timespec='microseconds')}/{job.id}"


def _due_time(key: str) -> datetime:
    return datetime.fromisoformat(key.split("/", 2)[1])


@dataclass
class _Run:
    """A due job, as it was read at `now`."""

    job: Job
    stored: Stored
    now: datetime
    #: Whether the scheduler removes the job after this run.
    is_last: bool = False


class _DueJobs(list[Job]):
    """A list that lets the store act before and after the scheduler processes each job."""

    def __init__(self, runs: list[_Run], process: Callable[[list[_Run]], Iterator[Job]]) -> None:
        super().__init__(run.job for run in runs)
        self._process = partial(process, runs)

    def __iter__(self) -> Iterator[Job]:
        return self._process()


class RaftifyJobStore(BaseJobStore):  # type: ignore[misc]
    """Stores jobs in a cluster. Of the running schedulers that share them, one is elected to run them.

    Args:
        url: The cluster's URL, such as `raftify://a:7001?node=b:7001`.
        name: The name of the dict that holds the jobs, and of the election.
        ttl: How long after the elected scheduler dies another one takes over.
        pickle_protocol: The protocol for pickling jobs.

    Raises:
        ValueError: The URL or another argument is invalid.
    """

    def __init__(
        self,
        url: str,
        name: str = "apscheduler",
        ttl: float | str = 10.0,
        pickle_protocol: int = pickle.HIGHEST_PROTOCOL,
    ) -> None:
        super().__init__()
        self._url, self._name = url, name
        self.pickle_protocol = int(pickle_protocol)
        self._connect()
        self._shared.election(name, ttl=ttl)  # validates the arguments
        self._ttl = to_seconds(ttl)
        #: Held while a job is submitted and recorded, so that the scheduler does not resign in between.
        self._lock = threading.RLock()
        self._candidate: Candidate | None = None
        #: The thread of a `BackgroundScheduler`, once it has joined the election.
        self._scheduler_thread: threading.Thread | None = None
        self._submitting: _Run | None = None
        self._unrecorded: _Run | None = None
        #: The result of the last `lookup_job`, and its `due/` key at that time.
        self._looked_up: tuple[Job | None, str | None] = None, None
        #: The versions of the jobs that this process cannot load. A job's two keys have the same version.
        self._unloadable: set[int] = set()

    def _connect(self) -> None:
        # AsyncIOScheduler calls its job stores on the event loop.
        self._shared = kit.connect_blocking(self._url, allow_in_event_loop=True)
        self._dict = self._shared.dict(self._name)

    # ---- the election ------------------------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """Whether this store's scheduler is the one that runs the jobs."""
        candidate = self._candidate
        return candidate is not None and candidate.is_leader

    @property
    def _is_standby(self) -> bool:
        return self._scheduler is not None and not self.is_leader

    @connection_errors()
    def start(self, scheduler: Any, alias: str) -> None:
        self._dict.size()  # raises if the URL does not lead to a cluster that serves the kit
        super().start(scheduler, alias)
        escaping(self._logger)
        if scheduler is not None:
            mark_default(scheduler._job_defaults)
            scheduler.add_listener(self._resign_if_idle, EVENT_SCHEDULER_PAUSED | EVENT_JOBSTORE_REMOVED)

    def shutdown(self) -> None:
        if self._scheduler is not None:
            self._scheduler.remove_listener(self._resign_if_idle)
        self._resign()
        self._shared.close()
        self._connect()  # a scheduler can be started again, and nothing connects until then

    def _join_election(self) -> None:
        """Runs on the scheduler's thread."""
        scheduler, thread = self._scheduler, threading.current_thread()
        self._candidate = Candidate(self._url, self._name, self._ttl, _CHANGED, scheduler.wakeup, self._logger)
        if isinstance(scheduler, BackgroundScheduler) and thread is not self._scheduler_thread:
            self._scheduler_thread = thread
            threading.Thread(target=self._resign_after, args=[thread], name="raftify-apscheduler", daemon=True).start()

    def _resign_after(self, thread: threading.Thread) -> None:
        """An exception ends the scheduler's thread but not its process, which would renew the lease forever."""
        thread.join()
        with self._lock:
            if thread is self._scheduler_thread and self._candidate is not None:
                if self._scheduler.running:
                    self._logger.error("This scheduler's thread has ended, so it leaves the election; restart it")
                self._resign()

    def _resign_if_idle(self, event: Any) -> None:
        """Leaves the election once the scheduler no longer runs this store's jobs."""
        with self._lock:
            if self._scheduler.state != STATE_RUNNING or event.alias == self._alias:
                self._resign()

    def _resign(self) -> None:
        with self._lock:
            self._try_to_record()
            candidate, self._candidate = self._candidate, None
            if candidate is not None:
                candidate.stop()

    # ---- running jobs ------------------------------------------------------------------------------------------------

    @connection_errors()
    def get_due_jobs(self, now: datetime) -> list[Job]:
        with self._lock:
            scheduler = self._scheduler
            if self._candidate is None and scheduler is not None and scheduler.state == STATE_RUNNING:
                self._join_election()
            self._record()
        if self._is_standby:
            return []
        due: dict[str, tuple[str, int]] = {}
        for run_time, job_id, key, version in self._schedule():
            if run_time > now:
                break
            due[_JOB + job_id] = key, version
        runs = [
            _Run(job, stored, now)
            for key, stored in self._dict.get_many(due).items()
            if stored["due"] == due[key][0] and (job := self._try_to_load(key, stored, due[key][1]))
        ]
        return [run.job for run in runs] if scheduler is None else _DueJobs(runs, self._submit)

    def _submit(self, runs: list[_Run]) -> Iterator[Job]:
        for run in runs:
            with self._lock:
                if self._unrecorded is not None or self._scheduler.state != STATE_RUNNING or not self.is_leader:
                    return
                self._excuse_delay(run)
                self._submitting = run
                try:
                    yield run.job
                except GeneratorExit:
                    # Once `shutdown` has been called, the scheduler raises instead of removing a job after its last run.
                    if self._scheduler.state == STATE_STOPPED:
                        self._submitted(run)
                    raise
                finally:
                    self._submitting = None

    def _excuse_delay(self, run: _Run) -> None:
        """Extends the default grace time of the executor's copy of a job. The stored job keeps its own."""
        if run.job.misfire_grace_time is not DEFAULT_GRACE_TIME or self._candidate is None:
            return
        # A time that was long past when the caller set it is a misfire. The call itself may have waited for a failover.
        owed_since = max(self._candidate.responsible_since, run.stored.get("scheduled_at", 0) - self._ttl)
        run.job.misfire_grace_time = grace_time(run.job, owed_since=owed_since, now=time.time())

    def _submitted(self, run: _Run) -> None:
        """Records a run. This is idempotent, because a listener may remove the job before the scheduler updates it."""
        self._unrecorded = run
        self._try_to_record()

    def _try_to_record(self) -> None:
        try:
            self._record()
        except RaftError as error:
            self._logger.warning("A job's run is not recorded yet, so another scheduler may repeat it: %s", error)

    def _record(self) -> None:
        """Advances the job of the unrecorded run. It keeps the changes that other processes have made meanwhile."""

        def advance(jobs: kit.BlockingTransaction[Any], run: _Run) -> None:
            stored = jobs.get(key := _JOB + run.job.id)
            if stored is None or stored["due"] != run.stored["due"]:
                return
            if run.is_last and stored == run.stored:
                self._replace(jobs, run.job.id, stored, None)
            elif job := self._try_to_load(key, stored, 0):
                job.next_run_time = job.trigger.get_next_fire_time(job._get_run_times(run.now)[-1], run.now)
                self._replace(jobs, job.id, stored, job if job.next_run_time else None)

        if self._unrecorded is not None:
            self._shared.with_headroom().dict(self._name).transaction(partial(advance, run=self._unrecorded))
            self._unrecorded = None

    @connection_errors()
    def get_next_run_time(self) -> datetime | None:
        if self._unrecorded is None:
            try:
                return None if self._is_standby else next((run_time for run_time, *_ in self._schedule()), None)
            except RaftError as error:
                if self._scheduler is None:
                    raise
                self._logger.warning("Cannot read the next run time, and will retry: %s", error)
        return datetime.now(UTC) + timedelta(seconds=RETRY_DELAY_S)

    def _schedule(self) -> Iterator[tuple[datetime, str, str, int]]:
        """Yields the next run time, id, `due/` key and version of each job, earliest first."""
        after = None
        while True:
            page = self._dict.scan(_DUE, after=after, limit=_PAGE_KEYS)
            for after, _, version in page:
                if version not in self._unloadable:
                    yield _due_time(after), after.split("/", 2)[2], after, version
            if len(page) < _PAGE_KEYS:
                return

    # ---- reading and changing jobs -----------------------------------------------------------------------------------

    @connection_errors()
    def lookup_job(self, job_id: str) -> Job | None:
        if (stored := self._dict.get(f"{_JOB}{job_id}")) is None:
            return None
        self._looked_up = (job := self._load(stored)), stored["due"]
        return job

    @connection_errors()
    def get_all_jobs(self) -> list[Job]:
        jobs = [job for entry in self._dict.scan(_JOB, limit=None) if (job := self._try_to_load(*entry))]
        return sorted(jobs, key=lambda job: (job.next_run_time is None, _due_key(job) or ""))

    @connection_errors()
    def add_job(self, job: Job) -> None:
        now = datetime.now(UTC)

        def add(jobs: kit.BlockingTransaction[Any]) -> None:
            if jobs.get(_JOB + job.id) is not None:
                raise ConflictingIdError(job.id)
            self._replace(jobs, job.id, None, job, now.timestamp())
            jobs.set(_CHANGED, uuid.uuid4().hex)

        self._dict.transaction(add)

    @connection_errors()
    def update_job(self, job: Job) -> None:
        if (run := self._submitting) is not None and run.job is job:
            return self._submitted(run)
        # The leader may have run the job since it was looked up. Writing the old time back would repeat that run.
        is_replacement = self._looked_up[0] is not job
        keeps_time = not is_replacement and self._looked_up[1] == _due_key(job)
        now, next_run_time = datetime.now(UTC), job.next_run_time

        def update(jobs: kit.BlockingTransaction[Any]) -> None:
            if (stored := jobs.get(_JOB + job.id)) is None:
                raise JobLookupError(job.id)

            job.next_run_time = next_run_time  # an earlier attempt may have changed it
            if keeps_time and stored["due"] != _due_key(job):
                job.next_run_time = self._load(stored).next_run_time
            elif is_replacement and stored["due"] is not None:
                # A host that restarts during a takeover adds its jobs again.
                due = _due_time(stored["due"])
                if would_skip(job, due, now=now, takeover=self._ttl):
                    job.next_run_time = due.astimezone(next_run_time.tzinfo)

            is_rescheduled = stored["due"] != _due_key(job)
            scheduled_at = now.timestamp() if is_rescheduled else stored.get("scheduled_at")
            self._replace(jobs, job.id, stored, job, scheduled_at)
            jobs.set(_CHANGED, uuid.uuid4().hex)

        self._dict.transaction(update)

    @connection_errors()
    def remove_job(self, job_id: str) -> None:
        if (run := self._submitting) is not None and run.job.id == job_id:
            run.is_last = True
            self._submitted(run)
        elif not self._dict.transaction(partial(self._remove, job_id)):
            raise JobLookupError(job_id)

    @connection_errors()
    def remove_all_jobs(self) -> None:
        for key, _, _ in self._dict.scan(_JOB, limit=None):
            self._dict.transaction(partial(self._remove, key.removeprefix(_JOB)))

    def _remove(self, job_id: str, jobs: kit.BlockingTransaction[Any]) -> bool:
        if (stored := jobs.get(f"{_JOB}{job_id}")) is not None:
            self._replace(jobs, job_id, stored, None)
        return stored is not None

    def _replace(
        self,
        jobs: kit.BlockingTransaction[Any],
        job_id: str,
        old: Stored | None,
        new: Job | None,
        scheduled_at: float | None = None,
    ) -> None:
        if old is not None and old["due"] is not None:
            jobs.delete(old["due"])
        if new is None:
            jobs.delete(f"{_JOB}{job_id}")
            return

        due = _due_key(new)
        stored: Stored = {"due": due, "state": pickle.dumps(new.__getstate__(), self.pickle_protocol)}
        if scheduled_at is not None:
            stored["scheduled_at"] = scheduled_at
        if new.misfire_grace_time is not DEFAULT_GRACE_TIME:
            stored["has_own_grace_time"] = True

        jobs.set(_JOB + job_id, stored)
        if due is not None:
            jobs.set(due, None)

    def _load(self, stored: Stored) -> Job:
        job = Job.__new__(Job)
        job.__setstate__(pickle.loads(stored["state"]))
        job._scheduler, job._jobstore_alias = self._scheduler, self._alias
        if job.misfire_grace_time == DEFAULT_GRACE_TIME and not stored.get("has_own_grace_time"):
            job.misfire_grace_time = DEFAULT_GRACE_TIME
        return job

    def _try_to_load(self, key: str, stored: Stored, version: int) -> Job | None:
        """Skips a job that cannot be loaded. It is not removed, because other hosts may have its code."""
        try:
            return self._load(stored)
        except Exception:
            self._logger.exception("Cannot load the job %r; deploy its code, or remove it", key.removeprefix(_JOB))
            self._unloadable.add(version)
            return None
