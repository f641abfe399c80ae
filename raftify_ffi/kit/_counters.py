"""Shared counters: their state machine and handles."""

from typing import TYPE_CHECKING, ClassVar

from .. import Replicated, command, query
from .._classes.definition.costs import costs
from .._client.blocking_watch import BlockingWatch
from .._model.watch import Watch
from .._tables.ordered import OrderedTable
from .._tables.table_dict import DictField
from ._common.declaration import kit_part
from ._common.lengths import MAX_NAME_CHARS, check_length
from ._common.paging import PageSize, page_of
from ._common.part import PartProxy
from ._common.runner import BlockingHandle
from ._common.values import text_of


@kit_part
class Counters(Replicated):
    """The state machine behind `Counter`. Counters with the value 0 are not stored."""

    #: The queries for which commands report exactly which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("value",))

    if TYPE_CHECKING:
        numbers: dict[str, int]
    else:
        numbers: OrderedTable[str, int] = DictField()

    def __init__(self) -> None:
        self.numbers = {}

    @property
    def _counter_table(self) -> OrderedTable[str, int]:
        table: OrderedTable[str, int] = self.__dict__["numbers"]
        return table

    @costs()
    @command(frees_space=lambda self, name, number: number == 0 or name in self._counter_table)
    def add(self, name: str, number: int) -> int:
        """Adds to the counter, and returns the new value."""
        return self._set(name, self._counter_table.get(name, 0) + number)

    @costs()
    @command(frees_space=lambda self, name, number: number == 0 or name in self._counter_table)
    def set(self, name: str, number: int) -> int:
        """Sets the counter, and returns the previous value."""
        before: int = self._counter_table.get(name, 0)
        self._set(name, number)
        return before

    def _set(self, name: str, number: int) -> int:
        if len(name) > MAX_NAME_CHARS and number and name not in self._counter_table:
            check_length(self, "counter name", name)
        self.raft._changes("value", name)
        if number:
            self._counter_table[name] = number
        else:
            self._counter_table.pop(name, None)
        return number

    @query
    def value(self, name: str) -> int:
        """Returns the counter's value."""
        number: int = self._counter_table.get(name, 0)
        return number

    @query
    def counter_page(self, prefix: str, after: str | None, limit: PageSize) -> dict[str, int]:
        """Returns the values of the next counters in order of name, or nothing after the last one."""
        return page_of(self._counter_table.scan_prefix(prefix, after), limit)


class Counter:
    """A shared integer with atomic updates. It starts at 0."""

    def __init__(self, part: PartProxy, name: str) -> None:
        self._part = part
        self.name = text_of("counter()", name)

    async def add(self, number: int = 1) -> int:
        """Adds to the counter, and returns the new value."""
        return await self._part.call(Counters.add, self.name, number)

    async def set(self, number: int) -> int:
        """Sets the counter, and returns the previous value."""
        return await self._part.call(Counters.set, self.name, number)

    async def value(self) -> int:
        """Returns the counter's value."""
        return await self._part.call(Counters.value, self.name)

    def watch(self) -> Watch[int]:
        """Returns an async iterator that yields the current value, and then each change."""
        return self._part.watch(Counters.value, self.name)


class BlockingCounter(BlockingHandle[Counter]):
    """A shared integer with atomic updates. It starts at 0."""

    def watch(self) -> BlockingWatch[int]:
        """Returns an iterator that yields the current value, and then each change."""
        return BlockingWatch(self._run, lambda counter: counter.watch())

    # ---- generated from `Counter` by tools/generate_blocking.py; do not edit -----------------------------------------

    def add(self, number: int = 1) -> int:
        """Adds to the counter, and returns the new value."""
        return self._run("add()", lambda counter: counter.add(number))

    def set(self, number: int) -> int:
        """Sets the counter, and returns the previous value."""
        return self._run("set()", lambda counter: counter.set(number))

    def value(self) -> int:
        """Returns the counter's value."""
        return self._run("value()", lambda counter: counter.value())
