"""Counters, sets and limits that programs share, for async code."""

from __future__ import annotations

import asyncio
import time
from typing import Any

from .._errors import InvalidArgument
from .._ffi.timeouts import Timeout, seconds
from .._model.watch import Watch
from ._common.errors import NotAcquired
from ._common.part import Place, watch
from ._common.values import text_of, value_of, written
from ._counters import Counters
from ._dicts.handles import Values
from ._limiters import MAX_RATE, MIN_RATE, Limits
from ._sets import Sets

#: What a member of a set may be. Others would be equal in Python, and not in the state: 1 and 1.0.
Member = str | int | bytes


class Counter:
    """A whole number that programs add to."""

    def __init__(self, place: Place, name: str) -> None:
        self._place = place
        self.name = text_of("counter()", name)

    async def add(self, number: int = 1) -> int:
        """Adds to the counter, and returns the sum."""
        return await self._place.call(Counters.add, self.name, number)

    async def set(self, number: int) -> int:
        """Gives the counter this number, and returns the one that it had."""
        return await self._place.call(Counters.set, self.name, number)

    async def value(self) -> int:
        return await self._place.call(Counters.value, self.name)

    def watch(self) -> Watch[int]:
        """Returns an async iterator over the number: the present one, and then each change."""
        return watch(self._place, Counters.value, self.name)


class Set:
    """A set whose members are text, whole numbers or bytes."""

    def __init__(self, place: Place, name: str) -> None:
        self._place = place
        self.name = text_of("set()", name)

    async def add(self, *members: Member) -> int:
        """Adds members, and returns how many of them are new."""
        return await self._place.call(Sets.add, self.name, [*map(_member, members)])

    async def discard(self, *members: Member) -> int:
        """Takes members out, and returns how many of them were there."""
        return await self._place.call(Sets.discard, self.name, [*map(_member, members)])

    async def has(self, member: Member) -> bool:
        return await self._place.call(Sets.has, self.name, _member(member))

    async def size(self) -> int:
        """Returns the number of members."""
        return await self._place.call(Sets.size, self.name)

    async def contents(self) -> set[Any]:
        """Returns all members."""
        return _members(await self._place.call(Sets.contents, self.name))

    def watch(self) -> Values[set[Any]]:
        """Returns an async iterator over all members: the present ones, and then each change."""
        return Values(watch(self._place, Sets.contents, self.name), _members)


def _members(found: list[bytes]) -> set[Any]:
    return {value_of(data) for data in found}


def _member(member: object) -> bytes:
    if type(member) not in (str, int, bytes):
        raise InvalidArgument(f"{member!r}: a member of a set is text, a whole number or bytes")
    return written("a member", member)


class Limiter:
    """A limit on how often something may be done by all programs together: `rate` in a second, and up to
    `burst` at once."""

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
        """Returns whether it may be done now. If so, it counts as done."""
        return await self._take(count) == 0.0

    async def wait(self, count: int = 1) -> None:
        """Returns when it may be done, which then counts as done."""
        begun = time.monotonic()
        while left := await self._take(count):  # nobody tells when there is room
            if self._limit is not None and time.monotonic() + left > begun + self._limit:
                raise NotAcquired(
                    f"the limit {self.name} lets it pass in {left:g} s, and not within {self._limit:g} s",
                    retryable=True,
                )
            await asyncio.sleep(left)

    async def _take(self, count: int) -> float:
        return await self._place.call(Limits.take, self.name, self._rate, self._burst, count)
