"""How far a node has got in stopping, and why it stops. `shutdown.py` has the sequence."""

import enum

from .._errors import RaftError
from .._util.latch import Latch


class Phase(enum.IntEnum):
    #: This includes startup.
    RUNNING = enum.auto()
    #: The node rejects proposals, and takes a snapshot. Only a graceful stop has this phase, and not with every store.
    FINAL_SNAPSHOT = enum.auto()
    #: The engine was asked to stop. An open transaction may still finish.
    CLOSING_ENGINE = enum.auto()
    #: The engine has stopped, or has never started.
    CLOSING_STORE = enum.auto()
    #: The node no longer uses its store.
    STOPPED = enum.auto()


class Reason(enum.Enum):
    """What began the stop."""

    #: The application has closed the node, given up its start, or ended its event loop.
    CLOSED = enum.auto()
    #: The store has failed in a way that the engine does not know of.
    STORE_FAILED = enum.auto()
    #: The engine has stopped by itself, after a failure or because the node was removed.
    ENGINE_STOPPED = enum.auto()


class StopState:
    """The phase only advances, and the first reason stays. Any thread, or a finalizer, may change them."""

    def __init__(self) -> None:
        #: Only ever appended to, so that two threads cannot set the phase back.
        self._phases = [Phase.RUNNING]
        self.reason: Latch[Reason] = Latch()
        #: The error that has stopped the node, once the engine has stopped. It may be later than the reason.
        self.error: RaftError | None = None

    @property
    def phase(self) -> Phase:
        return max(self._phases)

    @property
    def has_begun(self) -> bool:
        return self.phase > Phase.RUNNING

    @property
    def rejects_proposals(self) -> bool:
        """Without a final snapshot the engine decides, because an open transaction may still finish."""
        return Phase.FINAL_SNAPSHOT in self._phases

    def advance(self, phase: Phase, reason: Reason | None = None) -> None:
        if phase > self.phase:
            self._phases.append(phase)
        if reason is not None:
            self.reason.set(reason)  # this comes last, because it wakes a task that reads the phase
