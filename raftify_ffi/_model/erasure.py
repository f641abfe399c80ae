"""The status and the result of an erasure (S58, erasure)."""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True)
class ErasureStatus:
    """The status of the cluster's latest erasure, as one node knows it."""

    #: The index of the erasure's log entry.
    index: int
    #: The members that have not confirmed it.
    waiting_for: tuple[int, ...] = ()
    #: The unconfirmed members that this node cannot reach.
    absent: tuple[int, ...] = ()
    #: Why some of the others cannot continue, and what to do about it, by member.
    obstacles: Mapping[int, str] = field(default_factory=dict)
    #: The paths of the states that members have saved before a repair or a catch-up, by member.
    saved_states: Mapping[int, tuple[str, ...]] = field(default_factory=dict)
    #: Whether the store keeps files of its own, as `SqliteStore` does. An erasure does not change them.
    has_store_files: bool = False


@dataclass(frozen=True)
class ErasureResult:
    """What may still hold deleted data after `Raft.erase`, besides earlier backups, archives and exports."""

    #: The index of the erasure's log entry.
    index: int
    #: The members that have not confirmed it, because they are unavailable. Each erases its files when it returns.
    absent: tuple[int, ...] = ()
    #: The entries of a datastore's `retired=`. Their values stay in the rows until a migration drops them.
    retired: tuple[str, ...] = ()
    #: The paths of the states that members have saved before a repair or a catch-up, by member.
    saved_states: Mapping[int, tuple[str, ...]] = field(default_factory=dict)
    #: Whether the store keeps files of its own, as `SqliteStore` does. An erasure does not change them.
    has_store_files: bool = False
    #: The number of jobs that were waiting, delayed or taken when the erasure began. It does not change their values.
    unfinished_jobs: int = 0
    #: The number of jobs that had used all their attempts. Their values and errors stay until you remove them.
    dead_letters: int = 0
