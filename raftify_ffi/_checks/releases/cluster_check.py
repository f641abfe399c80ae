"""Decides whether a node that has started may apply new entries (S29, changed code). It does no I/O.

`policy.py` tells which members' releases conflict with this node's. This decides who gives way. It
uses only what the handshakes carry, so nodes that agree never wait for each other's decision.
"""

import enum
from collections.abc import Set
from dataclasses import dataclass
from typing import NamedTuple

from .release import Start


class Outcome(enum.Enum):
    PASS = enum.auto()
    WAIT = enum.auto()
    REFUSE = enum.auto()


class Decision(NamedTuple):
    outcome: Outcome
    #: The member that is the reason, if there is one.
    member: int | None = None


@dataclass(frozen=True)
class ClusterView:
    node_id: int
    leader: int | None
    voters: Set[int]
    learners: Set[int]
    #: How this node and each connected member have started.
    starts: dict[int, Start]
    #: The connected members whose releases must not run beside this node's.
    conflicts: Set[int]
    #: The member because of which this release was refused at an earlier start without entries.
    refused_by: int | None = None

    def decide(self) -> Decision:
        start = self.starts[self.node_id]
        if start.is_empty:
            return self._without_entries()
        if start is Start.SWITCHED:
            return self._after_switch()
        return self._after_ordinary_start()

    def _after_ordinary_start(self) -> Decision:
        if self._is_majority(self._confirming):
            return Decision(Outcome.PASS)
        if self._is_majority(self.conflicts - self._started(Start.EMPTY_AGAIN)):
            return self._because_of_conflict(Outcome.REFUSE)
        if self.conflicts & self.voters:
            return self._because_of_conflict(Outcome.WAIT)

        # A node that reaches only its leader must work too.
        return Decision(Outcome.WAIT if self.leader is None else Outcome.PASS)

    def _after_switch(self) -> Decision:
        if self.conflicts & self.voters and not self._is_majority(self.voters - self.conflicts):
            return self._because_of_conflict(Outcome.REFUSE)
        if self.conflicts:  # even a minority may still be applying entries
            return self._because_of_conflict(Outcome.WAIT)

        is_confirmed = self.leader is not None and self._is_majority(self._agreeing)
        return Decision(Outcome.PASS if is_confirmed else Outcome.WAIT)

    def _without_entries(self) -> Decision:
        """Such nodes follow the leader even if they are a majority, because they have applied nothing."""
        if self.leader not in self.starts:
            return Decision(Outcome.WAIT)

        empty = self._started(Start.EMPTY) | self._started(Start.EMPTY_AGAIN)
        if self._is_majority(self.conflicts - empty):
            return self._because_of_conflict(Outcome.REFUSE)

        # Nodes that were refused may have stored enough of the log to win an election.
        leads_again = self.leader == self.node_id and self.starts[self.node_id] is Start.EMPTY_AGAIN
        opposed = {one for one in self.conflicts if leads_again or one in (self.leader, self.refused_by)}
        confirming = self._confirming - empty
        if confirming and self._is_majority(confirming | {self.node_id}):
            return Decision(Outcome.PASS)
        if opposed:
            may_give_way = opposed <= self._started(Start.SWITCHED) and self._is_majority(self.voters - self.conflicts)
            return Decision(Outcome.WAIT if may_give_way else Outcome.REFUSE, min(opposed))

        if self.refused_by in self.voters | self.learners and self.refused_by not in self.starts:
            return Decision(Outcome.WAIT, self.refused_by)
        return Decision(Outcome.PASS)

    @property
    def _agreeing(self) -> set[int]:
        return self.starts.keys() - self.conflicts

    @property
    def _confirming(self) -> set[int]:
        """Members that have switched may still be waiting for one that rightly applies the other release."""
        if self.conflicts and self.conflicts <= self._started(Start.UNCHECKED):
            return self._agreeing
        return self._agreeing - self._started(Start.SWITCHED)

    def _started(self, start: Start) -> set[int]:
        return {member for member, its in self.starts.items() if its is start}

    def _is_majority(self, members: Set[int]) -> bool:
        return 2 * len(members & self.voters) > len(self.voters)

    def _because_of_conflict(self, outcome: Outcome) -> Decision:
        return Decision(outcome, min(self.conflicts & self.voters or self.conflicts))
