"""`ReadIndex`: finds the watches that have read a key. It has no I/O and no clock."""

from collections import Counter, OrderedDict
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from ..._tables.byte_table import end_of_prefix, shared_prefix
from .read_set import Range, ReadSet, Space

#: The memory for a watch, and for each key or range that it has read, besides their bytes.
_WATCH_BYTES: Final = 1000
_READ_BYTES: Final = 400
#: Ranges are filed under at most this many bytes, which limits the lookups for one key.
_MAX_PREFIX_BYTES: Final = 64


class WatchedRun(Struct, eq=False):
    """One finished run."""

    #: The engine's number for it.
    token: int
    query: bytes
    reads: ReadSet
    size: int = 0


class _Readers:
    """The watches of one space."""

    def __init__(self) -> None:
        self.by_key: dict[bytes, set[WatchedRun]] = {}
        #: Each range, by what all its keys start with, and how many of those prefixes have each length.
        self.by_prefix: dict[bytes, dict[Range, WatchedRun]] = {}
        self._lengths = Counter[int]()

    def of_key(self, key: bytes) -> list[WatchedRun]:
        found = list(self.by_key.get(key, ()))
        for length in self._lengths:
            if ranges := self.by_prefix.get(key[:length]):
                found += [watch for read, watch in ranges.items() if key in read]
        return found

    def __iter__(self) -> Iterator[WatchedRun]:
        for watches in self.by_key.values():
            yield from watches
        for ranges in self.by_prefix.values():
            yield from ranges.values()

    def add_range(self, read: Range, watch: WatchedRun) -> None:
        prefix = _prefix_of(read)
        if prefix not in self.by_prefix:
            self.by_prefix[prefix] = {}
            self._lengths[len(prefix)] += 1
        self.by_prefix[prefix][read] = watch

    def remove_range(self, read: Range) -> None:
        prefix = _prefix_of(read)
        del self.by_prefix[prefix][read]
        if not self.by_prefix[prefix]:
            del self.by_prefix[prefix]
            self._lengths -= {len(prefix): 1}

    def remove_key(self, key: bytes, watch: WatchedRun) -> None:
        self.by_key[key].remove(watch)
        if not self.by_key[key]:
            del self.by_key[key]


class ReadIndex:
    """A watch stays until something that it has read changes, or until newer ones need its memory.

    Either way, its token is then added to `changed`. The engine does not say when a watch ends.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._size = 0
        #: By their queries, oldest first.
        self._watches: OrderedDict[bytes, WatchedRun] = OrderedDict()
        #: An entry is removed with its last reader.
        self.spaces: dict[Space, _Readers] = {}
        self.changed: list[int] = []

    def add(self, watch: WatchedRun) -> None:
        if (previous := self._watches.get(watch.query)) is not None:
            self._report(previous)  # it may be the later run, if the engine had given up on this one
        self._watches[watch.query] = watch

        watch.size = _WATCH_BYTES + len(watch.query)
        for space, keys in watch.reads.keys.items():
            by_key = self._readers(space).by_key
            for key in keys:
                by_key.setdefault(key, set()).add(watch)
                watch.size += _READ_BYTES + len(key)
        for space, ranges in watch.reads.ranges.items():
            for read in ranges:
                self._readers(space).add_range(read, watch)
                watch.size += _READ_BYTES + len(read.start) + len(read.stop or b"")

        self._size += watch.size
        while self._size > self._max_bytes:
            self._report(next(iter(self._watches.values())))

    def key_changed(self, space: Space, key: bytes) -> None:
        if (readers := self.spaces.get(space)) is not None and (watches := readers.of_key(key)):
            for watch in set(watches):
                self._report(watch)

    def space_changed(self, space: Space) -> None:
        for watch in set(self.spaces.get(space, ())):
            self._report(watch)

    def _readers(self, space: Space) -> _Readers:
        if space not in self.spaces:
            self.spaces[space] = _Readers()
        return self.spaces[space]

    def _report(self, watch: WatchedRun) -> None:
        self.changed.append(watch.token)
        del self._watches[watch.query]
        self._size -= watch.size

        for space, keys in watch.reads.keys.items():
            for key in keys:
                self.spaces[space].remove_key(key, watch)
        for space, ranges in watch.reads.ranges.items():
            for read in ranges:
                self.spaces[space].remove_range(read)
        for space in {*watch.reads.keys, *watch.reads.ranges}:
            if not (self.spaces[space].by_key or self.spaces[space].by_prefix):
                del self.spaces[space]


def _prefix_of(read: Range) -> bytes:
    """Returns what all keys in a range start with."""
    if read.stop is None:
        return b""
    is_prefix_range = read.stop in (read.start + b"\0", end_of_prefix(read.start))
    prefix = read.start if is_prefix_range else shared_prefix(read.start, read.stop)
    return prefix[:_MAX_PREFIX_BYTES]
