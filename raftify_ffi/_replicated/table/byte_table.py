"""`ByteTable`: a sorted map of bytes that takes little more memory than the bytes themselves.

Neighbouring entries are packed into one immutable page, so an entry is no Python object, and a copy of the table copies
one reference for dozens of entries. A page is searched without being decoded:

    START key VALUE value START key VALUE value ... START

Each marker is a zero byte and a code, and zero bytes in keys and values are escaped. `VALUE` sorts below the escape, so
encoded entries are in the order of their keys.

Where pages begin and end differs between nodes. Nothing that a caller can observe may depend on it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from os.path import commonprefix
from typing import Any, Final

_VALUE: Final = b"\0\xf5"
_ZERO: Final = b"\0\xf6"
_START: Final = b"\0\xf7"
#: Stands for a value that is stored beside its page, so that it is not copied when its neighbours change.
_LARGE: Final = b"\0\xf8"
_HEAD: Final = _START + b"%b" + _VALUE

#: A longer page is split, unless it has only one entry. One below a quarter of this is joined to its neighbour.
_MAX_PAGE_BYTES: Final = 2048
_MAX_INLINE_BYTES: Final = 200
#: The memory for a large value, apart from its bytes and those of its key.
_LARGE_OVERHEAD_BYTES: Final = 128
_NO_LARGE_VALUES: Final[dict[bytes, bytes]] = {}


class Packed:
    """A container whose contents are in byte tables. Digests and the size walk use only these members."""

    __slots__ = ()

    def __len__(self) -> int:
        raise NotImplementedError

    @property
    def size(self) -> int:
        """The memory that the contents need, in bytes. It is the same on every node."""
        raise NotImplementedError

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the encoded keys and values from the key `start` on. They are the same on every node."""
        raise NotImplementedError

    def label(self, key: bytes) -> str:
        """Returns an encoded key as the subscript that users would write."""
        return f"[{key!r}]"

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and list(self.entries()) == list(other.entries())

    __hash__ = None  # type: ignore[assignment]


class ByteTable(Packed):
    __slots__ = ("_bounds", "_bytes", "_changes", "_large", "_large_bytes", "_length", "_pages")

    def __init__(self) -> None:
        #: Only a single page can be empty.
        self._pages = [_START]
        #: The large values of each page. Like a page, such a dict is replaced instead of changed.
        self._large = [_NO_LARGE_VALUES]
        #: For each page but the first, a string above all keys of the previous page and not above any of its own.
        self._bounds: list[bytes] = []
        self._length = self._bytes = self._large_bytes = 0
        #: Tells a scan that its page may be out of date.
        self._changes = 0

    def __len__(self) -> int:
        return self._length

    @property
    def size(self) -> int:
        return self._bytes + self._bytes // 8 + self._large_bytes  # an eighth for the objects of pages and bounds

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self.scan(start)

    def __getstate__(self) -> tuple[Any, ...]:
        """Makes `copy.copy` return an independent table, which shares the pages."""
        return self._pages.copy(), self._large.copy(), self._bounds.copy(), self._length, self._bytes, self._large_bytes

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        self._pages, self._large, self._bounds, self._length, self._bytes, self._large_bytes = state
        self._changes = 0

    # ---- reading -----------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        number = bisect_right(self._bounds, key)
        page, head = self._pages[number], _HEAD % key.replace(b"\0", _ZERO)
        if (at := page.find(head)) < 0:
            return None
        at += len(head)
        stored = page[at : page.find(_START, at)]
        return self._large[number][key] if stored == _LARGE else stored.replace(_ZERO, b"\0")

    def first_key(self) -> bytes | None:
        return _key_at(self._pages[0], 0) if self._length else None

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
            page, large = self._pages[number], self._large[number]
            # Whether the range ends in this page, on each side.
            has_start = not number or bounds[number - 1] < start
            has_stop = stop is not None and (number == len(bounds) or stop < bounds[number])
            low = _position(page, _HEAD % start.replace(b"\0", _ZERO)) if has_start else 0
            high = _position(page, _HEAD % stop.replace(b"\0", _ZERO)) if stop and has_stop else len(page) - 2
            entries = page[low:high].split(_START)
            for entry in entries[:0:-1] if reverse else entries[1:]:
                key, _, stored = entry.partition(_VALUE)
                key = key.replace(_ZERO, b"\0")
                yield key, large[key] if stored == _LARGE else stored.replace(_ZERO, b"\0")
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

    def put(self, key: bytes, value: bytes = b"", keep: int = 0) -> bytes | None:
        """Sets a key, and returns its previous value. That value's first `keep` bytes replace those of the new one."""
        number = bisect_right(self._bounds, key)
        page, head = self._pages[number], _HEAD % key.replace(b"\0", _ZERO)
        if (start := page.find(head)) < 0:
            old = None
            start = end = _position(page, head)
            self._length += 1
        else:
            end = page.find(_START, start + 2)
            stored = page[start + len(head) : end]
            old = self._pop_large(number, key) if stored == _LARGE else stored.replace(_ZERO, b"\0")
            if keep:
                value = old[:keep] + value[keep:]
        stored = value.replace(b"\0", _ZERO) if len(value) <= _MAX_INLINE_BYTES else self._add_large(number, key, value)
        self._pages[number] = new = b"".join((page[:start], head, stored, page[end:]))
        self._bytes += len(new) - len(page)
        self._changes += 1
        if len(new) > _MAX_PAGE_BYTES:
            # Ascending keys leave full pages behind. Half pages would also waste a third of the allocator's memory.
            self._split(number, start if old is None and start > len(new) * 7 // 8 else 0)
        return old

    def pop(self, key: bytes) -> bytes | None:
        """Removes a key if it exists, and returns its value."""
        number = bisect_right(self._bounds, key)
        page, head = self._pages[number], _HEAD % key.replace(b"\0", _ZERO)
        if (start := page.find(head)) < 0:
            return None
        end = page.find(_START, start + 2)
        stored = page[start + len(head) : end]
        old = self._pop_large(number, key) if stored == _LARGE else stored.replace(_ZERO, b"\0")
        self._pages[number] = page = page[:start] + page[end:]
        self._length -= 1
        self._bytes -= end - start
        self._changes += 1
        if len(page) < _MAX_PAGE_BYTES // 4 and self._bounds:
            self._join(max(number - 1, 0))
        return old

    def extend(self, entries: Iterable[tuple[bytes, bytes]]) -> None:
        """Appends entries, several times faster than `put`. Raises `ValueError` unless their keys are ascending, and
        above all keys of the table.
        """
        last, parts = next(self.scan(reverse=True), (None,))[0], [self._pages[-1][:-2]]
        large: dict[bytes, bytes] = {}
        for key, value in entries:
            if last is not None and key <= last:
                raise ValueError(f"the key {key[:100]!r} of a table is out of order")
            if len(value) > _MAX_INLINE_BYTES:
                large[key] = value
            last, stored = key, _LARGE if len(value) > _MAX_INLINE_BYTES else value.replace(b"\0", _ZERO)
            parts.append(_HEAD % key.replace(b"\0", _ZERO) + stored)
        page = b"".join(parts) + _START
        self._length += len(parts) - 1
        self._bytes += len(page) - len(self._pages[-1])
        self._large_bytes += sum(map(_large_size, large, large.values()))
        self._changes += 1
        self._pages[-1], self._large[-1] = page, (self._large[-1] | large) or _NO_LARGE_VALUES
        self._split(len(self._bounds))

    def clear(self) -> None:
        self._pages, self._large, self._bounds, self._length, self._bytes = [_START], [_NO_LARGE_VALUES], [], 0, 0
        self._large_bytes = 0
        self._changes += 1

    def _add_large(self, number: int, key: bytes, value: bytes) -> bytes:
        self._large[number] = self._large[number] | {key: value}
        self._large_bytes += _large_size(key, value)
        return _LARGE

    def _pop_large(self, number: int, key: bytes) -> bytes:
        large = self._large[number].copy()
        value = large.pop(key)
        self._large[number] = large or _NO_LARGE_VALUES
        self._large_bytes -= _large_size(key, value)
        return value

    def _split(self, number: int, at: int = 0) -> None:
        """Splits a page before the entry at that offset, or else in the middle, until no part is too long."""
        page, large = self._pages[number], self._large[number]
        if len(page) <= _MAX_PAGE_BYTES:
            return
        middle = at or page.rfind(_START, 0, len(page) // 2 + 2) or page.find(_START, 2)
        if middle == len(page) - 2:
            return
        below, above = _key_at(page, page.rfind(_START, 0, middle)), _key_at(page, middle)
        bound = above[: len(commonprefix([below, above])) + 1]  # noqa: RUF071  (these are not paths)
        self._bounds.insert(number, bound)
        self._pages[number : number + 1] = page[: middle + 2], page[middle:]
        self._large[number : number + 1] = (
            {key: value for key, value in large.items() if key < bound} or _NO_LARGE_VALUES,
            {key: value for key, value in large.items() if key >= bound} or _NO_LARGE_VALUES,
        )
        self._split(number + 1)
        self._split(number)

    def _join(self, number: int) -> None:
        """Joins a page and the next one."""
        self._pages[number] += self._pages.pop(number + 1)[2:]
        self._large[number] = (self._large[number] | self._large.pop(number + 1)) or _NO_LARGE_VALUES
        del self._bounds[number]
        self._split(number)


def end_of_prefix(prefix: bytes) -> bytes | None:
    """Returns the lowest string above all that start with `prefix`, or None if there is none."""
    prefix = prefix.rstrip(b"\xff")
    return prefix[:-1] + bytes((prefix[-1] + 1,)) if prefix else None


def _position(page: bytes, head: bytes) -> int:
    """Returns the offset of the first entry that is not below `head`, or of the page's final marker."""
    low, high, length = 0, len(page) - 2, len(head)
    probe = high - 1  # keys often arrive in ascending order
    while low < high:
        at = page.rfind(_START, low, probe + 2)
        if page[at : at + length] < head:
            low = page.find(_START, probe + 1)
        else:
            high = at
        probe = (low + high) >> 1
    return low


def _key_at(page: bytes, at: int) -> bytes:
    return page[at + 2 : page.find(_VALUE, at)].replace(_ZERO, b"\0")


def _large_size(key: bytes, value: bytes) -> int:
    return len(key) + len(value) + _LARGE_OVERHEAD_BYTES
