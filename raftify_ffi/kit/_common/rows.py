"""`Rows`: many dicts of any size in a single field, for parts with a large state."""

from collections.abc import Iterator
from typing import Annotated, ClassVar

from ... import Replicated
from ..._capacity.ledger import Sizes
from ..._classes.definition.format_markers import Derived


class Rows[N, K, V](Replicated):
    """Named rows of ordered items. Each item has a key and an immutable value.

    The items of all rows are stored in one dict, as doubly linked lists. A snapshot copies such a dict by reference,
    however many rows there are. The part that has the rows accounts for their size.
    """

    _UNMEASURED: ClassVar[tuple[str, ...]] = ("items", "ends")

    #: By row and key: the value, and the keys of the previous and next items.
    items: dict[tuple[N, K], tuple[V, K | None, K | None]]
    #: By row: the first key, the last key, and the number of items. Empty rows have no entry.
    ends: dict[N, tuple[K, K, int]]

    def __init__(self) -> None:
        self.items, self.ends = {}, {}

    def has(self, row: N, key: K) -> bool:
        return (row, key) in self.items

    def get(self, row: N, key: K) -> V | None:
        item = self.items.get((row, key))
        return None if item is None else item[0]

    def count(self, row: N) -> int:
        return self.ends[row][2] if row in self.ends else 0

    def first(self, row: N) -> K | None:
        return self.ends[row][0] if row in self.ends else None

    def keys(self, row: N, start: K | None = None) -> Iterator[K]:
        """Yields the keys of a row in order, from the first or from the existing key `start`. The row must not change
        during iteration."""
        key = self.first(row) if start is None else start
        while key is not None:
            yield key
            key = self.items[row, key][2]

    def put(self, row: N, key: K, value: V, *, first: bool = False) -> None:
        """Sets the value of an item. A new item is appended to the row, or prepended if `first` is true."""
        items, ends = self.items, self.ends
        at = row, key
        item = items.get(at)
        if item is not None:
            items[at] = value, item[1], item[2]
            return
        end = ends.get(row)
        if end is None:
            items[at] = value, None, None
            ends[row] = key, key, 1
            return
        head, tail, count = end
        if first:
            items[at] = value, None, head
            other = items[row, head]
            items[row, head] = other[0], key, other[2]
            ends[row] = key, tail, count + 1
        else:
            items[at] = value, tail, None
            other = items[row, tail]
            items[row, tail] = other[0], other[1], key
            ends[row] = head, key, count + 1

    def pop(self, row: N, key: K) -> V | None:
        """Removes an item if it exists, and returns its value."""
        items, ends = self.items, self.ends
        item = items.pop((row, key), None)
        if item is None:
            return None
        value, before, behind = item
        head, tail, count = ends.pop(row)
        if before is not None:
            other = items[row, before]
            items[row, before] = other[0], other[1], behind
        elif behind is not None:
            head = behind
        if behind is not None:
            other = items[row, behind]
            items[row, behind] = other[0], before, other[2]
        elif before is not None:
            tail = before
        if count > 1:
            ends[row] = head, tail, count - 1
        return value


class CountedRows[K, V](Rows[str, K, V]):
    """Rows that count their own size, by the name of the row. No value is None."""

    sizes: Annotated[Sizes, Derived(Sizes)]

    def _item_size(self, row: str, key: K, value: V) -> int:
        raise NotImplementedError

    def put(self, row: str, key: K, value: V, *, first: bool = False) -> None:
        if (old := self.items.get((row, key))) is not None:
            self.sizes.add(row, -self._item_size(row, key, old[0]))
        super().put(row, key, value, first=first)
        self.sizes.add(row, self._item_size(row, key, value))

    def pop(self, row: str, key: K) -> V | None:
        if (value := super().pop(row, key)) is not None:
            self.sizes.add(row, -self._item_size(row, key, value))
        return value

    def _finish_loading(self) -> Iterator[None]:
        for (row, key), (value, _, _) in self.items.items():
            self.sizes.add(row, self._item_size(row, key, value))
            yield


def pair(one: str, other: str) -> str:
    """Encodes two strings as one, for use as an alarm name."""
    return f"{len(one)} {one}{other}"


def unpair(text: str) -> tuple[str, str]:
    size, _, both = text.partition(" ")
    return both[: int(size)], both[int(size) :]
