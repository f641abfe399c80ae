"""`Outbox`: a queue into which a datastore's commands put jobs."""

from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, Self

from ..._calls.calls import Path, beginning_of
from ..._classes.definition.methods import Command
from ..._classes.definition.outboxes import OutboxField
from ..._classes.definition.replicated import signature_of
from ..._datastore.kit.jobs import Job, put_job
from ..._errors import InvalidArgument
from ..._ffi.durations import Duration
from .._common.lengths import MAX_NAME_CHARS
from .._common.typed import ValueCodec, value_codec
from .growth import put_jobs_growth
from .messages import Put
from .puts import checked_date, checked_put
from .state import Queues

_PATH: Final = Path(("queues",)).data


class PutJob[V](NamedTuple):
    """A job that a command of an object without a node has put, with the options of `Outbox.put`. Times are in seconds."""

    value: V
    priority: int = 0
    delay: float = 0.0
    attempts: int = 5
    ttl: float | None = None
    idempotency_key: str | None = None
    at: datetime | None = None


class Outbox[V = Any](OutboxField):
    """A job queue in the class body of a `Datastore`. A job that a command puts exists exactly if that command commits.

    The jobs are in the kit's queue with the outbox's stored name, which the datastore's cluster also serves.

    Args:
        queue: Another name for the queue, such as one with a prefix: `mails: Outbox[Mail] = Outbox("shop:mails")`.

    Example:
        ```python
        class Shop(Datastore):
            mails: Outbox[Mail]

            @command
            def greet(self, email: str) -> None:
                self.mails.put(Mail(email), delay=60)

        await kit.on(raft).queue("mails", Mail).work(send)
        ```
    """

    _codec: ValueCodec[V]

    def __init__(self, queue: str | None = None) -> None:
        if queue is not None and not (isinstance(queue, str) and 0 < len(queue) <= MAX_NAME_CHARS):
            raise TypeError(
                f"Outbox({queue!r:.100}): the queue's name must be a str of 1 to {MAX_NAME_CHARS:,} characters"
            )
        self._queue = queue or ""
        self._where = ""

    @classmethod
    def declare(cls, where: str, stored_name: str, value_type: Any, class_value: object) -> Self:
        if not isinstance(class_value, Outbox):
            raise TypeError(f'{where} is an Outbox, so it has no default; remove it, or write `= Outbox("name")`')

        outbox = cls(class_value._queue or stored_name)
        outbox._where = where
        try:
            outbox._codec = value_codec(where, value_type).for_outbox()
        except InvalidArgument as error:
            raise TypeError(str(error)) from None
        return outbox

    def __repr__(self) -> str:
        return f"Outbox({self._queue!r})"

    def put(
        self,
        value: V,
        *,
        priority: int = 0,
        delay: Duration = 0.0,
        attempts: int = 5,
        ttl: Duration | None = None,
        idempotency_key: str | None = None,
        at: datetime | None = None,
    ) -> None:
        """Adds a job when the running command commits. It takes the same options as `Queue.put`."""
        if not self._where:
            raise InvalidArgument(
                f"{self!r} belongs to no class; declare it in the body of a Datastore, as in `mails: Outbox[Mail]`"
            )

        put = checked_put(
            self._codec.encode(f"{self._where}.put()", value), priority, delay, attempts, ttl, idempotency_key
        )
        if at is None:
            self._put(Queues.put_jobs, put, [put])
        else:
            self._put(Queues.put_job_at, put, put, checked_date(at, delay, put))

    def _put(self, command: Command[Any, Any, Any], put: Put, *arguments: object) -> None:
        queue = self._queue
        call = beginning_of("Queues", 1, command.name) + signature_of(command).write((queue, *arguments), {}) + _PATH
        growth = put_jobs_growth(queue, [put])
        put_job(self._where, Job(self._where.rpartition(".")[2], queue, call, growth, (put, *arguments[1:])))

    def _shown(self, jobs: list[Job]) -> list[PutJob[V]]:
        """Returns the jobs that the queue would have."""
        shown, keys = [], set[str | None]()
        for job in jobs:
            (new, ttl, key), *date = job.arguments
            if job.queue == self._queue and (key is None or key not in keys):
                keys.add(key)
                value, at = (
                    self._codec.decode(self._where, new.data),
                    datetime.fromtimestamp(date[0], UTC) if date else None,
                )
                shown.append(PutJob(value, new.priority, new.delay, new.attempts, ttl, key, at))
        return shown
