"""`Traffic`: open-loop writes, which start on schedule whether or not earlier ones were answered."""

import asyncio
import itertools
from dataclasses import dataclass
from time import monotonic

from .writers import Outcome, Writer

VALUE = "x" * 128
RETRY_BACKOFF_S = 0.1


@dataclass(slots=True)
class Attempt:
    cost: float
    is_retry: bool
    began: float
    ended: float | None = None
    outcome: Outcome | None = None

    @property
    def has_failed(self) -> bool:
        return self.outcome in (Outcome.REJECTED, Outcome.UNKNOWN)

    @property
    def seconds(self) -> float:
        return (self.ended or monotonic()) - self.began


class Traffic:
    def __init__(self, writers: list[Writer], costs: list[float], retries: int = 0) -> None:
        self._writers = itertools.cycle(writers)
        self._costs = itertools.cycle(costs)
        self._retries = retries
        self._is_ending = False
        self._tasks: list[asyncio.Task[None]] = []
        #: In the order in which they began.
        self.attempts: list[Attempt] = []

    async def write(self) -> None:
        writer = next(self._writers)
        cost = next(self._costs)
        for number in range(1 + self._retries):
            attempt = Attempt(cost, is_retry=number > 0, began=monotonic())
            self.attempts.append(attempt)
            attempt.outcome = await writer.write(VALUE, cost)
            attempt.ended = monotonic()
            if not attempt.has_failed or self._is_ending:
                return
            await asyncio.sleep(RETRY_BACKOFF_S)

    async def offer(self, rate: float, seconds: float) -> float:
        """Starts `rate` writes a second. Returns the real rate, which is lower if this process lags."""
        began = monotonic()
        started = 0
        while (elapsed := monotonic() - began) < seconds:
            while started <= elapsed * rate:
                self._tasks.append(asyncio.create_task(self.write()))
                started += 1
            await asyncio.sleep(began + min(started / rate, seconds) - monotonic())
        return started / elapsed

    async def finish(self) -> None:
        """Waits for the open attempts, and does not retry them."""
        self._is_ending = True
        await asyncio.gather(*self._tasks)

    def work_done(self, since: float, until: float) -> float:
        """Returns the total cost of the writes that succeeded in this period."""
        successes = (one for one in self.attempts if one.outcome is Outcome.SUCCEEDED)
        return sum(one.cost for one in successes if since <= one.ended <= until)
