"""State digests: what a store returns for a slice of its state, and the status of checks and repairs (S25, S26)."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgspec


class DigestPart(NamedTuple):
    """The hash of one named part of a slice, such as a field, a table or a key."""

    #: The name that a report shows if nodes differ in this part.
    label: str
    #: At most 64 bytes.
    hash: bytes
    #: The cursor of a slice that divides this part further, or `b""`. It is only checked if nodes differ in this part.
    finer: bytes = b""


class StateDigest(NamedTuple):
    """The digest of one slice of the state. A store's `state_digest(cursor)` returns it."""

    #: The hashes, in order. They must depend only on the state and the cursor. None means that this node cannot hash
    #: the slice, which leaves it out of the current pass.
    parts: Sequence[DigestPart] | None
    #: The cursor of the next slice, or `b""` after the last one. All nodes get the leader's value.
    next: bytes = b""
    #: The fraction of the state that the pass has covered after this slice, from 0 to 1. Only used for display.
    progress: float = 0.0
    #: The cost of the slice in seconds, which sets the pace of background checks. Defaults to the duration of the call.
    seconds: float | None = None


@dataclass(frozen=True)
class StateDifference:
    """A part of the state in which nodes differ."""

    #: The part's name, such as a field and a key. Empty if the store returns a single hash.
    label: str
    #: The log index at which the states were compared.
    index: int
    #: The node ids, grouped by equal content. The largest group comes first, but it is not necessarily right.
    groups: tuple[tuple[int, ...], ...]

    @classmethod
    def from_json(cls, facts: Mapping[str, Any]) -> StateDifference:
        """Converts the decoded JSON of the native library."""
        return msgspec.convert(facts, cls, str_keys=True)


@dataclass(frozen=True)
class CheckProgress:
    """The progress of a running pass over the state."""

    #: The log index of the first slice.
    started_index: int
    #: The number of slices compared so far.
    slices: int
    #: The fraction of the state compared so far, as estimated by the store.
    progress: float


@dataclass(frozen=True)
class CheckResult:
    """A finished pass over the state."""

    started_index: int
    finished_index: int
    #: When the pass finished, in seconds since 1970 on the leader's clock.
    time: float
    slices: int
    #: The members whose whole state was compared.
    compared: tuple[int, ...]
    #: The other members, each with the reason why it was left out.
    skipped: Mapping[int, str] = field(default_factory=dict)


@dataclass(frozen=True)
class ReplacedState:
    """A state that a node gave up for a catch-up snapshot while the members' states differed. It may be the right one."""

    #: The index of the saved state.
    index: int
    #: The member that sent the snapshot.
    source: int
    #: The path of the backup, on that node's machine.
    backup: str

    @classmethod
    def from_json(cls, facts: Mapping[str, Any]) -> ReplacedState:
        """Converts the decoded JSON of the native library."""
        return msgspec.convert(facts, cls, str_keys=True)


@dataclass(frozen=True)
class Verification:
    """The status of the comparison of the members' states."""

    #: The members that do not compute the same kind of digest as this node. No checks run unless this is empty.
    waiting_for: tuple[int, ...] = ()
    #: The pass in progress, if any.
    running: CheckProgress | None = None
    #: The latest finished pass, if any.
    last: CheckResult | None = None
    #: The known differences, at most 16. They remain listed until a later pass finds the states equal.
    differences: tuple[StateDifference, ...] = ()
    #: This node's replaced states. They remain listed until you call `acknowledge_replaced_states`.
    replaced_states: tuple[ReplacedState, ...] = ()

    @classmethod
    def from_json(cls, facts: Mapping[str, Any]) -> Verification:
        """Converts the decoded JSON of the native library."""
        return msgspec.convert(facts, cls, str_keys=True)


@dataclass(frozen=True)
class RepairStatus:
    """The status of the cluster's latest repair, as one node knows it."""

    #: The index of the repair's log entry.
    index: int
    #: The member whose state replaces the others'.
    source: int
    #: The members that are not known to have the source's state yet.
    waiting_for: tuple[int, ...] = ()
    #: This node's step: `"snapshot"` on the source, `"backup"` and then `"transfer"` on the others, and finally `"done"`.
    phase: str = "done"
    #: The backup of this node's previous state, if it was saved since the node started.
    backup: str | None = None
    #: Why this node cannot finish its step, and what to do about it.
    error: str | None = None

    @classmethod
    def from_json(cls, facts: Mapping[str, Any]) -> RepairStatus:
        """Converts the decoded JSON of the native library."""
        return msgspec.convert(facts, cls, str_keys=True)
