"""What a datastore uses of the kit, which lies above it and is loaded on first use."""

from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Any, NamedTuple, Protocol

from ..._classes.definition.interface import Interface
from ..._context.moment import Moment
from ..._machine.base import Machine
from ..._machine.digest.state_walk import Fetch, StateWalk
from ..._model.prepare import PrepareBatch, Verdict
from .jobs import Job


class Judged(NamedTuple):
    verdict: Verdict
    #: The bytes that the call may add to the state.
    growth: int


class KitBatch(Protocol):
    """Judges the kit's calls and the commands' jobs in one batch, on the leader."""

    def judge_call(self, call: bytes, pending: int) -> Judged:
        """`pending` is the growth of the batch so far."""

    def admit_jobs(self, jobs: Sequence[Job]) -> Verdict | None:
        """Counts the jobs towards the quotas of their prefixes, or else returns an objection."""

    def make_room(self, growth: int) -> bool:
        """Returns whether an eviction has begun for a command that exceeds the quota. It wakes the batch."""


class KitReading(Protocol):
    """Parses the kit's part of a snapshot."""

    def take(self, chunk: bytes) -> Iterator[None]: ...


class HostedKit(Machine):
    """A deterministic machine whose sizes include its datastore's."""

    #: Whether the log has had a call or a job for it. Until then it is empty, and in no snapshot or digest.
    is_used: bool

    @abstractmethod
    def judge_batch(self, batch: PrepareBatch) -> KitBatch: ...

    @abstractmethod
    def applier_at(self, moment: Moment, format: int) -> Callable[[bytes], bytes]:
        """Returns a function that applies a call at the position that the datastore's context has then."""

    @abstractmethod
    def changed_watches(self) -> bytes | None:
        """Like `WatchIndex.changed_by`, for the calls since the last time."""

    @abstractmethod
    def walk_with(self, fields: dict[str, Fetch]) -> StateWalk:
        """Begins one pass over these fields and the kit."""

    @abstractmethod
    async def capture(self) -> AsyncIterator[bytes]: ...

    @abstractmethod
    def new_reading(self) -> KitReading: ...

    @abstractmethod
    async def read_parts_of(self, interface: Interface, state: Any) -> KitReading:
        """Copies the kit's parts in a deterministic class into a state for `install`."""

    @abstractmethod
    def install(self, reading: Any) -> None:
        """Replaces the state with what has been read. None makes it unused."""


#: Takes the datastore's machine.
type NewKit = Callable[[Machine], HostedKit]
