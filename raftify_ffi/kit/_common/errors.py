"""The kit's exceptions for locks, queues and typed values."""

from typing import Any

from ..._errors import NoLeader, RaftError, RaftTimeout


class LeaseLost(RaftError):
    """A lock, election or job was lost before its block ended, because no renewal was confirmed within its TTL, or
    because an operator broke it. Another client may hold it now."""

    def __init__(
        self, message: str = "", *, lease: str | None = None, committed: bool | None = None, **facts: Any
    ) -> None:
        super().__init__(message, committed=committed, **facts)
        #: The name of the lease, such as `lock/report`, or None for a job.
        self.lease = lease


class NotAcquired(RaftTimeout):
    """The cluster is reachable, but a lock, barrier or rate limit did not admit the caller in time."""


class QueueEmpty(RaftTimeout):
    """The cluster is reachable, but the queue had no job for the caller in time."""


class MessagesMissed(RaftError):
    """A subscriber fell behind, and the cluster has dropped messages that it may not have received, or a repair
    has replaced them."""


class WrongType(RaftError, ValueError):
    """A stored value does not have the type that its dict or queue was opened with."""


def unavailable(what: str, limit: float) -> NoLeader:
    """Returns the error for a wait that timed out while the cluster did not answer."""
    return NoLeader(
        f"{what}: timed out after {limit:g} s because the cluster did not answer; check it with `raftify_cli health`",
        retryable=True,
    )
