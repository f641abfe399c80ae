"""The limits that the leader enforces on a state in memory: the cluster's quota, and the prefix quotas (S28).

Each has headroom above it for the commands that ask for it, and evictable data gives way before it rejects a command.
Only the leader acts on these limits. Applying a command never depends on them.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

from .._errors import QuotaExceeded
from .._model.quota import HEADROOM_FRACTION
from .eviction import EVICT_FROM, Evictable, Eviction, Path, Sweep
from .ledger import Ledger, Measured
from .plan import MemoryPlan, work_for_quota

#: How far commands that are in flight together may take the state above its quota.
_BURST_FRACTION: Final = HEADROOM_FRACTION / 4
_MIN_BURST_BYTES: Final = 1 << 16
#: `State.burst_factor` is read again each time the size has changed by this much.
_BURST_FACTOR_STEP_BYTES: Final = 1 << 14


class Quotas(Protocol):
    @property
    def limits(self) -> Mapping[str, int]: ...

    @property
    def changed_at(self) -> int:
        """The index at which a limit last changed, or 0."""


class Prefixes(Protocol):
    """What the method `__raftify_prefixes__` of a state returns, if it has one."""

    @property
    def quotas(self) -> Quotas: ...

    @property
    def containers(self) -> Sequence[Measured]:
        """The containers whose names count towards their prefixes."""

    def of_call(self, call: bytes) -> str:
        """Returns the prefix to which a call adds data, or an empty string."""


class State(Protocol):
    """What the limits need to know about a state."""

    ledger: Ledger
    prefixes: Prefixes | None

    def evictable(self, start: str, quota: int) -> Iterator[tuple[Path, Evictable | Sweep]]: ...

    def quota_hints(self, start: str, quota: int) -> Iterable[str]:
        """Describes the data that counts towards a limit although no listing shows it, and how to remove it."""

    def burst_factor(self, quota: int) -> float:
        """Returns by what factor a command with a declared growth can exceed the engine's estimate. It is 0 if the state
        has no such commands, and infinite if every command needs a verdict.
        """


class Size(Protocol):
    """The size of the whole state, and the cluster's quota."""

    limit: int | None
    is_enforced: bool

    def estimate(self) -> int:
        """Also brings the `State` up to date."""


@dataclass
class Limit:
    """The quota of a prefix, or of the cluster if that is empty."""

    prefix: str
    quota: int
    size: int
    #: What the commands that were accepted since `size` was read may add.
    pending: int = 0
    hints: Callable[[str, int], Iterable[str]] = field(default=lambda start, quota: (), compare=False)

    @property
    def start(self) -> str:
        """What the names that count towards this limit start with."""
        return self.prefix and f"{self.prefix}:"

    def has_room(self, growth: int, headroom_percent: int = 0) -> bool:
        return self.size + max(growth, 1) <= self.quota * (1 + HEADROOM_FRACTION * headroom_percent / 100)

    def has_burst_room(self, growth: int) -> bool:
        """Returns whether a command that is accepted at the quota may join the pending ones."""
        room = max(0, self.quota - self.size) + self.quota * _BURST_FRACTION
        return not self.pending or self.pending + growth <= max(room, _MIN_BURST_BYTES)

    def spare(self, plan: MemoryPlan) -> int:
        """Returns what the commands that are accepted at the quota may still add, because the node has the memory.

        Another member may have only enough for the quota, so this never exceeds half of what that member has for work.
        """
        ceiling = min(plan.state_quota, self.quota + work_for_quota(self.quota) // 2)
        return max(ceiling, int(self.quota * (1 + _BURST_FRACTION))) - self.size - self.pending

    def error(self, growth: int, headroom_percent: int) -> QuotaExceeded:
        owner = f"the prefix {self.prefix!r}" if self.prefix else "the state"
        if self.has_room(0, headroom_percent):
            problem = (
                f"the command would add about {growth:,} bytes, but {owner} already has {self.size:,} bytes, and its quota "
                f"is {self.quota:,} bytes; split the command, delete data"
            )
        else:
            headroom = f" and {headroom_percent}% of the headroom above it" if headroom_percent else ""
            problem = (
                f"{owner} has {self.size:,} bytes and has reached its quota of {self.quota:,} bytes{headroom}, so only "
                "commands that free space are accepted; delete data"
            )
        what, option = ("that quota", f" --prefix {self.prefix}") if self.prefix else ("the state quota", "")
        text = f"{problem} or raise {what} with `raftify_cli quota set ADDR SIZE{option}`"
        return QuotaExceeded(". ".join((text, *dict.fromkeys(self.hints(self.start, self.quota)))))


class Limits:
    """The limits of one node's state."""

    def __init__(self, state: State, size: Size, on_quota_change: Callable[[str, int | None, int], None]) -> None:
        """`on_quota_change` gets a prefix, its new quota, and the index of the latest change to any of them."""
        self._state, self._size = state, size
        self.eviction = Eviction(self.of, state.evictable)
        self.make_room = self.eviction.make_room
        self._on_quota_change = on_quota_change
        #: The prefixes whose quotas were read last, their `changed_at`, and those quotas by `Limit.start`.
        self._read_from: Prefixes | None = None
        self._changed_at = 0
        self._quotas: dict[str, int] = {}
        #: The room below each quota whose prefix the ledger tracks, and the least of them.
        self._rooms: dict[str, int] = {}
        self._least_room = 0
        #: The last result of `State.burst_factor`, and the quota and the step of the size at which it was read.
        self._burst_factor, self._burst_factor_at = 0.0, (0, 0)

    def release_state(self) -> None:
        """Drops all references to the application's data. The limits are never used again."""
        self.eviction.forget_sweeps()
        self._read_from = None

    @property
    def prefixes(self) -> Prefixes | None:
        """None unless a prefix has a limit."""
        self._size.estimate()
        return self._read_from if self._read_quotas() else None

    def _read_quotas(self) -> dict[str, int]:
        prefixes = self._state.prefixes
        changed_at = 0 if prefixes is None else prefixes.quotas.changed_at
        if prefixes is not self._read_from or changed_at != self._changed_at:
            self._read_from, self._changed_at, ledger = prefixes, changed_at, self._state.ledger
            limits = prefixes.quotas.limits if prefixes else {}
            before, self._quotas = self._quotas, {f"{prefix}:": quota for prefix, quota in limits.items()}
            for start in sorted({start for start, _ in before.items() ^ self._quotas.items()}):
                self._on_quota_change(start[:-1], self._quotas.get(start), changed_at)
            ledger.by_prefix = {start: size for start, size in ledger.by_prefix.items() if start in self._quotas}
            self._rooms, ledger.changed = {}, set(ledger.by_prefix)
        return self._quotas

    def _size_of(self, start: str) -> int:
        """Measures a prefix the first time. From then on the ledger tracks it."""
        ledger = self._state.ledger
        if start not in ledger.by_prefix:
            assert self._read_from is not None
            ledger.by_prefix[start] = sum(container.usage(start) for container in self._read_from.containers)
            ledger.changed.add(start)
        return int(ledger.by_prefix[start])

    def of(self, prefix: str) -> Limit | None:
        """Returns a limit with its size, or None if there is no such limit."""
        size = self._size.estimate()
        if not prefix:
            quota = self._size.limit if self._size.is_enforced else None
        elif (quota := self._read_quotas().get(start := f"{prefix}:")) is not None:
            size = self._size_of(start)
        return None if quota is None else Limit(prefix, quota, size, hints=self._state.quota_hints)

    def room(self) -> int | None:
        """Returns the growth, by the engine's estimate, from which the commands in flight need verdicts. That is the
        room below each prefix's quota, and the cluster's room divided by the burst factor.

        It also notices when something should give way.
        """
        size, ledger, quota = self._size.estimate(), self._state.ledger, self._size.limit
        burst_room = None
        if quota is not None and self._size.is_enforced:
            if size >= quota * EVICT_FROM:
                self.eviction.check("")
            if (at := (quota, size // _BURST_FACTOR_STEP_BYTES)) != self._burst_factor_at:
                self._burst_factor, self._burst_factor_at = self._state.burst_factor(quota), at
            if self._burst_factor:
                burst_room = int(max(0, quota * (1 + _BURST_FRACTION) - size) / self._burst_factor)
        if not (quotas := self._read_quotas()):
            return burst_room
        if len(ledger.by_prefix) < len(quotas):  # one at a time, because measuring them all would block a large state
            self._size_of(next(start for start in quotas if start not in ledger.by_prefix))
        if ledger.changed:
            changed, ledger.changed = ledger.changed, set()
            for start in changed:
                quota, size = quotas[start], self._size_of(start)
                self._rooms[start] = quota - size
                if size >= quota * EVICT_FROM:
                    self.eviction.check(start[:-1])
            self._least_room = max(0, min(self._rooms.values()))
        least = self._least_room if len(ledger.by_prefix) == len(quotas) else 0
        return least if burst_room is None else min(least, burst_room)

    def reached(self) -> list[str]:
        """Returns `Limit.start` for each limit that has no room."""
        cluster = self.of("")
        full = [start for start, quota in self._read_quotas().items() if self._size_of(start) >= quota]
        return full if cluster is None or cluster.has_room(0) else ["", *full]
