"""The arguments and results of the commands and queries of `Queues`."""

from typing import Annotated, Final, Literal, NamedTuple

from msgspec import Meta

from .._common.values import Seconds
from .job_table import DEAD, DELAYED, TAKEN, WAITING
from .timers import Attempts

#: The maximum number of jobs that one command takes or deletes. The application is blocked while it runs.
MAX_JOBS_PER_COMMAND: Final = 1000
#: The maximum number of queues from which a worker takes jobs.
MAX_QUEUES_PER_WORKER: Final = 1000

JobState = Literal["waiting", "delayed", "taken", "dead"]
STATES: Final[dict[JobState, int]] = {"waiting": WAITING, "delayed": DELAYED, "taken": TAKEN, "dead": DEAD}
BatchSize = Annotated[int, Meta(ge=1, le=MAX_JOBS_PER_COMMAND)]
Delay = Annotated[float, Meta(ge=0, le=1e9)]
#: Seconds since 1970, within the range of `datetime`.
Date = Annotated[float, Meta(ge=-1e11, le=1e12)]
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


class Put(NamedTuple):
    """A job to enqueue with `put_jobs`."""

    job: New
    #: No worker gets the job after this time.
    ttl: Seconds | None = None
    idempotency_key: str | None = None


class Delivery(NamedTuple):
    """A job from `take_from_queues`."""

    queue: str
    #: The worker name under which the job is held (`slot_of`).
    worker: str
    job: Taken


class Batch(NamedTuple):
    """The result of `take_from_queues`."""

    deliveries: list[Delivery]
    #: The log index of the command, from which a worker that got no job watches its slot.
    applied: int = 0


class Listener(NamedTuple):
    """The state of the slot with which a worker waits in `take_from_queues`."""

    is_waiting: bool
    #: The job on which the slot has a lease.
    delivery: Delivery | None = None


class Taker(NamedTuple):
    """A worker's request for a job: the arguments of `take`."""

    worker: Worker
    lease: Seconds
    wait: Delay = 0.0


class Held(NamedTuple):
    """A job that a worker has."""

    number: int
    token: int


class Receipt(NamedTuple):
    """Identifies one delivery of a job. With it, another process can finish the job."""

    number: int
    token: int
    attempt: int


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
    #: When the oldest waiting job became ready, in seconds since 1970. None if no job is waiting, or the time is not
    #: recorded.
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


def slot_of(worker: str, index: int) -> str:
    """Returns the worker name under which `take_from_queues` holds one job of a batch."""
    return f"{worker}/{index}"
