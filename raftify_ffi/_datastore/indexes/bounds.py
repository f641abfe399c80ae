"""Decides which entries of an index lie between two bounds. As in SQL, a value that cannot be compared is outside."""

from collections.abc import Iterator
from typing import NamedTuple

from ..._tables.byte_table import end_of_prefix
from .index_entries import IndexEntries
from .sort_keys import AWARE, ENCODED_NAN, ENCODED_NONE, NAIVE

#: The lowest entry to include, and the lowest to exclude, or None for the end of the index.
type Range = tuple[bytes, bytes | None]


class Bounds(NamedTuple):
    """`start` and `stop` are lists of encoded scalars (`sort_keys.scalars_of`), and empty if there is no such bound."""

    start: list[bytes]
    stop: list[bytes]
    prefix: bytes

    def span(self) -> Range:
        """Returns all that sorts between the bounds."""
        return intersection((b"".join(self.start), b"".join(self.stop) or None), _starting_with(self.prefix))

    def comparable(self, within: Range) -> list[Range]:
        """Returns the parts of a range whose entries can be compared with both bounds, in ascending order."""
        ranges = [within]
        for gap_low, gap_high in self._gaps():
            parts = [intersection(one, (b"", gap_low)) for one in ranges]
            if gap_high is not None:
                parts += [intersection(one, (gap_high, None)) for one in ranges]
            ranges = [(low, high) for low, high in parts if high is None or low < high]
        return ranges

    def _gaps(self) -> Iterator[Range]:
        """None sorts first and NaN last, so each matters for only one bound."""
        start = b"".join(self.start)
        for equal, scalar in self._compared(self.start):
            yield equal if scalar == ENCODED_NAN else equal + ENCODED_NAN, end_of_prefix(equal)

        for equal, scalar in self._compared(self.stop):
            if scalar == ENCODED_NAN:
                yield _starting_with(equal)
            elif scalar != ENCODED_NONE and not start.startswith(equal + ENCODED_NONE):
                yield equal, end_of_prefix(equal + ENCODED_NONE)

    def _compared(self, bound: list[bytes]) -> Iterator[tuple[bytes, bytes]]:
        """Yields each scalar of a bound with the scalars before it, unless the prefix has them all."""
        equal = b""
        for scalar in bound:
            if not self.prefix.startswith(equal + scalar):
                yield equal, scalar
            equal += scalar

    def key_with_other_time(self, index: IndexEntries) -> bytes | None:
        """Returns the key of a row whose naive time would be compared with an aware bound, or the reverse."""
        for equal, scalar in (*self._compared(self.start), *self._compared(self.stop)):
            if not scalar.startswith((AWARE, NAIVE)):
                continue
            other = equal + (NAIVE if scalar.startswith(AWARE) else AWARE)
            for _, key in index.scan(*intersection(_starting_with(other), _starting_with(self.prefix))):
                return key
        return None


def intersection(one: Range, other: Range) -> Range:
    highs = [high for high in (one[1], other[1]) if high is not None]
    return max(one[0], other[0]), min(highs, default=None)


def scan_ranges(index: IndexEntries, ranges: list[Range], reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yields the entries, each with the key of its row."""
    for low, high in reversed(ranges) if reverse else ranges:
        yield from index.scan(low, high, reverse)


def _starting_with(prefix: bytes) -> Range:
    return prefix, end_of_prefix(prefix)
