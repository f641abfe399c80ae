"""Cluster-wide rate limits: their state machine and handles.

A limit admits `burst` operations together, and then `rate` per second. It uses the log's clock. If a leader's clock
is far ahead, the limit admits one burst early, and then half the rate until the other clocks catch up.
"""

from __future__ import annotations

import asyncio
import time
from typing import Annotated, ClassVar, Final

from msgspec import Meta

from .. import Refused, Replicated, command
from .._errors import InvalidArgument
from .._ffi.timeouts import Timeout, seconds
from .._legacy.format_1_messages import message_in
from ._common.errors import NotAcquired
from ._common.lengths import MAX_NAME_CHARS, check_length
from ._common.part import Place
from ._common.runner import BlockingHandle
from ._common.values import text_of

#: The range of a rate, per second.
MIN_RATE: Final = 1e-12
MAX_RATE: Final = 1_000_000

Rate = Annotated[float, Meta(gt=0, le=MAX_RATE)]
Count = Annotated[int, Meta(ge=1, le=1_000_000_000)]

#: Times are integer nanoseconds, so that a rounding error never makes a burst one smaller.
_NS_PER_SECOND: Final = 1_000_000_000
#: Idle limits are not pruned until there are more than this many limits.
_MIN_LIMITS_TO_PRUNE: Final = 1000


class Limits(Replicated):
    """The state machine behind `Limiter`."""

    #: There are no queries, so no command changes a result.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset[str]()

    #: By name: the time at which the limit's full burst is available again. Until then the limit is in use.
    free: dict[str, int]
    #: Idle limits are pruned when the number of limits exceeds this.
    most: int

    def __init__(self) -> None:
        self.free, self.most = {}, _MIN_LIMITS_TO_PRUNE

    def _needs_no_room(self, name: str, *_: object) -> bool:
        """Returns whether the limit exists, or an idle one will make room for it. Only new limits cause pruning."""
        oldest = next(iter(self.free.values()), None)
        return name in self.free or (oldest is not None and oldest <= time.time_ns())

    @command(frees_space=_needs_no_room)
    def take(self, name: str, rate: Rate, burst: Count, count: Count = 1) -> float:
        """Admits `count` operations and returns 0, or admits none and returns the seconds until it could."""
        if len(name) > MAX_NAME_CHARS and name not in self.free:
            check_length(self, "rate limiter name", name)
        if count > burst:
            text = "the rate limiter {name!r} can never admit {count} at once, because its burst is {burst}"
            raise Refused(message_in(self.raft._format, text, name=name[:100], count=count, burst=burst), code="never")
        now = round(self.raft.now * 1_000_000) * 1000
        after = max(now, self.free.get(name, 0)) + int(count * _NS_PER_SECOND / rate)
        wait = after - now - int(burst * _NS_PER_SECOND / rate)
        if wait > 0:
            return wait / _NS_PER_SECOND
        self.free[name] = after
        if len(self.free) > self.most:
            self.free = {name: free for name, free in self.free.items() if free > now}
            self.most = 2 * len(self.free) + _MIN_LIMITS_TO_PRUNE
        return 0.0


class Limiter:
    """A rate limit shared by all clients: `rate` operations per second, with bursts of up to `burst`."""

    def __init__(self, place: Place, name: str, rate: float, burst: int, limit: Timeout) -> None:
        self._place = place
        self.name = text_of("limiter()", name)
        if isinstance(rate, (int, float)) and not MIN_RATE <= rate <= MAX_RATE:
            raise InvalidArgument(
                f"limiter({name!r}): the rate must be between {MIN_RATE:g} and {MAX_RATE:,} per second"
            )
        self._rate = rate
        self._burst = burst
        self._limit = seconds(limit, None)

    async def allows(self, count: int = 1) -> bool:
        """Returns whether `count` operations are allowed now. If so, they count against the limit."""
        return await self._take(count) == 0.0

    async def wait(self, count: int = 1) -> None:
        """Waits until `count` operations are allowed, and counts them against the limit.

        Raises:
            NotAcquired: The wait would exceed the deadline set with `within`.
        """
        begun = time.monotonic()
        while left := await self._take(count):  # poll, because there is no notification
            if self._limit is not None and time.monotonic() + left > begun + self._limit:
                raise NotAcquired(
                    f"the rate limiter {self.name} would admit this request in {left:g} s, which exceeds the timeout "
                    f"of {self._limit:g} s",
                    retryable=True,
                )
            await asyncio.sleep(left)

    async def _take(self, count: int) -> float:
        return await self._place.call(Limits.take, self.name, self._rate, self._burst, count)


class BlockingLimiter(BlockingHandle[Limiter]):
    """A rate limit shared by all clients: `rate` operations per second, with bursts of up to `burst`."""

    def allows(self, count: int = 1) -> bool:
        """Returns whether `count` operations are allowed now. If so, they count against the limit."""
        return self._run("allows()", lambda limiter: limiter.allows(count))

    def wait(self, count: int = 1) -> None:
        """Waits until `count` operations are allowed, and counts them against the limit.

        Raises:
            NotAcquired: The wait would exceed the deadline set with `within`.
        """
        self._run("wait()", lambda limiter: limiter.wait(count))
