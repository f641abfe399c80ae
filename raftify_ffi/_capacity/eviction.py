"""Decides what gives way before a quota rejects a write (S28, state quota).

A part offers what it can drop through its method `__raftify_evictable__(start, quota)`, where `start` is the text that
the names under the limit start with. Only the leader asks, and it logs an internal command for each eviction. So
applying never depends on a node's quota.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

lazy from .limits import Limit

#: Eviction starts once the size has reached the first fraction of a limit, and goes down to the second.
EVICT_FROM: Final = 0.95
_EVICT_TO: Final = 0.92
#: The pause after a sweep, as a multiple of the CPU time that it took, and its minimum.
_SWEEP_PAUSE_FACTOR: Final = 20
_MIN_SWEEP_PAUSE_S: Final = 1.0

#: The most names in one step of a sweep. Its command must fit into the smallest default `max_proposal_size`.
SWEEP_STEP_NAMES: Final = 250

#: The names that lead to a part.
Path = tuple[str, ...]


class Evictable(NamedTuple):
    """Data that may be dropped, oldest first. The command takes the arguments, and then the bytes to drop."""

    size: int
    command: Any
    arguments: tuple[object, ...] = ()


class Sweep(NamedTuple):
    """A search for entries that are no longer in use. Commands run between its steps."""

    #: Takes a list of names, and drops the ones that are still unused.
    command: Any
    #: Yields the unused names that each short step has found.
    steps: Iterator[list[str]]


class Call(NamedTuple):
    """An internal command for the leader to propose."""

    path: Path
    command: Any
    arguments: tuple[object, ...]


class _RunningSweep:
    """The sweeps of all parts for one limit."""

    def __init__(self, sweeps: list[tuple[Path, Sweep]]) -> None:
        self._steps = ((path, sweep.command, names) for path, sweep in sweeps for names in sweep.steps)
        self.cpu_seconds = 0.0
        self.is_done = False

    def step(self) -> Call | None:
        begun = time.thread_time()
        step = next(self._steps, None)
        self.cpu_seconds += time.thread_time() - begun
        self.is_done = step is None
        return Call(step[0], step[1], (step[2],)) if step and step[2] else None


def _excess(limit: Limit, growth: int = 0) -> int:
    """Returns how many bytes to evict."""
    size = limit.size + growth
    return 0 if size < limit.quota * EVICT_FROM else max(1, int(size - limit.quota * _EVICT_TO))


class Eviction:
    """The evictions that one node's limits call for. `_node/classes/eviction.py` proposes them."""

    def __init__(
        self,
        limit_of: Callable[[str], Limit | None],
        offers: Callable[[str, int], Iterator[tuple[Path, Evictable | Sweep]]],
    ) -> None:
        self._limit_of, self._offers = limit_of, offers
        #: Set when something should give way, or commands wait for that.
        self.is_needed = asyncio.Event()
        #: Offers the waiting commands again.
        self.wake: Callable[[], None] = lambda: None
        #: By prefix, the most that one command that is waiting for an eviction would add.
        self._wanted: dict[str, int] = {}
        #: The prefixes of the latest round.
        self._round: list[str] = []
        #: By prefix: the running sweep, and when the next one may start.
        self._sweeps: dict[str, _RunningSweep] = {}
        self._next_sweep_at: dict[str, float] = {}

    def forget_sweeps(self) -> None:
        """Called when the state has been replaced, or the node no longer leads. A sweep would keep it in memory."""
        self._sweeps, self._next_sweep_at = {}, {}

    def check(self, prefix: str) -> None:
        """Asks for an eviction if a limit is nearly reached, and something can give way."""
        limit = None if prefix in self._wanted else self._limit_of(prefix)
        if limit is not None and _excess(limit) and self._evictable_size(limit):
            self._want(prefix, 0)

    def make_room(self, limit: Limit, growth: int, wake: Callable[[], None]) -> bool:
        """Starts an eviction for a command, and has `wake` called after it. Returns False if that cannot help."""
        evictable = self._evictable_size(limit)
        # A cache's size only approximates its memory. The factor gives the command the benefit of the doubt.
        if not evictable or growth > min(limit.quota, max(limit.quota - limit.size, 0) + 2 * evictable):
            return False
        self.wake = wake
        self._want(limit.prefix, growth)
        return True

    def _want(self, prefix: str, growth: int) -> None:
        self._wanted[prefix] = max(growth, self._wanted.get(prefix, 0))
        self.is_needed.set()

    def _evictable_size(self, limit: Limit) -> int:
        """Until a sweep has ended, it may free anything."""
        size = 0
        for _, offer in self._offers(limit.start, limit.quota):
            if isinstance(offer, Evictable):
                size += offer.size
            elif self._may_sweep(limit.prefix):
                return limit.size
        return size

    def _may_sweep(self, prefix: str) -> bool:
        return time.monotonic() >= self._next_sweep_at.get(prefix, 0.0)

    def next_round(self) -> Iterator[Call]:
        """Takes one step for each limit that needs it. Each call must be applied before the next is taken."""
        self.is_needed.clear()
        wanted, self._wanted = self._wanted, {}
        for prefix in self._sweeps:  # the last round may have been interrupted
            wanted.setdefault(prefix, 0)
        self._round = list(wanted)
        for prefix, growth in wanted.items():
            if call := self._sweep(prefix, growth):
                yield call
            if call := self._evict(prefix, growth):
                yield call
            if prefix in self._sweeps:
                self._want(prefix, 0)
            else:
                self.check(prefix)

    def repeat_round(self) -> None:
        """Called after a round has failed. The next one evicts only what is still necessary."""
        for prefix in self._round:
            self._want(prefix, 0)

    def _sweep(self, prefix: str, growth: int) -> Call | None:
        """A sweep runs to its end even if there is room again, because it drops only unused entries."""
        if prefix not in self._sweeps:
            limit = self._limit_of(prefix)
            if limit is None or not _excess(limit, growth) or not self._may_sweep(prefix):
                return None
            offers = self._offers(limit.start, limit.quota)
            if not (sweeps := [(path, offer) for path, offer in offers if isinstance(offer, Sweep)]):
                return None
            self._sweeps[prefix] = _RunningSweep(sweeps)
        call = (sweep := self._sweeps[prefix]).step()
        if sweep.is_done:
            del self._sweeps[prefix]
            pause = max(_MIN_SWEEP_PAUSE_S, _SWEEP_PAUSE_FACTOR * sweep.cpu_seconds)
            self._next_sweep_at[prefix] = time.monotonic() + pause
        return call

    def _evict(self, prefix: str, growth: int) -> Call | None:
        """Takes from the largest offer."""
        if (limit := self._limit_of(prefix)) is None or not (excess := _excess(limit, growth)):
            return None
        offers = (
            (path, offer) for path, offer in self._offers(limit.start, limit.quota) if isinstance(offer, Evictable)
        )
        path, offer = max(offers, key=lambda found: found[1].size, default=((), None))
        return None if offer is None else Call(path, offer.command, (*offer.arguments, min(excess, offer.size)))
