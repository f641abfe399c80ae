"""The async and blocking handles for rate limits."""

from typing import Final

from ..._errors import InvalidArgument
from ..._ffi.durations import Duration
from ..._ffi.timeouts import Timeout, seconds
from .._common.part import PartProxy
from .._common.runner import BlockingHandle
from .._common.values import count_of, text_of
from .state import MAX_PERMITS, MAX_RATE, MIN_RATE, LimiterInfo, Limits
from .waiters import Rule, Waiters

#: The limiters that one query reads. Commands wait while a node answers it.
_LIMITERS_PER_QUERY: Final = 1000


class Limiter:
    """A rate limit shared by all clients: `rate` operations per second, with bursts of up to `burst`."""

    def __init__(self, waiters: Waiters, name: str, rate: float, burst: int, limit: Timeout) -> None:
        self.name = text_of("limiter()", name)
        if not isinstance(rate, (int, float)) or not MIN_RATE <= rate <= MAX_RATE:
            raise InvalidArgument(
                f"limiter({name!r}): the rate must be between {MIN_RATE:g} and {MAX_RATE:,} per second"
            )
        count_of(f"limiter({name!r})", "burst", burst, MAX_PERMITS)
        self._waiters = waiters
        self._part = waiters.part.within(limit)
        self._rule = Rule(name, rate, burst, limit)

    async def allows(self, count: int = 1) -> bool:
        """Returns whether `count` operations are allowed now. If so, they count against the limit."""
        count_of("allows()", "count", count, MAX_PERMITS)
        return await self._part.call(Limits.take, self.name, self._rule.rate, self._rule.burst, count) == 0.0

    async def wait(self, count: int = 1, *, timeout: Duration | None = None) -> None:
        """Waits until `count` operations are allowed, and counts them against the limit. Waiters are admitted in FIFO
        order. If the wait is cancelled, later waiters move up.

        Raises:
            NotAcquired: The wait would exceed `timeout`, or the deadline set with `within`. This is raised immediately.
        """
        count_of("wait()", "count", count, MAX_PERMITS)
        await self._waiters.wait(self._rule, count, seconds(self._rule.limit if timeout is None else timeout, None))

    async def reset(self) -> bool:
        """Makes the full burst available again, and returns whether the limit was in use.

        All reservations are dropped, even if their processes have died. Waiters queue up again.
        """
        return await self._part.call(Limits.reset_limit, self.name)


class BlockingLimiter(BlockingHandle[Limiter]):
    """A rate limit shared by all clients: `rate` operations per second, with bursts of up to `burst`."""

    # ---- generated from `Limiter` by tools/generate_blocking.py; do not edit -----------------------------------------

    def allows(self, count: int = 1) -> bool:
        """Returns whether `count` operations are allowed now. If so, they count against the limit."""
        return self._run("allows()", lambda limiter: limiter.allows(count))

    def wait(self, count: int = 1, *, timeout: Duration | None = None) -> None:
        """Waits until `count` operations are allowed, and counts them against the limit. Waiters are admitted in FIFO
        order. If the wait is cancelled, later waiters move up.

        See `Limiter.wait` for details.
        """
        self._run("wait()", lambda limiter: limiter.wait(count, timeout=timeout))

    def reset(self) -> bool:
        """Makes the full burst available again, and returns whether the limit was in use.

        See `Limiter.reset` for details.
        """
        return self._run("reset()", lambda limiter: limiter.reset())


async def limiters_in_use(part: PartProxy, prefix: str, after: str | None, limit: int) -> list[LimiterInfo]:
    """Lists the rate limiters in use. Any number of idle ones may lie between them, so it can take several queries."""
    found: list[LimiterInfo] = []
    while len(found) < limit:
        page, after = await part.call(Limits.limit_scan, prefix, after, _LIMITERS_PER_QUERY)
        found += page
        if after is None:
            break
    return found[:limit]
