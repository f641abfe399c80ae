"""`Counters`: numbers that many programs add to."""

from __future__ import annotations

from collections.abc import Iterator
from typing import ClassVar

from .. import Replicated, command, query
from .._model.watch import Watch
from ._common.part import Place
from ._common.runner import BlockingHandle, BlockingValues
from ._common.values import text_of


class Counters(Replicated):
    """Numbers by their names. One that is 0 is not there."""

    #: The query whose changes the commands name.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("value",))

    numbers: dict[str, int]

    def __init__(self) -> None:
        self.numbers = {}

    @command
    def add(self, name: str, number: int) -> int:
        """Adds to a counter, and returns the sum."""
        return self._set(name, self.numbers.get(name, 0) + number)

    @command
    def set(self, name: str, number: int) -> int:
        """Gives the counter this number, and returns the one that it had."""
        before = self.numbers.get(name, 0)
        self._set(name, number)
        return before

    def _set(self, name: str, number: int) -> int:
        self.raft._changes("value", name)
        if number:
            self.numbers[name] = number
        else:
            self.numbers.pop(name, None)
        return number

    @query
    def value(self, name: str) -> int:
        return self.numbers.get(name, 0)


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
        return self._place.watch(Counters.value, self.name)


class BlockingCounter(BlockingHandle[Counter]):
    """A whole number that programs add to."""

    def add(self, number: int = 1) -> int:
        """Adds to the counter, and returns the sum."""
        return self._run("add()", lambda counter: counter.add(number))

    def set(self, number: int) -> int:
        """Gives the counter this number, and returns the one that it had."""
        return self._run("set()", lambda counter: counter.set(number))

    def value(self) -> int:
        return self._run("value()", lambda counter: counter.value())

    def watch(self) -> Iterator[int]:
        """Returns an iterator over the number: the present one, and then each change."""
        return BlockingValues(self, lambda counter: counter.watch())
