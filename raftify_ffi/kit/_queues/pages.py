"""`Pages`: a sorted set of byte strings that takes little more memory than the bytes themselves."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import ClassVar, Final

from msgspec import Struct, msgpack

from ... import Replicated
from ..._tables.byte_table import bound_between

#: A page that exceeds either limit is split, unless it has only one entry.
_MAX_PAGE_ENTRIES: Final = 64
_MAX_PAGE_BYTES: Final = 8192
#: The memory for an entry's header, and for its share of the objects of a page.
ENTRY_OVERHEAD_BYTES: Final = 6
#: How many entries are counted in one step after a restore.
ENTRIES_PER_STEP: Final = 500

_encode: Final = msgpack.Encoder().encode
_decode: Final = msgpack.Decoder(list[bytes]).decode


class Cursor(Struct):
    """The page that was changed last, which stays decoded until another one is changed."""

    page: int
    entries: list[bytes]
    #: The total length of `entries`.
    size: int
    #: The number of entries in all pages.
    total: int


class Pages(Replicated):
    """Each entry starts with a key that is not a prefix of any other key.

    Neighbouring entries are packed into one immutable page. So an entry is no Python object, no operation resizes a
    large table, and a snapshot copies one reference for dozens of entries. The part that has the pages accounts for
    their size.

    This is no `ByteTable`, because the digests of release 0.2.0 include where each page ends.
    """

    _UNMEASURED: ClassVar[tuple[str, ...]] = ("pages", "bounds", "cursor")

    #: MessagePack arrays of entries. The cursor's page is empty here.
    pages: list[bytes]
    #: For each page but the first, a string above all keys of the previous page and not above any of its own.
    bounds: list[bytes]
    cursor: Cursor

    def __init__(self) -> None:
        self.pages, self.bounds, self.cursor = [b""], [], Cursor(0, [], 0, 0)

    @property
    def count(self) -> int:
        return self.cursor.total

    def get(self, key: bytes) -> bytes | None:
        """Returns the entry with this key."""
        entries = self._read(bisect_right(self.bounds, key))
        at = bisect_left(entries, key)
        return entries[at] if at < len(entries) and entries[at].startswith(key) else None

    def first(self, prefix: bytes) -> bytes | None:
        """Returns the lowest entry whose key starts with `prefix`."""
        page = bisect_right(self.bounds, prefix)
        entries = self._read(page)
        at = bisect_left(entries, prefix)
        if at == len(entries) and page < len(self.bounds):
            entries, at = self._read(page + 1), 0
        return entries[at] if at < len(entries) and entries[at].startswith(prefix) else None

    def scan(self, prefix: bytes, start: bytes) -> Iterator[bytes]:
        """Yields the entries with this prefix, from the key `start` on. The set must not change during iteration."""
        for page in range(bisect_right(self.bounds, start), len(self.pages)):
            entries = self._read(page)
            for entry in entries[bisect_left(entries, start) :]:
                if not entry.startswith(prefix):
                    return
                yield entry

    def add(self, entry: bytes) -> None:
        """Adds an entry whose key is not in the set."""
        cursor = self._open(bisect_right(self.bounds, entry))
        entries = cursor.entries
        at = bisect_left(entries, entry)
        entries.insert(at, entry)
        cursor.size += len(entry)
        cursor.total += 1
        while len(entries) > _MAX_PAGE_ENTRIES or (cursor.size > _MAX_PAGE_BYTES and len(entries) > 1):
            at = self._split(at)

    def discard(self, key: bytes) -> bytes:
        """Removes the entry with this key, and returns it. Returns nothing if there is none."""
        cursor = self._open(bisect_right(self.bounds, key))
        entries = cursor.entries
        at = bisect_left(entries, key)
        if at == len(entries) or not entries[at].startswith(key):
            return b""
        cursor.size -= len(entry := entries.pop(at))
        cursor.total -= 1
        if not entries and self.bounds:
            del self.pages[cursor.page], self.bounds[max(cursor.page - 1, 0)]
            self._load(min(cursor.page, len(self.bounds)))
        return entry

    def _read(self, page: int) -> list[bytes]:
        cursor = self.cursor
        return cursor.entries if page == cursor.page else _decode(self.pages[page])

    def _open(self, page: int) -> Cursor:
        cursor = self.cursor
        if page != cursor.page:
            self.pages[cursor.page] = _packed(cursor.entries)
            self._load(page)
        return cursor

    def _load(self, page: int) -> None:
        cursor = self.cursor
        cursor.page, cursor.entries = page, _decode(self.pages[page])
        cursor.size = sum(map(len, cursor.entries))
        self.pages[page] = b""

    def _split(self, at: int) -> int:
        """Halves the open page, keeps the half with the entry at this index open, and returns its new index."""
        cursor = self.cursor
        entries = cursor.entries
        middle = len(entries) // 2
        self.bounds.insert(cursor.page, bound_between(entries[middle - 1], entries[middle]))
        if at < middle:
            self.pages.insert(cursor.page + 1, _packed(entries[middle:]))
            del entries[middle:]
        else:
            self.pages.insert(cursor.page, _packed(entries[:middle]))
            del entries[:middle]
            cursor.page += 1
            at -= middle
        cursor.size = sum(map(len, entries))
        return at


def _packed(entries: list[bytes]) -> bytes:
    return bytes(memoryview(_encode(entries)))  # the encoder's own result keeps its spare capacity
