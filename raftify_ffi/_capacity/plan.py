"""The one table from a node's memory and disk to every default, threshold and reserve.

From 256 MiB of each, the shares add up to less than the whole. A setting that the user has given replaces its row.
"""

import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from .._model.quota import HEADROOM_FRACTION
from .._model.sizes import DEFAULT_MAX_PROPOSAL_BYTES
from .._model.status import ShareStatus
from .host import disk_size, local_members, node_memory

MIB: Final = 1 << 20
#: Every node can run a call that needs this much memory, however small its quota is.
MIN_WORK_BYTES: Final = 64 * MIB
#: The memory that a node needs whatever its quota is, and the least that it should have.
_FIXED_BYTES: Final = 160 * MIB
_SMALLEST_NODE_BYTES: Final = 256 * MIB


def with_headroom(state_quota: int) -> int:
    return state_quota + int(state_quota * HEADROOM_FRACTION)


def work_for_quota(state_quota: int) -> int:
    """Returns the memory for large calls and results on a node that can hold this quota. A follower that installs a
    snapshot uses the same memory for the second state.
    """
    return max(MIN_WORK_BYTES, state_quota * 3 // 2)


def result_for_quota(state_quota: int) -> int:
    """Returns how much stored data one command may return. Its result is encoded, validated and copied."""
    return work_for_quota(state_quota) // 4


def retained_for_quota(quota: int) -> int:
    """Returns the part of a quota that one kind of data may hold without being evicted or named in the quota's error."""
    return quota // 8


@dataclass(frozen=True)
class MemoryPlan:
    """How a node shares out its memory. All sizes are in bytes."""

    total: int
    #: Whether the state is an SQL database on disk, and not objects in memory.
    holds_sql: bool = False
    #: The memory that the members on this host divide among them, if it is more than `total`.
    undivided: int = 0

    #: The interpreter, the library's code, and the stacks of threads.
    runtime = 72 * MIB
    #: The recent changes of dicts and the idempotency keys of jobs, which are bounded and count towards no quota.
    histories = 28 * MIB
    #: The pages and the buffers of the connection that applies SQL entries.
    sql_applying = 16 * MIB

    @property
    def is_small(self) -> bool:
        """Whether it pays to give threads small stacks and no heaps of their own."""
        return self.total < 2048 * MIB

    @property
    def bookkeeping(self) -> int:
        """What the state keeps outside its quota: clients' sessions with their cached results, and its histories."""
        return 16 * MIB + (0 if self.holds_sql else self.histories)

    @property
    def log_cache(self) -> int:
        return min(self.total // 64, 64 * MIB)

    @property
    def read_sets(self) -> int:
        """What the watches of a datastore have read. It comes from the part that stays unassigned."""
        return min(self.total // 64, 64 * MIB)

    @property
    def cached_results(self) -> int:
        """The part of `bookkeeping` for the results that sessions keep for retries."""
        return min(self.total // 64, 16 * MIB)

    @property
    def state_quota(self) -> int:
        """The default quota of a state in memory."""
        return max((self.total - _FIXED_BYTES) // 3, self.total // 16)

    @property
    def state(self) -> int:
        """The quota and the headroom above it."""
        return with_headroom(self.state_quota)

    @property
    def work(self) -> int:
        """It gives up to a sixth to the buffers, so that a burst of commands can fill `max_pending_bytes`."""
        burst = self.buffer_limits(0)["max_pending_bytes"] + 3 * self.max_proposal_size
        most = work_for_quota(self.state_quota)
        return min(most, max(self._divisible - self.state - burst, most * 5 // 6, MIN_WORK_BYTES))

    @property
    def largest_read(self) -> int:
        """A lone query may also use the part of `work` that the buffers have, and what other local members do not use."""
        return work_for_quota(MemoryPlan(max(self.total, self.undivided)).state_quota)

    def largest_command(self, quota: int | None, state_size: int) -> int:
        """Returns the memory for a lone command's own objects. It may also use what the state does not use yet."""
        total = max(self.total, self.undivided)
        wanted = max(total // 2, self.work) if quota is None else work_for_quota(quota)
        return min(wanted, self.unused(state_size, self.max_proposal_size))

    def largest_decoding(self, quota: int | None, state_size: int, length: int) -> int:
        """Returns the memory for decoding a lone command of this length. That is brief, so it may take all that is
        unused, both here and on the smallest node that can hold the quota.
        """
        if quota is None:
            return self.unused(state_size, length)
        smallest = MemoryPlan(max(_SMALLEST_NODE_BYTES, _FIXED_BYTES + 3 * quota))
        return min(self.unused(state_size, length), smallest.unused(state_size, length))

    def unused(self, state_size: int, length: int) -> int:
        """Returns the memory that neither the runtime, the state nor the copies of a command of this length need."""
        left = max(self.total, self.undivided) - self.runtime - state_size - 6 * length
        return max(left, work_for_quota(self.state_quota))

    @property
    def small_command(self) -> int:
        """The leader does not price a shorter command. One byte can need 2 KiB, if each item repeats a long name."""
        return min(self.work // 4096, 64 << 10)

    @property
    def small_result(self) -> int:
        """A result that needs no more memory does not wait for its turn. A node has eight threads for queries."""
        return self.work // 64

    @property
    def max_proposal_size(self) -> int:
        """The default of `raftify_cli serve`. The minimum fits a channel's largest message."""
        affordable = DEFAULT_MAX_PROPOSAL_BYTES if self.holds_sql else max(2 * MIB, self.state_quota // 5)
        return min(affordable, DEFAULT_MAX_PROPOSAL_BYTES)

    def buffer_limits(self, max_proposal_size: int) -> dict[str, int]:
        """Returns the settings that limit each kind of the engine's buffers. Each has room for the largest command."""
        limits = {
            "max_inflight_bytes": min(self.total // 16, 64 * MIB),
            "max_pending_bytes": min(self.total // 8, 256 * MIB),
            "max_reply_bytes": min(self.total // 8, 256 * MIB),
            "max_uncommitted_size": min(self.total // 8, 256 * MIB),
        }
        return {name: max(limit, max_proposal_size) for name, limit in limits.items()}

    @property
    def buffers(self) -> int:
        """All of the engine's buffers together."""
        room = self.total // 4 if self.holds_sql else self._divisible - self.state - self.work
        return max(min(room, sum(self.buffer_limits(0).values())), 3 * self.max_proposal_size)

    def buffers_for(self, settings: Mapping[str, Any]) -> int:
        """Returns `buffers`, raised by as much as these settings exceed the default limits of its parts."""
        excess = sum(max(settings[name] - limit, 0) for name, limit in self.buffer_limits(0).items())
        return min(self.buffers + excess, sys.maxsize)

    @property
    def sql_pool(self) -> int:
        """SQL's connections and results. Half of a large memory is left to the page cache."""
        return max(min(self._divisible - self.buffers - self.sql_applying, self.total // 2), 32 * MIB)

    @property
    def _divisible(self) -> int:
        """What is left for the state and the calls. One part in 32 stays unassigned, for fragmentation."""
        return self.total - self.total // 32 - self.runtime - self.bookkeeping - self.log_cache

    def shares(self) -> dict[str, int]:
        common = {"runtime": self.runtime, "cached_results": self.cached_results, "log_cache": self.log_cache}
        if self.holds_sql:
            return {**common, "buffers": self.buffers, "sql_applying": self.sql_applying, "sql_pool": self.sql_pool}
        return {**common, "buffers": self.buffers, "histories": self.histories, "state": self.state, "work": self.work}


@dataclass(frozen=True)
class DiskPlan:
    """How a node shares out a disk. All sizes are in bytes."""

    total: int
    #: The number of members that divide the disk among them.
    members: int = 1
    #: The setting `disk_reserve`, if it was given.
    given_reserve: int | None = None

    @property
    def reserve(self) -> int:
        """What stays free for deletes, backups and the log's own bookkeeping. It is not divided, because all members
        compare it with the same free space.
        """
        if self.given_reserve is None:
            return min(self.total // 8, 256 * MIB)
        return min(self.given_reserve, self.total // 4)  # as in the engine

    @property
    def state_quota(self) -> int:
        """The default quota of an SQL database. A restore or a `VACUUM` holds up to four copies of it."""
        return max(1, self.total // self.members // 5)

    @property
    def max_wal_bytes(self) -> int:
        return max(1, min(self.total // self.members // 16, 1024 * MIB))

    def shares(self) -> dict[str, int]:
        """The log grows to the size of the database between two snapshots. A restore or a `VACUUM` borrows the shares of
        the log and of the next snapshot.
        """
        quota = self.state_quota
        return {
            "database": quota,
            "snapshots": 2 * quota,
            "log": quota,
            "wal": self.max_wal_bytes,
            "reserve": self.reserve,
        }


@dataclass(frozen=True)
class NodePlan:
    """The plan of one node. It is made when the node starts, and handed to each owner of a share."""

    memory: MemoryPlan
    #: The number of initial members on the node's host.
    members: int = 1
    #: The setting `disk_reserve`, if it was given.
    disk_reserve: int | None = None

    @classmethod
    def of_node(cls, node_id: int, nodes: Mapping[int, str], holds_sql: bool, disk_reserve: int | None) -> NodePlan:
        members = local_members(nodes, node_id)
        return cls(MemoryPlan(node_memory(members), holds_sql, node_memory(1)), members, disk_reserve)

    def disk(self, path: Path) -> DiskPlan:
        """Measures the disk that has this path. The log and an SQL database may be on different ones."""
        return DiskPlan(disk_size(path), self.members, self.disk_reserve)


#: The plan of a store that runs without a node, as in a determinism check.
AMPLE_PLAN: Final = NodePlan(MemoryPlan(1 << 40))


class ShareOwner(ABC):
    """A `Store` that has shares of the plan."""

    @abstractmethod
    def use_plan(self, plan: NodePlan) -> None:
        """Called before the store is opened."""

    @abstractmethod
    def shares(self) -> list[ShareStatus]:
        """Returns the store's shares and their use. It is called once a second, and must not block."""
