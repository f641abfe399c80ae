"""The jobs that a command puts. They belong to its draft, so they are undone with it."""

from typing import Any, NamedTuple

from ..._context.moment import RUNNING
from ..._errors import InvalidArgument


class Job(NamedTuple):
    #: The attribute of the class, and the name of its queue in the kit.
    outbox: str
    queue: str
    #: The kit's encoded command that puts the job.
    call: bytes
    #: The bytes that it adds to the state.
    growth: int
    #: The arguments of that command.
    arguments: tuple[Any, ...]


def put_job(where: str, job: Job) -> None:
    """Adds a job to the running command."""
    draft = RUNNING.changes
    if draft is None or not draft.tracks_calls:
        raise InvalidArgument(
            f"{where}.put() works only within a command or `on_alarm`, whose job commits with it; elsewhere, use "
            f"`await kit.on(raft).queue({job.queue!r}).put(…)`"
        )
    draft.put_job(job)
