"""`DraftRows`: changes that lie over a `ByteTable`, and are merged with it for reading. The table itself never changes."""

import copy
import heapq
import math
from bisect import bisect_left, insort
from collections.abc import Iterator
from threading import get_ident
from typing import Any, Final

from ..._tables.byte_table import ByteTable, end_of_prefix, size_change
from ..state.contents import write_rows

#: More changes than this are moved into a copy of the table, which keeps the sorted list of their keys short.
_MAX_CHANGES: Final = 4096
#: A scan or a count merges at least this many changes, instead of copying the table.
_MIN_MERGED_CHANGES: Final = 32

UNCHANGED: Final[Any] = object()


class DraftRows:
    """It has the methods of a `ByteTable`. Only the thread that has created it may write, but any may read."""

    __slots__ = ("_base", "_changed", "_keys", "_length", "_thread", "observer", "size", "write_count")

    def __init__(self, base: ByteTable) -> None:
        self._base = base
        #: None stands for a deleted entry.
        self._changed: dict[bytes, bytes | None] = {}
        #: The keys of `_changed`, in order.
        self._keys: list[bytes] = []
        self._length = len(base)
        self._thread = get_ident()
        self.size = base.size
        self.write_count = 0
        self.observer: Any = None

    # ---- reading -----------------------------------------------------------------------------------------------------

    def __len__(self) -> int:
        return self._length

    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._changed.get(key, UNCHANGED)
        return self._base.get(key) if value is UNCHANGED else value

    def find_prefix(self, prefix: bytes) -> tuple[bytes, bytes] | None:
        at = bisect_left(self._keys, prefix)
        if at < len(self._keys) and self._keys[at].startswith(prefix):
            return next(self.scan_prefix(prefix), None)
        return self._base.find_prefix(prefix)

    def count(self, start: bytes = b"", stop: bytes | None = None) -> int:
        if stop is None and not start:
            return self._length

        keys = self._keys_to_merge(start, stop)
        added = sum(self._changed[key] is not None for key in keys)
        replaced = sum(self._base.get(key) is not None for key in keys)
        return self._base.count(start, stop) + added - replaced

    def scan(
        self, start: bytes = b"", stop: bytes | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Each step yields the entry that is next at that moment."""
        while stop is None or start < stop:
            write_count = self.write_count
            for entry in self._merged_entries(start, stop, reverse):
                yield entry
                if self.write_count != write_count:
                    start, stop = (start, entry[0]) if reverse else (entry[0] + b"\0", stop)
                    break
            else:
                return

    def scan_prefix(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self.scan(prefix, end_of_prefix(prefix))

    def merged(self) -> ByteTable:
        """Returns an independent table, which shares the pages that have not changed."""
        table = copy.copy(self._base)
        write_rows(table, self._changed)
        return table

    def _merged_entries(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        keys = self._keys_to_merge(start, stop)
        stored, changed = self._base.scan(start, stop, reverse), self._changed
        if not keys:
            return stored

        unchanged = (entry for entry in stored if entry[0] not in changed)
        own = ((key, value) for key in (reversed(keys) if reverse else keys) if (value := changed[key]) is not None)
        return heapq.merge(unchanged, own, reverse=reverse)

    def _keys_to_merge(self, start: bytes, stop: bytes | None) -> list[bytes]:
        """Returns the changed keys in a range.

        Merging takes time for each of them, so a loop that deletes the first entry would be quadratic. Copying takes time
        for each page of the table. The limit balances the two.
        """
        keys = self._keys[bisect_left(self._keys, start) : None if stop is None else bisect_left(self._keys, stop)]
        if len(keys) > _MIN_MERGED_CHANGES + math.isqrt(self._length) // 4 and get_ident() == self._thread:
            self._rebase(self.merged())
            return []
        return keys

    # ---- writing -----------------------------------------------------------------------------------------------------

    def put(self, key: bytes, value: bytes | None) -> bytes | None:
        """Returns the previous value. None deletes the key."""
        old = self.get(key)
        if value != old:
            self._replace(key, old, value)
        return old

    def pop(self, key: bytes) -> bytes | None:
        return self.put(key, None)

    def _replace(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """The two values must differ."""
        growth = size_change(key, old, new)
        if key not in self._changed:
            if len(self._keys) >= _MAX_CHANGES:
                self._rebase(self.merged())
            insort(self._keys, key)

        self._changed[key] = new
        if old is None or new is None:
            self._length += 1 if old is None else -1
        self.size += growth
        self.write_count += 1

    def _rebase(self, base: ByteTable) -> None:
        """`base` must have all the changes."""
        self._base, self._keys, self._changed = base, [], {}

    def swap(self, other: DraftRows) -> None:
        for name in ("_base", "_changed", "_keys", "_length", "size"):
            mine = getattr(self, name)
            setattr(self, name, getattr(other, name))
            setattr(other, name, mine)
        self.write_count += 1
        other.write_count += 1
