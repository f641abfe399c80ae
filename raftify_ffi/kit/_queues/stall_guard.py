"""`StallGuard`: renews a job's lease while Python code cannot run, for example while a C call holds the GIL."""

import math
from contextlib import suppress
from typing import Final

from ..._client.repeat import Repeat, Repeater, Schedule
from ..._model.background import CLOSED
from .._common.renewal import clock

#: The interval of the native renewals, as a fraction of the lease. It is longer than that of `Renewal`.
_INTERVAL_FRACTION: Final = 1 / 4


class StallGuard:
    """Each ordinary renewal resets the guard, so the native client sends nothing unless one is overdue."""

    def __init__(self, repeater: Repeater[bool], queue: str, number: int, token: int, lease: float, limit: float):
        self._repeater, self._arguments = repeater, (queue, number, token, lease)
        self._lease, self._limit = lease, limit
        #: When the native renewals were scheduled, and their handle. Other threads read this.
        self._running: tuple[float, Repeat] | None = None

    def reset(self, left: float) -> None:
        """Reschedules the native renewals, for a lease that has `left` seconds left."""
        interval, started = self._lease * _INTERVAL_FRACTION, clock()
        schedule = Schedule(min(max(left - self._lease / 2, 0.0), interval), interval, self._limit)
        with suppress(*CLOSED):
            self._running = started, self._repeater.start(self._arguments, schedule)

    def stop(self) -> None:
        self._running = None

    def confirmed(self) -> float:
        """Returns when the last native renewal that the cluster has accepted was sent."""
        if (running := self._running) is None or (latest := self._repeater.latest(running[1])) is None:
            return -math.inf
        return running[0] + latest[0] if latest[1] else -math.inf
