"""The storage for jobs in library format 1: linked lists, as the snapshots of that format have them.

After an upgrade, jobs leave it when their state changes, and in the background (`job_store.py`).
"""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, NamedTuple

from ..._capacity.ledger import text_size
from .._common.rows import CountedRows, Rows
from .job_table import DEAD, DELAYED, TAKEN, WAITING, Record
lazy from .job_store import JobStore

#: The memory for a job in all these rows, apart from its contents.
_JOB_BYTES: Final = 650


class Job(NamedTuple):
    """A job in a queue. `Record` describes the fields."""

    data: bytes
    priority: int
    attempts: int
    taken: int
    worker: str
    token: int
    reason: str


class Jobs(CountedRows[int, Job]):
    """Jobs by queue and number."""

    def _item_size(self, row: str, key: int, value: Job) -> int:
        return _JOB_BYTES + text_size(row, value.data, value.worker, value.reason)


class Lines(Rows[tuple[str, int], int, None]):
    """The numbers of waiting jobs, by queue and priority."""


class Numbers(Rows[str, int, None]):
    """Numbers of jobs by queue."""


class LinkedJobs:
    """A view of these fields with the methods of `JobTable`."""

    def __init__(self, store: JobStore) -> None:
        self._jobs, self._waiting, self._dead = store.jobs, store.waiting, store.dead
        self._priorities, self._busy = store.priorities, store.busy

    def count_waiting(self, queue: str) -> int:
        return sum(self._waiting.count((queue, priority)) for priority in self._priorities.get(queue, ()))

    def get(self, queue: str, number: int) -> Record | None:
        job = self._jobs.get(queue, number)
        if job is None:
            return None
        if job.worker or job.token:
            state = TAKEN
        elif self._waiting.has((queue, job.priority), number):
            state = WAITING
        else:
            state = DEAD if self._dead.has(queue, number) else DELAYED
        data, priority, attempts, taken, worker, token, reason = job
        return Record(number, data, attempts, state, 0, 0, priority, b"", b"", taken, worker, token, reason)

    def head(self, queue: str) -> Record | None:
        priorities = self._priorities.get(queue)
        return self.get(queue, self._waiting.first((queue, priorities[-1])) or 0) if priorities else None

    def last(self) -> tuple[str, Record]:
        """Returns some job with its queue. If it is waiting, it is the last in its line."""
        # Unlike `reversed`, `popitem` does not pass the slots of deleted rows again and again.
        if self._waiting.ends:
            line, ends = self._waiting.ends.popitem()
            self._waiting.ends[line], queue = ends, line[0]
        else:
            queue, ends = self._jobs.ends.popitem()
            self._jobs.ends[queue] = ends
        job = self.get(queue, ends[1])
        assert job is not None
        return queue, job

    def numbers(self, queue: str, state: int) -> Iterator[int]:
        """Yields the numbers of the jobs in a state, in any order. Only delayed jobs need a search."""
        if state == WAITING:
            for priority in self._priorities.get(queue, ()):
                yield from self._waiting.keys((queue, priority))
        elif state == DEAD:
            yield from self._dead.keys(queue)
        else:
            yield from (job.number for job in self.scan(queue, state, 0))

    def scan(self, queue: str, state: int, after: int) -> Iterator[Record]:
        numbers: Iterator[int]
        if state == DEAD:
            numbers = iter(sorted(self._dead.keys(queue)))
        elif state == TAKEN:
            numbers = iter(sorted(self._busy.get(queue, worker) or 0 for worker in self._busy.keys(queue)))
        else:
            numbers = self._jobs.keys(queue, after if self._jobs.has(queue, after) else None)
        for number in numbers:
            if number > after and (job := self.get(queue, number)) is not None and job.state == state:
                yield job

    def insert(self, queue: str, job: Record, *, first: bool) -> None:
        stored = Job(job.data, job.priority, job.attempts, job.taken, job.worker, job.token, job.reason)
        self._jobs.put(queue, job.number, stored)
        if job.state == DEAD:
            self._dead.put(queue, job.number, None)
        elif job.state == WAITING:
            if not self._waiting.count((queue, job.priority)):
                priorities = self._priorities.get(queue, ())
                at = bisect_left(priorities, job.priority)
                self._priorities[queue] = (*priorities[:at], job.priority, *priorities[at:])
            self._waiting.put((queue, job.priority), job.number, None, first=first)

    def extract(self, queue: str, job: Record) -> None:
        """Takes a job out of its state. It keeps its place among the queue's jobs until `forget`."""
        if job.state == DEAD:
            self._dead.pop(queue, job.number)
        elif job.state == WAITING:
            self._waiting.pop((queue, job.priority), job.number)
            if not self._waiting.count((queue, job.priority)):
                priorities = self._priorities[queue]
                at = bisect_left(priorities, job.priority)
                self._priorities[queue] = priorities[:at] + priorities[at + 1 :]

    def forget(self, queue: str, job: Record) -> None:
        self._jobs.pop(queue, job.number)
