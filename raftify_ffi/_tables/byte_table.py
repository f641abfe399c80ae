"""`ByteTable`: a sorted map of bytes that takes little more memory than the bytes themselves.

Neighbouring entries are packed into one immutable page, so an entry is no Python object, and a copy of the table copies
one reference for dozens of entries. A page is searched without being decoded:

    START key VALUE value START key VALUE value ... START

Keys and values are escaped, so that they contain no `START`. Encoded entries sort like their keys. A new entry is appended
to its page, because finding its place would take most of the time of a write. Scans and splits sort the page instead.
A search runs backwards, which skips more of a typical page.

Large values are in a dict beside their page. A copy of the table shares these dicts too, and each table copies one before
its first write to it.

Where pages begin and end differs between nodes. Nothing that a caller can observe may depend on it.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, pairwise, repeat
from typing import Any, Final, Protocol

from .._capacity.ledger import Account
from .._values.types.table_types import TableBacked

_START: Final = b"\0\xc1"
#: For `entry_sorter.py`.
ENTRY_START: Final = _START
_VALUE: Final = b"\0\xf5"
#: A zero byte in a key. It sorts above `_VALUE`.
_ZERO: Final = b"\0\xf6"
#: The only byte that is escaped in values. Neither UTF-8 nor the headers of MessagePack use it.
ESCAPED_BYTE: Final = b"\xc1"
_ESCAPE: Final = b"\xf6\xc1"
#: Stands for a value that is stored beside its page, so that it is not copied when its neighbours change.
_LARGE: Final = ESCAPED_BYTE

#: A longer page is split, unless it has only one entry. One below a quarter of this is joined to its neighbour.
_MAX_PAGE_BYTES: Final = 2048
_MAX_INLINE_BYTES: Final = 200
#: The memory for each byte of a page, with the objects of pages and bounds.
_PAGE_FACTOR: Final = 9 / 8
#: The memory for a large value, apart from its bytes and those of its key.
_LARGE_OVERHEAD_BYTES: Final = 128
#: Pages without large values share this.
_NO_LARGE_VALUES: Final[dict[bytes, bytes]] = {}


def entry_size(key_length: int, value_length: int) -> int:
    """Returns what a new entry adds to the size of a table, apart from rounding and escapes."""
    inline = len(_START) + key_length + len(_VALUE)
    if value_length <= _MAX_INLINE_BYTES:
        return int(_PAGE_FACTOR * (inline + value_length))
    return int(_PAGE_FACTOR * (inline + len(_LARGE))) + key_length + value_length + _LARGE_OVERHEAD_BYTES


def size_change(key: bytes, old: bytes | None, new: bytes | None) -> float:
    """Returns exactly what a write adds to the size of a table. None stands for a missing entry."""
    if old is None:
        return 0 if new is None else _stored_size(key, new)
    if new is None:
        return -_stored_size(key, old)
    if len(old) > _MAX_INLINE_BYTES < len(new):
        return len(new) - len(old)
    if len(old) <= _MAX_INLINE_BYTES >= len(new):
        return _PAGE_FACTOR * (len(new) + new.count(ESCAPED_BYTE) - len(old) - old.count(ESCAPED_BYTE))
    return _stored_size(key, new) - _stored_size(key, old)


def _stored_size(key: bytes, value: bytes) -> float:
    inline = len(_START) + len(key) + key.count(0) + len(_VALUE)
    if len(value) <= _MAX_INLINE_BYTES:
        return _PAGE_FACTOR * (inline + len(value) + value.count(ESCAPED_BYTE))
    return _PAGE_FACTOR * (inline + len(_LARGE)) + len(key) + len(value) + _LARGE_OVERHEAD_BYTES


class WriteObserver(Protocol):
    """Keeps data that is derived from a table's entries, such as an index."""

    def after_write(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """None stands for a missing entry."""

    def after_reset(self, rows: ByteTable) -> None:
        """Called when any number of entries have changed."""

    def before_swap(self, other: ByteTable) -> None: ...

    def flush(self) -> None:
        """Completes the work that it has postponed. The writer calls this before anyone else may read."""

    def accounts(self) -> Iterable[Account]:
        """Returns the accounts of that data. It does not count towards the size of the table."""

    @property
    def size(self) -> float:
        """The sum of those accounts after the next flush."""


class ByteTable(TableBacked, Account):
    """The table is its own account. A write may give the `name` to which its growth is charged."""

    __slots__ = ("_bounds", "_changes", "_large", "_length", "_owns_large", "_pages", "observer")

    def __init__(self) -> None:
        super().__init__()
        #: Only a single page can be empty.
        self._pages = [_START]
        #: The large values of each page.
        self._large = [_NO_LARGE_VALUES]
        #: For each page, whether nothing else refers to that dict, so that it may be changed in place.
        self._owns_large = [False]
        #: For each page but the first, a string above all keys of the previous page and not above any of its own.
        self._bounds: list[bytes] = []
        self._length = 0
        #: Tells a scan that its page may be out of date.
        self._changes = 0
        #: A copy of the table has none.
        self.observer: WriteObserver | None = None

    def __len__(self) -> int:
        return self._length

    @property
    def write_count(self) -> int:
        """A number that rises with every write."""
        return self._changes

    def size_with_prefix(self, prefix: bytes) -> float:
        """Returns the size of the entries whose keys start with `prefix`. It decodes at most two pages."""
        stop = end_of_prefix(prefix)
        first = bisect_right(self._bounds, prefix)
        last = len(self._bounds) if stop is None else bisect_left(self._bounds, stop)
        inner, large = self._pages[first + 1 : last], list(filter(None, self._large[first + 1 : last]))
        inline = sum(map(len, inner)) - len(_START) * len(inner)
        for number in {first, last}:
            inline += sum(len(_START) + len(entry) for entry in _sorted_entries(self._pages[number], prefix, stop))
            large.append({key: value for key, value in self._large[number].items() if key.startswith(prefix)})
        return _PAGE_FACTOR * inline + _large_size(large)

    def count(self, start: bytes = b"", stop: bytes | None = None) -> int:
        """Returns the number of entries with `start <= key < stop`. It decodes at most two pages."""
        if stop is not None and start >= stop:
            return 0
        if stop is None and not start:
            return self._length

        first = bisect_right(self._bounds, start)
        last = len(self._bounds) if stop is None else bisect_left(self._bounds, stop)
        inner = self._pages[first + 1 : last]
        at_ends = sum(len(_sorted_entries(self._pages[number], start, stop)) for number in {first, last})
        return at_ends + sum(map(bytes.count, inner, repeat(_START))) - len(inner)

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self.scan(start)

    def __getstate__(self) -> tuple[Any, ...]:
        """Makes `copy.copy` return an independent table, which shares the pages."""
        self._owns_large[:] = [False] * len(self._owns_large)
        return self._pages.copy(), self._large.copy(), self._bounds.copy(), self._length, 0, self.size

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        """The pickles of release 0.3.0 have the bytes of the pages apart from the rest of the size."""
        Account.__init__(self)
        self._pages, self._large, self._bounds, self._length, page_bytes, size = state
        self._owns_large = [False] * len(self._pages)
        self.size, self._changes = _PAGE_FACTOR * page_bytes + size, 0
        self.observer = None

    def share_pages_of(self, other: ByteTable) -> None:
        """Takes the entries of another table, in constant time. Neither may be written before `stop_sharing_with`."""
        self._pages, self._large, self._bounds = other._pages, other._large, other._bounds
        self._owns_large, self._length, self._changes = other._owns_large, other._length, other._changes

    def stop_sharing_with(self, reader: ByteTable) -> None:
        """Leaves the shared lists to the reader, which another thread may be using."""
        if self._pages is reader._pages:
            self._pages, self._large, self._bounds = self._pages.copy(), self._large.copy(), self._bounds.copy()
            self._owns_large = [False] * len(self._pages)

    # ---- reading -----------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        number = bisect_right(self._bounds, key)
        if key in (large := self._large[number]):
            return large[key]

        page, head = self._pages[number], _START + key.replace(b"\0", _ZERO) + _VALUE
        if (at := page.rfind(head)) < 0:
            return None
        at += len(head)
        return page[at : page.find(_START, at)].replace(_ESCAPE, ESCAPED_BYTE)

    def find_prefix(self, prefix: bytes) -> tuple[bytes, bytes] | None:
        """Returns any one entry whose key starts with `prefix`, which must not be empty. It decodes no page."""
        number, head = bisect_right(self._bounds, prefix), _START + prefix.replace(b"\0", _ZERO)
        at = self._pages[number].rfind(head)
        if at < 0 and number < len(self._bounds) and self._bounds[number].startswith(prefix):
            number += 1
            at = self._pages[number].rfind(head)
        if at < 0:
            return None

        page = self._pages[number]
        key, _, stored = page[at + 2 : page.find(_START, at + 2)].partition(_VALUE)
        key = key.replace(_ZERO, b"\0")
        return key, self._large[number][key] if stored == _LARGE else stored.replace(_ESCAPE, ESCAPED_BYTE)

    def page_number(self, key: bytes) -> int:
        return bisect_right(self._bounds, key)

    def first_key(self) -> bytes | None:
        return _key_of(min(self._pages[0][2:-2].split(_START))) if self._length else None

    def scan(
        self, start: bytes = b"", stop: bytes | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields the entries with `start <= key < stop`. The table may change meanwhile: each step yields the entry
        that is next at that moment.
        """
        while stop is None or start < stop:
            bounds, changes = self._bounds, self._changes
            if reverse:
                number = len(bounds) if stop is None else bisect_left(bounds, stop)
            else:
                number = bisect_right(bounds, start)
            large, entries = self._large[number], _sorted_entries(self._pages[number], start, stop)
            for entry in reversed(entries) if reverse else entries:
                key, _, stored = entry.partition(_VALUE)
                key = key.replace(_ZERO, b"\0")
                yield key, large[key] if stored == _LARGE else stored.replace(_ESCAPE, ESCAPED_BYTE)
                if self._changes != changes:
                    start, stop = (start, key) if reverse else (key + b"\0", stop)
                    break
            else:
                if number == (0 if reverse else len(bounds)):
                    return
                start, stop = (start, bounds[number - 1]) if reverse else (bounds[number], stop)

    def scan_prefix(self, prefix: bytes, after: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Yields the entries whose keys start with `prefix` and follow `after`."""
        return self.scan(prefix if after is None else max(prefix, after + b"\0"), end_of_prefix(prefix))

    # ---- writing -----------------------------------------------------------------------------------------------------

    def put(
        self,
        key: bytes,
        value: bytes = b"",
        merge: Callable[[bytes, bytes], bytes] | None = None,
        header: bytes = b"",
        name: str = "",
    ) -> bytes | None:
        """Sets a key to `header + value`, and returns its previous value. If there is one, and `merge` is given, the key
        gets `merge(previous, value)` instead.
        """
        number = bisect_right(self._bounds, key)
        page, large = self._pages[number], self._large[number]
        head = _START + key.replace(b"\0", _ZERO) + _VALUE
        if was_large := key in large:
            old = large[key]
        elif (at := page.rfind(head)) < 0:
            old = None
        else:
            at += len(head)
            end = page.find(_START, at)
            old = page[at:end].replace(_ESCAPE, ESCAPED_BYTE)
        value = merge(old, value) if merge and old is not None else header + value

        growth: float = 0
        if len(value) > _MAX_INLINE_BYTES:
            (large if self._owns_large[number] else self._take_large(number))[key] = value
            stored, growth = _LARGE, len(key) + len(value) + _LARGE_OVERHEAD_BYTES
        else:
            stored = value.replace(ESCAPED_BYTE, _ESCAPE)

        if old is None:
            new = b"".join((page, head[2:], stored, _START))
            self._length += 1
        elif not was_large:
            new = b"".join((page[:at], stored, page[end:]))
        else:
            new, growth = page, growth - len(key) - len(old) - _LARGE_OVERHEAD_BYTES
            if len(value) <= _MAX_INLINE_BYTES:
                new = page.replace(head + _LARGE, head + stored)
                del self._take_large(number)[key]
        self._pages[number] = new
        self._changes += 1

        if growth := growth + _PAGE_FACTOR * (len(new) - len(page)):
            self.size += growth  # `charge`, without a call for every write
            if (ledger := self.ledger) is not None:
                ledger.total += growth
                if ledger.by_prefix and self.counts_by_prefix:
                    ledger.charge_prefix(name, growth)
        if self.observer is not None:
            self.observer.after_write(key, old, value)
        if len(new) > _MAX_PAGE_BYTES:
            self._split(number, head[2:] if old is None else b"")
        return old

    def pop(self, key: bytes, name: str = "") -> bytes | None:
        """Removes a key if it exists, and returns its value."""
        number = bisect_right(self._bounds, key)
        page, head = self._pages[number], _START + key.replace(b"\0", _ZERO) + _VALUE
        if (start := page.rfind(head)) < 0:
            return None
        end = page.find(_START, start + 2)
        stored = page[start + len(head) : end]
        if stored == _LARGE:
            old = self._take_large(number).pop(key)
            large_bytes = len(key) + len(old) + _LARGE_OVERHEAD_BYTES
        else:
            old, large_bytes = stored.replace(_ESCAPE, ESCAPED_BYTE), 0
        self._pages[number] = page = page[:start] + page[end:]
        self._length -= 1
        self._changes += 1
        self.charge(name, _PAGE_FACTOR * (start - end) - large_bytes)
        if self.observer is not None:
            self.observer.after_write(key, old, None)
        if len(page) < _MAX_PAGE_BYTES // 4 and self._bounds:
            self._join(max(number - 1, 0))
        return old

    def extend(self, entries: Iterable[tuple[bytes, bytes]]) -> None:
        """Appends entries, several times faster than `put`. Raises `ValueError` unless their keys are ascending, and
        above all keys of the table.
        """
        last, entries = next(self.scan(reverse=True), (None,))[0], list(entries)
        large: dict[bytes, bytes] = {}
        for key, value in entries:
            if last is not None and key <= last:
                raise ValueError(f"the key {key[:100]!r} of a table is out of order")
            last = key
            if len(value) > _MAX_INLINE_BYTES:
                large[key] = value
        self.extend_encoded(encode_entries(entries), large)

    def extend_encoded(self, added: list[bytes], large: dict[bytes, bytes]) -> None:
        """Like `extend`, for results of `encode_entries` and their large values. It does not check their order."""
        tail = _START.join((*added, b""))
        self._length += len(added)
        self.resize(self.size + _PAGE_FACTOR * len(tail) + _large_size([large]))
        self._changes += 1
        self._pages[-1] += tail
        if large:
            self._take_large(-1).update(large)
        self._split(len(self._bounds))
        if self.observer is not None:
            self.observer.after_reset(self)

    def clear(self) -> None:
        self._pages, self._large, self._bounds, self._length = [_START], [_NO_LARGE_VALUES], [], 0
        self._owns_large = [False]
        self.resize(0)
        self._changes += 1
        if self.observer is not None:
            self.observer.after_reset(self)

    def swap(self, other: ByteTable) -> None:
        """Exchanges the entries of two tables, in constant time. If only one has an observer, it must be this one."""
        if self.observer is not None:
            self.observer.before_swap(other)
        mine, size = (self._pages, self._large, self._bounds, self._length), self.size
        self._pages, self._large, self._bounds, self._length = other._pages, other._large, other._bounds, other._length
        other._pages, other._large, other._bounds, other._length = mine
        self._owns_large, other._owns_large = other._owns_large, self._owns_large

        self.resize(other.size)
        other.resize(size)
        self._changes += 1
        other._changes += 1

    def _take_large(self, number: int) -> dict[bytes, bytes]:
        """Returns the large values of a page, in a dict that may be changed."""
        if not self._owns_large[number]:
            self._large[number] = self._large[number].copy()
            self._owns_large[number] = True
        return self._large[number]

    def _split(self, number: int, added: bytes = b"") -> None:
        """Splits a page if it is too long. `added` is the start of the entry that has made it so, if that is new."""
        if (length := len(self._pages[number])) <= _MAX_PAGE_BYTES:
            return
        entries = _sorted_entries(self._pages[number])
        if (at := bisect_left(entries, added)) > len(entries) * 7 // 8:
            # Ascending keys leave full pages behind. Half pages would also waste a third of the allocator's memory.
            cuts = [at]
        else:
            count = min(length // _MAX_PAGE_BYTES + 1, len(entries))
            cuts = [len(entries) * part // count for part in range(1, count)]
        bounds = [bound_between(_key_of(entries[cut - 1]), _key_of(entries[cut])) for cut in cuts]
        pages = [_START.join((b"", *entries[start:stop], b"")) for start, stop in pairwise((0, *cuts, None))]
        large: list[dict[bytes, bytes]] = [{} for _ in pages]
        for key, value in self._large[number].items():
            large[bisect_right(bounds, key)][key] = value
        self._bounds[number:number] = bounds
        self._pages[number : number + 1] = pages
        self._large[number : number + 1] = [one or _NO_LARGE_VALUES for one in large]
        self._owns_large[number : number + 1] = map(bool, large)

    def _join(self, number: int) -> None:
        """Joins a page and the next one."""
        self._pages[number] += self._pages.pop(number + 1)[2:]
        large = self._large[number] | self._large.pop(number + 1)
        self._large[number] = large or _NO_LARGE_VALUES
        self._owns_large[number : number + 2] = [bool(large)]
        del self._bounds[number]
        self._split(number)


def encode_entries(entries: Iterable[tuple[bytes, bytes]]) -> list[bytes]:
    """Returns the entries as a page has them, without their `START`."""
    return [
        key.replace(b"\0", _ZERO)
        + _VALUE
        + (_LARGE if len(value) > _MAX_INLINE_BYTES else value.replace(ESCAPED_BYTE, _ESCAPE))
        for key, value in entries
    ]


def end_of_prefix(prefix: bytes) -> bytes | None:
    """Returns the lowest string above all that start with `prefix`, or None if there is none."""
    prefix = prefix.rstrip(b"\xff")
    return prefix[:-1] + bytes((prefix[-1] + 1,)) if prefix else None


def _sorted_entries(page: bytes, start: bytes = b"", stop: bytes | None = None) -> list[bytes]:
    """Returns the encoded entries of a page with `start <= key < stop`."""
    entries = sorted(page.split(_START)[1:-1])
    high = None if stop is None else bisect_left(entries, stop.replace(b"\0", _ZERO) + _VALUE)
    return entries[bisect_left(entries, start.replace(b"\0", _ZERO) + _VALUE) : high]


def _key_of(entry: bytes) -> bytes:
    return entry.partition(_VALUE)[0].replace(_ZERO, b"\0")


def bound_between(below: bytes, above: bytes) -> bytes:
    """Returns the shortest prefix of `above` that is greater than `below`."""
    return above[: len(shared_prefix(below, above)) + 1]


def shared_prefix(one: bytes, other: bytes) -> bytes:
    length = min(len(one), len(other))
    difference = int.from_bytes(one[:length]) ^ int.from_bytes(other[:length])
    return one[: length - (difference.bit_length() + 7) // 8]


def _large_size(large: list[dict[bytes, bytes]]) -> int:
    keys_and_values = chain.from_iterable(chain(large, map(dict.values, large)))
    return sum(map(len, keys_and_values)) + _LARGE_OVERHEAD_BYTES * sum(map(len, large))
