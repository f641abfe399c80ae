"""`SortedRows`: a sorted index for millions of entries, which takes 8 bytes for each value."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Any, Final

from .collector import untracked

_MAX_CHUNK_ROWS: Final = 1024
#: The average size of a value in a column, with the spare capacity of its list.
_VALUE_BYTES: Final = 9

Row = tuple[Any, ...]


class SortedRows:
    """A sorted set of tuples of floats and strings. They are stored as columns, in chunks, so no operation takes time
    in proportion to their number.
    """

    __slots__ = ("_bounds", "_chunks", "_length")

    def __init__(self, *types: type[float] | type[str]) -> None:
        #: The columns of each chunk. Only a single chunk can be empty.
        self._chunks: list[list[Any]] = [[array("d") if kind is float else [] for kind in types]]
        #: A lower bound of each chunk but the first, which exceeds all rows of the chunk before it.
        self._bounds: list[Row] = []
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[Row]:
        for columns in self._chunks:
            yield from zip(*columns)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SortedRows) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]

    def __sizeof__(self) -> int:
        return self._length * len(self._chunks[0]) * _VALUE_BYTES

    def _find(self, row: Row) -> tuple[int, int]:
        """Returns the chunk of a row, and its position there. The row need not exist."""
        number = bisect_right(self._bounds, row)
        columns = self._chunks[number]
        low, high = 0, len(columns[0])
        for depth in range(len(row) - 1):
            column, value = columns[depth], row[depth]
            low = bisect_left(column, value, low, high)
            high = bisect_right(column, value, low, high)
        return number, bisect_left(columns[len(row) - 1], row[-1], low, high)

    def add(self, *row: Any) -> None:
        """Adds a row that does not exist yet. A value that equals a neighbour's shares that object."""
        number, at = self._find(row)
        columns = self._chunks[number]
        for column, value in zip(columns, row):
            if at and column[at - 1] == value:
                value = column[at - 1]
            elif at < len(column) and column[at] == value:
                value = column[at]
            column.insert(at, value)
        self._length += 1
        if len(columns[0]) > _MAX_CHUNK_ROWS:
            half = _MAX_CHUNK_ROWS // 2
            self._bounds.insert(number, tuple(column[half] for column in columns))
            self._chunks[number : number + 1] = _sliced(columns, slice(half)), _sliced(columns, slice(half, None))

    def remove(self, *row: Any) -> None:
        """Removes a row that exists."""
        number, at = self._find(row)
        columns = self._chunks[number]
        for column in columns:
            del column[at]
        self._length -= 1
        if self._length and not columns[0]:
            del self._chunks[number], self._bounds[max(number - 1, 0)]

    def stored(self, *row: Any) -> Row:
        """Returns an existing row with the objects that the index holds, so that callers need not keep copies."""
        number, at = self._find(row)
        return tuple([column[at] for column in self._chunks[number]])

    def first(self) -> Row | None:
        return next(zip(*self._chunks[0]), None)

    def starting_at(self, *row: Any) -> Iterator[Row]:
        """Yields the rows from this one on, in order. The index must not change during iteration."""
        first, start = self._find(row)
        for number in range(first, len(self._chunks)):
            columns = self._chunks[number]
            positions = range(start if number == first else 0, len(columns[0]))
            yield from zip(*[map(column.__getitem__, positions) for column in columns])

    def copies(self) -> Iterator[Iterator[Row]]:
        """Copies one chunk per step, and yields its rows."""
        for columns in self._chunks:
            yield zip(*_sliced(columns, slice(None)))


def _sliced(columns: list[Any], span: slice) -> list[Any]:
    """Copies a part of each column. The garbage collector does not scan the copies."""
    return [untracked(column[span]) if type(column) is list else column[span] for column in columns]
