"""The limits that the leader enforces on a class's state: the cluster's quota, and those of the kit's prefixes (S28).

Each has headroom above it for the commands that ask for it, and caches give way before it rejects a command. Only the
leader reads these limits. Applying a command never depends on them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Protocol

from ..._errors import QuotaExceeded
from ..._model.quota import HEADROOM_FRACTION
from ..timed import timed_at

if TYPE_CHECKING:
    from ..machine import Machine

#: Caches are evicted once the size has reached the first fraction of a limit, down to the second.
_EVICT_FROM: Final = 0.95
_EVICT_TO: Final = 0.92
#: The pause after reading the size of a prefix, as a multiple of the time that this took, and its minimum.
_READ_INTERVAL_FACTOR: Final = 100
_MIN_READ_INTERVAL_S: Final = 0.005
#: The most that a prefix is assumed to grow for each byte of the applied commands.
_GROWTH_PER_BYTE: Final = 8
#: Reading the size of a prefix takes time in proportion to that size. So verdicts reuse a reading until the prefix may
#: have grown by this fraction. Deletes have no such bound, so the reading also expires, after about 15 times its cost.
_READING_TOLERANCE: Final = 1 / 256
_READING_LIFETIME_S_PER_BYTE: Final = 1e-9


class Evicting(Protocol):
    """A `Timed` part that has caches. Both methods concern those whose names start with the given text."""

    def evictable_cache_size(self, prefix: str) -> int: ...

    #: The internal command `(prefix: str, size: int)`.
    evict_cached_keys: Any


class Prefixes(Protocol):
    """What the method `__raftify_prefixes__` of a state returns, if it has one."""

    @property
    def changed_at(self) -> int:
        """The index at which a limit last changed, or 0."""

    @property
    def limits(self) -> Mapping[str, int]: ...

    def size(self, prefix: str) -> int: ...

    def of_call(self, call: bytes) -> str:
        """Returns the prefix to which a call adds data, or an empty string."""


@dataclass
class Limit:
    """The quota of a prefix, or of the cluster if that is empty."""

    prefix: str
    quota: int
    size: int
    #: What the commands that were accepted since `size` was read may add.
    pending: int = 0

    @property
    def start(self) -> str:
        """What the names that count towards this limit start with."""
        return self.prefix and f"{self.prefix}:"

    def has_room(self, growth: int, headroom_percent: int = 0) -> bool:
        return self.size + max(growth, 1) <= self.quota * (1 + HEADROOM_FRACTION * headroom_percent / 100)

    def excess(self, growth: int = 0) -> int:
        """Returns how many bytes of caches to evict."""
        size = self.size + growth
        return 0 if size < self.quota * _EVICT_FROM else max(1, int(size - self.quota * _EVICT_TO))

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
        return QuotaExceeded(f"{problem} or raise {what} with `raftify_cli quota set ADDR SIZE{option}`")


class Limits:
    """The limits of one node's state, and the evictions that they call for. `_node/eviction.py` proposes those."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        #: Set when caches should give way, or commands wait for that.
        self.needs_eviction = asyncio.Event()
        #: By prefix, the most that one command that is waiting for an eviction would add.
        self._wanted: dict[str, int] = {}
        #: Offers the waiting commands again.
        self.wake: Callable[[], None] = lambda: None
        #: By prefix and quota: the assumed growth since the node's start at which that quota may be reached.
        self._full_at: dict[tuple[str, int], int] = {}
        #: The `changed_at` of those quotas.
        self._changed_at = 0
        self._next_read_at = 0.0
        #: By prefix: its last size, and `StateSize.written` and the time when that was read.
        self._readings: dict[str, tuple[int, int, float]] = {}
        self._reached: list[str] = []
        self._reached_until = 0.0

    @property
    def prefixes(self) -> Prefixes | None:
        """None unless a prefix has had a limit."""
        state = self._machine.state
        view: Callable[[Any], Prefixes] | None = getattr(type(state), "__raftify_prefixes__", None)
        return prefixes if view is not None and (prefixes := view(state)).changed_at else None

    def of(self, prefix: str) -> Limit | None:
        """Returns a limit with its size, or None if there is no such limit."""
        if not prefix:
            size = self._machine.size
            return Limit("", size.limit, size.estimate()) if size.limit is not None and size.is_enforced else None
        if (prefixes := self.prefixes) is None or (quota := prefixes.limits.get(prefix)) is None:
            return None
        return Limit(prefix, quota, self._recent_size(prefixes, prefix))

    def _recent_size(self, prefixes: Prefixes, prefix: str) -> int:
        written, now = self._machine.size.written, time.monotonic()
        size, written_then, read_at = self._readings.get(prefix, (0, 0, 0.0))
        may_have_grown = _GROWTH_PER_BYTE * (written - written_then) > size * _READING_TOLERANCE
        if may_have_grown or now >= read_at + size * _READING_LIFETIME_S_PER_BYTE:
            size = prefixes.size(prefix)
            self._readings[prefix] = size, written, time.monotonic()
        return size

    def room(self) -> int | None:
        """Returns the least room that any prefix may have left. It also notices when caches should give way.

        Reading a size is too slow to do for each batch. So this assumes that every command has gone to every prefix, and
        now and then reads the one prefix that may be closest to its quota.
        """
        self.check_caches(self.of(""))
        if (prefixes := self.prefixes) is None:
            return None
        if prefixes.changed_at != self._changed_at:
            self._full_at = {limit: self._full_at.get(limit, 0) for limit in prefixes.limits.items()}
            self._changed_at, self._next_read_at, self._readings = prefixes.changed_at, 0.0, {}
        if not self._full_at:
            return None
        growth, now = _GROWTH_PER_BYTE * self._machine.size.written, time.monotonic()
        if now >= self._next_read_at:
            prefix, quota = min(self._full_at, key=self._full_at.__getitem__)
            self.check_caches(limit := Limit(prefix, quota, prefixes.size(prefix)))
            self._full_at[prefix, quota] = growth + max(0, quota - limit.size)
            self._next_read_at = now + max(_MIN_READ_INTERVAL_S, _READ_INTERVAL_FACTOR * (time.monotonic() - now))
        return max(0, min(self._full_at.values()) - growth)

    def reached(self) -> list[str]:
        """Returns `Limit.start` for each limit that has no room. The result is reused if it was slow to compute."""
        if (now := time.monotonic()) >= self._reached_until:
            prefixes = self.prefixes
            limits = map(self.of, ("", *(prefixes.limits if prefixes else ())))
            self._reached = [limit.start for limit in limits if limit is not None and not limit.has_room(0)]
            self._reached_until = now + _READ_INTERVAL_FACTOR * (time.monotonic() - now)
        return self._reached

    def forget_sizes(self) -> None:
        """Called when the state has been replaced."""
        self._full_at, self._changed_at, self._readings = {}, 0, {}

    def after_eviction(self, prefix: str) -> None:
        """Asks for another eviction if the limit still needs one."""
        self._readings.clear()
        self.check_caches(self.of(prefix))

    # ---- eviction ----------------------------------------------------------------------------------------------------

    def caches(self, limit: Limit) -> Iterator[tuple[tuple[str, ...], Evicting, int]]:
        """Yields the path of each part that can give way to a limit, the part, and the size of its caches."""
        machine = self._machine
        for names in machine.timed[machine.interface.version] if machine.has_begun else ():
            part: Any = timed_at(machine.state, names)
            if hasattr(part, "evict_cached_keys") and (size := part.evictable_cache_size(limit.start)):
                yield names, part, size

    def check_caches(self, limit: Limit | None) -> None:
        if limit is not None and limit.prefix not in self._wanted and limit.excess() and any(self.caches(limit)):
            self._want(limit.prefix, 0)

    def _want(self, prefix: str, growth: int) -> None:
        self._wanted[prefix] = max(growth, self._wanted.get(prefix, 0))
        self.needs_eviction.set()

    def make_room(self, limit: Limit, growth: int, wake: Callable[[], None]) -> bool:
        """Starts an eviction for a command, and has `wake` called after it. Returns False if that cannot help."""
        evictable = sum(size for _, _, size in self.caches(limit))
        # A cache's size only approximates its memory. The factor gives the command the benefit of the doubt.
        if not evictable or growth > min(limit.quota, max(limit.quota - limit.size, 0) + 2 * evictable):
            return False
        self.wake = wake
        self._want(limit.prefix, growth)
        return True

    def take_wanted(self) -> dict[str, int]:
        self.needs_eviction.clear()
        wanted, self._wanted = self._wanted, {}
        return wanted
