"""Estimates the size of a class's state for the quota (S28, state quota).

The ledger has the exact size of tables and of the kit's parts (`accounts.py`). This adds an application's plain fields.

Their estimate is the result of the last walk (`size_walk.py`), plus the growth that the commands since then
are expected to have caused. Like an incremental garbage collector, the walk is paced by the commands: the closer the
state is to the quota, the more of it each command pays for. If the quota is not enforced, only commands that grow the
state pay.
"""

import asyncio
from collections.abc import Callable
from math import inf
from time import monotonic
from typing import Final

from ..._apply.load import LoadMeter
from ..definition.accounts import StateAccounts
from ..definition.replicated import Replicated
from .size_walk import OBJECTS_PER_STEP, SizeWalk

#: What a command counts for in `StateSize.written`, in addition to its length.
COMMAND_OVERHEAD_BYTES: Final = 64
#: The share of the time that is spent on walks far below the quota. A busy node spends less, unless it is enforced.
TIME_SHARE: Final = 0.01
#: How long a walk runs at a time: normally, and when commands are about to outrun it.
_SLICE_S: Final = 0.001
_MAX_SLICE_S: Final = 0.01
#: How far a walk advances before an extrapolation may reject a command. It is not a time, so that a small state is
#: measured exactly on a busy machine too.
_DECIDING_STEPS: Final = 25
#: The most growth that the estimate extrapolates for each written byte.
_MAX_EXPECTED_GROWTH: Final = 16.0
#: Close to the quota, a walk ends before the written bytes reach this fraction of the quota.
_MAX_UNSEEN_FRACTION: Final = 1 / 8
#: By this fraction of the quota, an expected size may exceed it before commands are rejected.
_BENEFIT_OF_DOUBT: Final = 0.02
#: The memory that a new item of a container typically needs, apart from its data.
_NEW_ITEM_BYTES: Final = 96
#: The same figure is measured whenever the main containers have gained this many items between two walks.
_MIN_SAMPLE_ITEMS: Final = 1000
#: The size of a state without plain fields, apart from what its ledger has.
_EMPTY_STATE_BYTES: Final = 1000
_NO_LIMIT_BYTES: Final = 1 << 63
#: The assumed size of an object in a snapshot, until the restored state has been walked.
_SNAPSHOT_BYTES_PER_OBJECT: Final = 16


class StateSize:
    """The estimate for one node. It is used on the node's event loop. `index` returns the last command's index."""

    def __init__(self, state: Callable[[], Replicated], index: Callable[[], int]) -> None:
        self._state, self._index = state, index
        #: The bytes of all applied commands, with their overhead.
        self.written = 0
        #: The quota, or None while it is not known.
        self.limit: int | None = None
        self.is_enforced = False
        #: The running walk.
        self._walk: SizeWalk | None = None
        #: How many walks in a row have run out of memory.
        self.failed_walks = 0
        self._load = LoadMeter()
        #: Set when the state has changed.
        self.changed = asyncio.Event()
        self.accounts = StateAccounts(state())
        #: The ledger's total, and `written` when it was read.
        self._counted = self._counted_at = 0
        self.reset(0)

    def reset(self, snapshot_bytes: int) -> None:
        """Starts over, because the state was replaced."""
        self.written += 1
        #: Whether the state has not been walked since.
        self.is_guess = True
        #: The last walk's result and steps, and `written` at its start.
        self._measured, self._measured_at = snapshot_bytes, self.written - 1
        self._steps = 1 + snapshot_bytes // (_SNAPSHOT_BYTES_PER_OBJECT * OBJECTS_PER_STEP)
        #: That walk, the index at its start, and the average length of the commands before it.
        self._last_walk: SizeWalk | None = None
        self._measured_index, self._usual_length = 0, 0.0
        #: What a new item has cost between the last two walks, or 0 if too few were added.
        self._item_bytes = 0.0
        self.abandon_walk()
        #: The same figures for the running walk.
        self._walk = None
        #: Whether it is in the middle of copying a container. Await `finish_copy` before the next commands.
        self.is_copying = False
        self._found_steps = self._started_at = self._started_index = 0
        #: `written` in the middle of the last walk, the bytes since the one before, and the growth for each of them.
        self._seen_at, self._recent_written, self._growth = 0, 0, 1.0
        #: The steps that the commands up to `_paced_at` still have to pay for.
        self._debt, self._paced_at = 0.0, self.written
        self._next_slice_at, self._time_share = 0.0, TIME_SHARE
        self._count()
        if not self.accounts.is_complete:
            self._measured = max(0, snapshot_bytes - self._counted)
        #: The ledger's total at the end of the last walk.
        self._counted_then = self._counted
        self._set_pace()

    def abandon_walk(self) -> None:
        """Ends the running walk, whose reference cycle would keep the state in memory."""
        if self._walk is not None:
            self._walk.steps.close()

    def release_state(self) -> None:
        """Drops all references to the state. It is never measured again."""
        self.abandon_walk()
        self._walk = self._last_walk = None
        self.accounts.release_state()

    @property
    def is_current(self) -> bool:
        """Whether no command was applied since the last complete walk began."""
        return self._measured_at == self.written

    def estimate(self) -> int:
        """Returns the size in bytes, after advancing the walk if that is due."""
        written = self.written
        if written != self._counted_at:
            self._count()
        if written == self._measured_at:
            return self._counted + self._measured
        last_walk, expected = self._last_walk, self._expected_growth()
        weight = 1 if self.is_enforced else min(1, expected / (written - self._measured_at))
        self._debt += (written - self._paced_at) * weight * self._steps_per_byte
        self._paced_at = written
        if self._may_reach_limit(expected) or self._needs_sample():
            self.advance(inf, _DECIDING_STEPS)
        elif self._debt >= 1:
            self.advance(_MAX_SLICE_S, self._debt)
        elif (now := monotonic()) >= self._next_slice_at:
            self._time_share = TIME_SHARE / (1 if self.is_enforced else self._load.slowdown(self._index(), now))
            self._next_slice_at = now + self.advance(_SLICE_S) / self._time_share
        if last_walk is not self._last_walk:
            if self._may_reach_limit(self._expected_growth()):
                # That walk has seen some of the commands since its start, and the extrapolation counts them again.
                self.advance(inf, _DECIDING_STEPS)
            expected = self._expected_growth()
        known, limit = self._counted + self._measured, self.limit
        estimate = known + expected - expected % self._resolution
        if limit is not None and known < limit <= estimate < limit * (1 + _BENEFIT_OF_DOUBT):
            return limit - 1  # the leader then admits one command at a time, until the walk has decided
        return estimate

    def _count(self) -> None:
        """Reads the ledger."""
        self.changed.set()
        self.accounts.update(self._state())
        self._counted, self._counted_at = int(self.accounts.ledger.total), self.written
        if self.accounts.is_complete:
            self._measured, self._measured_at, self._walk = _EMPTY_STATE_BYTES, self.written, None
            self.is_guess = self.is_copying = False

    def _needs_sample(self) -> bool:
        """Whether the main containers have doubled with items of unknown size. The last walk's pace is then too slow."""
        if not self.is_enforced or self._item_bytes or (walk := self._last_walk) is None:
            return False
        return walk.added_items >= max(_MIN_SAMPLE_ITEMS, walk.watched_items)

    def _may_reach_limit(self, growth: int) -> bool:
        """A cheap walk is worthwhile even without enforcement, because the engine may begin that before we learn of it."""
        is_worthwhile = self.is_enforced or self._steps <= _DECIDING_STEPS
        return is_worthwhile and 0 < (self.limit or 0) - self._counted - self._measured <= growth

    def _expected_growth(self) -> int:
        """Extrapolates the observed growth, unless the workload shows signs of growing faster than it did.

        Small commands grow the state by a multiple of their size, and large ones do not. So a ratio above 1 is only
        applied to about as many bytes as it was observed for.
        """
        written, growth = self.written - self._measured_at, min(self._growth, _MAX_EXPECTED_GROWTH)
        observed = written * min(growth, 1) + min(written, 2 * self._recent_written) * max(growth - 1, 0)
        if self._last_walk is None or not written:
            return int(observed)
        commands, added = max(1, self._index() - self._measured_index), self._last_walk.added_items
        data = max(0, written - commands * COMMAND_OVERHEAD_BYTES - max(0, self._counted - self._counted_then))
        from_new_items = max(added * _NEW_ITEM_BYTES + data * min(added / commands, 1), added * self._item_bytes)
        from_longer_commands = min(data, written - 2 * commands * self._usual_length)
        return int(max(observed, from_new_items, from_longer_commands))

    def set_limit(self, limit: int | None, is_enforced: bool) -> None:
        self.limit, self.is_enforced = limit, is_enforced
        self._set_pace()

    async def finish_copy(self) -> None:
        """Completes the copy in steps, between which the event loop runs."""
        while self.is_copying:
            self._next_slice_at += self.advance(0) / self._time_share
            await asyncio.sleep(0)

    def advance(self, seconds: float, steps: float = inf) -> float:
        """Continues the walk until either limit is reached or it is complete. Returns the seconds that it took."""
        if self.written != self._counted_at:
            self._count()
        if self.accounts.is_complete:
            return 0.0
        begun = monotonic()
        try:
            self._continue_walk(begun + seconds, steps)
        except MemoryError:  # the last size stays
            self.failed_walks += 1
        return monotonic() - begun

    def _continue_walk(self, deadline: float, steps: float) -> None:
        # If a step raises, the next call starts a new walk.
        running, self._walk, self.is_copying = self._walk, None, False
        if running is None:
            running, self._found_steps = SizeWalk(self._state()), 0
            self._started_at, self._started_index = self.written, self._index()
        last_step = self._found_steps + steps
        for _ in running.steps:
            self._found_steps += 1
            self._debt = max(0.0, self._debt - 1)
            if self._found_steps > last_step or monotonic() >= deadline:
                self._walk, self.is_copying = running, running.is_copying
                break
        else:
            self._finish(running)
            self.failed_walks = 0

    def _finish(self, walk: SizeWalk) -> None:
        seen_at = (self._started_at + self.written) // 2
        if not self.is_guess:
            added = 0 if self._last_walk is None else walk.watched_items - self._last_walk.watched_items
            self._item_bytes = max(0, walk.size - self._measured) / added if added >= _MIN_SAMPLE_ITEMS else 0.0
            if (commands := self._started_index - self._measured_index) > 0:
                self._usual_length = (self._started_at - self._measured_at) / commands
            self._recent_written = seen_at - self._seen_at
            self._growth = max(0, walk.size - self._measured) / max(1, self._recent_written)
        self._measured, self._measured_at, self._steps = walk.size, self._started_at, 1 + self._found_steps
        self._last_walk, self._measured_index, self._seen_at = walk, self._started_index, seen_at
        self.is_guess, self._debt, self._counted_then = False, 0.0, self._counted
        self._set_pace()

    def _set_pace(self) -> None:
        limit = self.limit or _NO_LIMIT_BYTES
        room = max(limit - self._counted - self._measured, 0)
        unseen = max(room / 2, limit * _MAX_UNSEEN_FRACTION, 1)
        self._steps_per_byte = self._steps * max(self._growth / 2, 1) / unseen
        if not room and not self.is_enforced:
            self._steps_per_byte = 0  # the node is already warning
        #: Smaller changes of the estimate are not worth a call to the engine.
        self._resolution = 1 + min(room, self._measured) // 256
