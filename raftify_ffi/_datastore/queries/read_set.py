"""`ReadSet`: what one run of a watched query has read."""

from typing import Final

from msgspec import Struct

from ..._tables.byte_table import ByteTable

#: A number for keys that belong together. It comes from `entries_of` or `keys_of`, or is `ATTRIBUTES`.
type Space = int

#: Its keys are the names of the object's fields, of its alarms, and of `self.raft`.
ATTRIBUTES: Final[Space] = 0
#: A run that reads more keys or ranges of one space counts as reading all of it.
_MAX_READS: Final = 1000


def entries_of(table: ByteTable) -> Space:
    """Returns the space that changes with each write to a table or an index."""
    return id(table)


def keys_of(table: ByteTable) -> Space:
    """Returns the space that changes only when a row is added or deleted."""
    return -id(table)


class Range(Struct, eq=False, gc=False):
    """The keys with `start <= key < stop`. A running scan extends it."""

    start: bytes
    stop: bytes | None

    def __contains__(self, key: bytes) -> bool:
        return self.start <= key and (self.stop is None or key < self.stop)


class ReadSet:
    def __init__(self) -> None:
        self.keys: dict[Space, set[bytes]] = {}
        self.ranges: dict[Space, list[Range]] = {}
        self._whole: set[Space] = set()

    def copy(self) -> ReadSet:
        """Returns one that a scan no longer changes, even if it outlives its query."""
        other = ReadSet()
        other.keys = {space: keys.copy() for space, keys in self.keys.copy().items()}
        for space, ranges in self.ranges.copy().items():
            other.ranges[space] = [Range(*bounds) for bounds in {(read.start, read.stop) for read in ranges}]
        return other

    def add_attribute(self, name: str) -> None:
        self.keys.setdefault(ATTRIBUTES, set()).add(name.encode())

    def add_key(self, space: Space, key: bytes) -> None:
        if space not in self._whole:
            keys = self.keys.setdefault(space, set())
            keys.add(key)
            if len(keys) > _MAX_READS:
                self.add_whole(space)

    def add_range(self, space: Space, read: Range) -> None:
        if space not in self._whole:
            ranges = self.ranges.setdefault(space, [])
            ranges.append(read)
            if len(ranges) > _MAX_READS:
                self.add_whole(space)

    def add_whole(self, space: Space) -> None:
        self._whole.add(space)
        self.keys.pop(space, None)
        self.ranges[space] = [Range(b"", None)]
