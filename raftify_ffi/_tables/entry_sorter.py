"""`EntrySorter`: fills a `ByteTable` with unordered entries, several times faster than `put`.

It collects the encoded entries in buckets by key range, and sorts one bucket at a time. So they need about as much memory as
the table will, and every step is short.
"""

from bisect import bisect_right
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from .byte_table import ENTRY_START, ByteTable, encode_entries

#: Sorting a bucket of this size takes about a millisecond.
_MAX_BUCKET_BYTES: Final = 96 << 10
_PARTS_OF_A_SPLIT: Final = 4


class EntrySorter:
    """Keys must be distinct, and values must be short enough for a page."""

    def __init__(self) -> None:
        #: In each, `ENTRY_START` follows every encoded entry.
        self._buckets = [bytearray()]
        #: The lowest entry of each bucket but the first.
        self._bounds: list[bytes] = []

    def add(self, entries: list[tuple[bytes, bytes]]) -> Iterator[None]:
        """Works in short steps."""
        buckets, bounds = self._buckets, self._bounds
        for entry in encode_entries(entries):
            number = bisect_right(bounds, entry)
            bucket = buckets[number]
            bucket += entry
            bucket += ENTRY_START
            if len(bucket) > _MAX_BUCKET_BYTES:
                self._split(number)
                yield

    def fill(self, table: ByteTable) -> Iterator[None]:
        """Moves all entries to an empty table, in short steps."""
        self._buckets.reverse()
        while self._buckets:
            table.extend_encoded(_sorted_entries(self._buckets.pop()), {})
            yield

    def _split(self, number: int) -> None:
        entries = _sorted_entries(self._buckets[number])
        cuts = range(0, len(entries), -(-len(entries) // _PARTS_OF_A_SPLIT))
        parts = [entries[start:stop] for start, stop in pairwise((*cuts, None))]
        self._buckets[number : number + 1] = [bytearray(ENTRY_START.join((*part, b""))) for part in parts]
        self._bounds[number:number] = [part[0] for part in parts[1:]]


def _sorted_entries(bucket: bytearray) -> list[bytes]:
    return sorted(bucket.take_bytes().split(ENTRY_START)[:-1])
