"""Estimates the size of a class's state for the quota (S28, state quota).

The estimate is the result of the last walk (`size_walk.py`), plus the growth that the commands since then are expected
to have caused. Like an incremental garbage collector, the walk is paced by the commands: the closer the state is to
the quota, the more of it each command pays for.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from time import monotonic
from typing import Final

from .replicated import Replicated
from .size_walk import OBJECTS_PER_STEP, walk

#: What a command counts for in `StateSize.written`, in addition to its length.
COMMAND_OVERHEAD_BYTES: Final = 64
#: The share of the time that is spent on walks far below the quota.
TIME_SHARE: Final = 0.01
#: How long a walk runs at a time: normally, and when commands are about to outrun it.
_SLICE_S: Final = 0.001
_MAX_SLICE_S: Final = 0.01
#: The growth for each written byte that the pace allows for at least, and that the estimate assumes at most.
_MIN_PACED_GROWTH: Final = 2.0
_MAX_EXPECTED_GROWTH: Final = 16.0
#: Close to the quota, a walk ends before the state can have grown by this fraction of the quota.
_MAX_UNSEEN_FRACTION: Final = 1 / 4
_NO_LIMIT_BYTES: Final = 1 << 63
#: The assumed size of an object in a snapshot, until the restored state has been walked.
_SNAPSHOT_BYTES_PER_OBJECT: Final = 16


class StateSize:
    """The estimate for one node. It is used on the node's event loop."""

    def __init__(self, state: Callable[[], Replicated]) -> None:
        self._state = state
        #: The bytes of all applied commands, with their overhead.
        self.written = 0
        #: The quota, or None while it is not known.
        self.limit: int | None = None
        #: Set when the state has changed.
        self.changed = asyncio.Event()
        self.reset(0)

    def reset(self, snapshot_bytes: int) -> None:
        """Starts over, because the state was replaced."""
        self.written += 1
        #: Whether the state has not been walked since.
        self.is_guess = True
        #: The last walk's result and steps, and `written` at its start.
        self._measured, self._measured_at = snapshot_bytes, self.written - 1
        self._steps = 1 + snapshot_bytes // (_SNAPSHOT_BYTES_PER_OBJECT * OBJECTS_PER_STEP)
        #: The running walk, and the same figures for it.
        self._walk: Iterator[int] | None = None
        self._found = self._found_steps = self._started_at = 0
        #: The growth and the written bytes between recent walks, as decaying sums, and their ratio.
        self._recent_growth, self._recent_written, self._growth = 0.0, 0.0, 1.0
        #: The steps that the commands up to `_paced_at` still have to pay for.
        self._debt, self._paced_at = 0.0, self.written
        self._next_slice_at = 0.0
        self._set_pace()

    @property
    def is_current(self) -> bool:
        """Whether no command was applied since the last complete walk began."""
        return self._measured_at == self.written

    def estimate(self) -> int:
        """Returns the size in bytes, after advancing the walk if that is due."""
        written = self.written
        if written == self._measured_at:
            return self._measured
        self.changed.set()
        self._debt += (written - self._paced_at) * self._steps_per_byte
        self._paced_at = written
        if self.limit is not None and self._measured < self.limit <= self._measured + self._expected_growth():
            self.advance(_MAX_SLICE_S)  # avoid rejecting commands on an expectation alone
        elif self._debt >= 1:
            self.advance(_MAX_SLICE_S, self._debt)
        elif (now := monotonic()) >= self._next_slice_at:
            self._next_slice_at = now + self.advance(_SLICE_S) / TIME_SHARE
        expected = self._expected_growth()
        return self._measured + expected - expected % self._resolution

    def _expected_growth(self) -> int:
        """Small commands grow the state by a multiple of their size, and large ones do not. So a ratio above 1 is only
        applied to about as many bytes as it was observed for.
        """
        written, growth = self.written - self._measured_at, min(self._growth, _MAX_EXPECTED_GROWTH)
        return int(written * min(growth, 1) + min(written, 2 * self._recent_written) * max(growth - 1, 0))

    def set_limit(self, limit: int | None) -> None:
        self.limit = limit
        self._set_pace()

    def advance(self, seconds: float, steps: float = float("inf")) -> float:
        """Continues the walk until either limit is reached or it is complete. Returns the seconds that it took."""
        begun = monotonic()
        # If a step raises, the next call starts a new walk.
        running, self._walk = self._walk, None
        if running is None:
            running, self._started_at = walk(self._state()), self.written
            self._found = self._found_steps = 0
        last_step = self._found_steps + steps
        for size in running:
            self._found += size
            self._found_steps += 1
            self._debt = max(0.0, self._debt - 1)
            if self._found_steps > last_step or monotonic() - begun >= seconds:
                self._walk = running
                break
        else:
            self._finish()
        return monotonic() - begun

    def _finish(self) -> None:
        if not self.is_guess:
            self._recent_growth = self._recent_growth / 2 + max(0, self._found - self._measured)
            self._recent_written = self._recent_written / 2 + self._started_at - self._measured_at
            self._growth = self._recent_growth / max(1.0, self._recent_written)
        self._measured, self._measured_at, self._steps = self._found, self._started_at, self._found_steps
        self.is_guess, self._debt = False, 0.0
        self._set_pace()

    def _set_pace(self) -> None:
        limit = self.limit or _NO_LIMIT_BYTES
        room = max(limit - self._measured, 0)
        unseen = max(room, limit * _MAX_UNSEEN_FRACTION, 1)
        self._steps_per_byte = self._steps * max(self._growth, _MIN_PACED_GROWTH) / unseen
        #: Smaller changes of the estimate are not worth a call to the engine.
        self._resolution = 1 + min(room, self._measured) // 256
