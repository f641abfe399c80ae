"""Tables that also remember the order in which their keys were inserted.

They replace dicts that earlier releases store in snapshots. Queries show that order, and the digests of release 0.2.0
include it, so a node that is rolled back must find it intact.

Each value starts with a *position*, which rises with every insertion. Restoring such a dict assigns new positions in the
same order, so they differ between nodes and are not hashed. They have a fixed length and need no escapes, which keeps sizes
equal.
"""

import copy
import sys
import weakref
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b
from itertools import chain, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, ClassVar, Final

from msgspec import msgpack

from .._capacity.ledger import Account, text_size
from .._formats import ORDERED_TABLE_FORMAT
from .._values.types.table_types import TableBacked
from . import field
from .byte_table import ESCAPED_BYTE, ByteTable, end_of_prefix
from .field import Step, TableBackedMapping
from .keys import decode_text, encode_text
from .table_dict import TableDict

_Merge = Callable[[bytes, bytes], bytes]

POSITION_BYTES: Final = 6
#: A bucket of the sort holds 2**_BUCKET_BITS consecutive positions.
_BUCKET_BITS: Final = 10
#: Where a longer name is repeated for each key, it is shortened to its start and a hash.
_MAX_PREFIX_BYTES: Final = 40
_HASH_BYTES: Final = 16
#: Copying a shorter value is faster than making a view of it.
_MIN_VIEW_BYTES: Final = 4096
#: What an entry of a real dict needs, with its key and an integer, beyond its size in the table.
_DICT_ENTRY_BYTES: Final = 110
_KEPT_NAME_BYTES: Final = _MAX_PREFIX_BYTES - _HASH_BYTES
#: Precedes the names of the groups in a snapshot. It sorts above every prefix.
_COUNT_PREFIX: Final = b"\xff"

#: The last byte of the next position, unless there is a carry.
_NEXT_BYTE: Final = [bytes((byte,)).replace(ESCAPED_BYTE, b"\xc2") for byte in range(1, 256)] + [b""]

_encode_into: Final = msgpack.Encoder().encode_into
_decode_bucket: Final = msgpack.Decoder(list[tuple[Any, ...]]).decode


def _position_after(position: bytes) -> bytes:
    return (int.from_bytes(position, "big") + 1).to_bytes(POSITION_BYTES, "big").replace(ESCAPED_BYTE, b"\xc2")


def _at_old_position(old: bytes, new: bytes) -> bytes:
    return old[:POSITION_BYTES] + new


def _with_sum(old: bytes, new: bytes) -> bytes:
    return b"%b%x" % (old[:POSITION_BYTES], int(old[POSITION_BYTES:], 16) + int(new, 16))


class _Positioned(ByteTable):
    """A byte table whose values start with their positions."""

    __slots__ = ("next_position",)

    def __init__(self) -> None:
        super().__init__()
        self.next_position = _position_after(bytes(POSITION_BYTES))

    def __getstate__(self) -> tuple[Any, ...]:
        return super().__getstate__(), self.next_position

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        super().__setstate__(state[0])
        self.next_position = state[1]

    def set(self, name: str, key: bytes, value: bytes, merge: _Merge | None = _at_old_position) -> bytes | None:
        """Sets a key, and returns its previous position and value. Without `merge`, the key moves to the end."""
        old = self.put(key, value, merge, position := self.next_position, name)
        if old is None or merge is None:
            last = _NEXT_BYTE[position[-1]]
            self.next_position = position[:-1] + last if last else _position_after(position)
        return old

    def advance(self) -> None:
        self.next_position = _position_after(self.next_position)

    def load(self, entries: list[tuple[bytes, bytes]]) -> None:
        """Appends entries that have their positions."""
        if entries:
            self.extend(entries)
            highest = max(map(itemgetter(1), entries))[:POSITION_BYTES]
            self.next_position = max(self.next_position, _position_after(highest))

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return ((key, value[POSITION_BYTES:]) for key, value in self.scan(start))


def in_order(rows: Iterable[tuple[Any, ...] | None]) -> Iterator[tuple[Any, ...] | None]:
    """Sorts tuples by the position that is their first item, in short steps that None separates.

    Many rows wait in packed buckets, because a Python object for each would need more memory than the table.
    """
    rows, head = iter(rows), []
    for row in islice(rows, field.PIECE_ENTRIES):
        if row is None:
            yield None
        head.append(row)
    if len(head) < field.PIECE_ENTRIES:
        yield from sorted(filter(None, head))
        return
    buckets, counts = defaultdict[int, bytearray](bytearray), Counter[int]()
    for step, row in enumerate(chain(head, rows), 1):
        if row is not None:
            number = int.from_bytes(row[0], "big") >> _BUCKET_BITS
            _encode_into(row, buckets[number], -1)
            counts[number] += 1
        if row is None or not step % field.PIECE_ENTRIES:
            yield None
    for number in sorted(buckets):
        yield from sorted(_decode_bucket(b"\xdd" + counts[number].to_bytes(4, "big") + buckets.pop(number)))


class OrderedTable[K: str, V](TableBackedMapping[K, V]):
    """A field that replaces a `dict[str, V]`, and that older library formats store as one. Iterating over it sorts all
    its keys first. If the field is public, declare it as a `DictField`.
    """

    __slots__ = ("__weakref__", "_dict", "_dict_account")

    PACKED_FORMAT = ORDERED_TABLE_FORMAT

    _data: _Positioned

    def __init__(self) -> None:
        super().__init__()
        self._data = _Positioned()
        #: A copy of the entries as a real dict, once an application has used the field.
        self._dict: TableDict | None = None
        #: The memory for that copy. It counts towards no prefix, and only on the nodes that have one.
        self._dict_account = Account()

    def __setstate__(self, state: Any) -> None:
        super().__setstate__(state)
        self._dict, self._dict_account = None, Account()

    def accounts(self) -> Iterable[Account]:
        return self._data, self._dict_account

    def _charge_dict(self) -> None:
        """The size of the table stands in for the text of the keys."""
        size = 0 if self._dict is None else len(self._dict) * _DICT_ENTRY_BYTES + self._data.size
        self._dict_account.charge("", size - self._dict_account.size)

    def as_dict(self) -> TableDict:
        """Returns a dict that follows this table, and writes to it."""
        while self._dict is None:
            changes = self._data.write_count
            unpacked = TableDict(step[:2] for step in self.dict_steps() if step)
            unpacked.table = weakref.ref(self)
            # A query that was abandoned keeps running on its thread while commands change the table.
            if self._data.write_count == changes and self._dict is None:
                self._dict = unpacked
                self._charge_dict()
        return self._dict

    def _update_dict(self, key: str) -> None:
        """Copies an entry in its decoded form, which is the same whenever a node has unpacked the table."""
        if self._dict is not None:
            dict.__setitem__(self._dict, decode_text(encode_text(key)), self[key])
            self._charge_dict()

    def set_from_dict(self, key: str, value: V) -> None:
        self[key] = value

    def hand_over(self, successor: Any) -> None:
        self.detach_dict()

    def detach_dict(self) -> None:
        if self._dict is not None:
            del self._dict.table
            self._dict = None
            self._charge_dict()

    def get(self, key: str, default: Any = None) -> Any:
        value = self._data.get(encode_text(key))
        return default if value is None else self._value_in(value)

    def _value_in(self, entry: bytes) -> Any:
        return self._type.decode(entry[POSITION_BYTES:])

    def __getitem__(self, key: str) -> V:
        value: V = self.get(key, self)
        if value is self:
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: V) -> None:
        self._data.set(key, encode_text(key), self._type.encode(value))
        self._update_dict(key)

    def __delitem__(self, key: K) -> None:
        if self._data.pop(self._key(key), key) is None:
            raise KeyError(key)
        if self._dict is not None:
            dict.pop(self._dict, key, None)
            self._charge_dict()

    def discard(self, key: str) -> bool:
        """Removes a key, and returns whether it existed."""
        existed = self._data.pop(encode_text(key), key) is not None
        if self._dict is not None:
            dict.pop(self._dict, key, None)
            self._charge_dict()
        return existed

    def clear(self) -> None:
        super().clear()
        if self._dict is not None:
            dict.clear(self._dict)
            self._charge_dict()

    def __iter__(self) -> Iterator[K]:
        return (self._type.key.decode(key) for key, _ in sorted(self._data.scan(), key=itemgetter(1)))

    def scan_prefix(self, prefix: str, after: str | None) -> Iterator[tuple[str, V]]:
        """Yields the entries whose keys start with `prefix` and follow `after`, in order of key."""
        for key, value in self._data.scan_prefix(encode_text(prefix), None if after is None else encode_text(after)):
            yield decode_text(key), self._value_in(value)

    def usage(self, start: str) -> float:
        return self._data.size_with_prefix(encode_text(start))

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._data.entries(start)

    def dict_steps(self) -> Iterator[Step]:
        for row in in_order((value[:POSITION_BYTES], key, value) for key, value in self._data.scan()):
            yield row and (decode_text(row[1]), self._value_in(row[2]), len(row[1]) + len(row[2]))

    def load(self, piece: dict[bytes, bytes]) -> None:
        self._data.load(list(piece.items()))
        self._dict = None
        self._charge_dict()


def _prefix(name: str) -> bytes:
    """Returns what the keys of a group start with. No prefix starts with another."""
    data = name.encode("utf-8", "surrogatepass")
    if len(data) <= _MAX_PREFIX_BYTES:
        return data + b"\xfe"  # UTF-8 has no byte above F4
    return data[:_KEPT_NAME_BYTES] + b"\xfd" + blake2b(data, digest_size=_HASH_BYTES).digest()


def group_overhead(name: str) -> int:
    """Returns the bytes that a group adds to each of its entries."""
    return len(_prefix(name)) + POSITION_BYTES


class GroupedTable(TableBacked):
    """Any number of named groups, each of which maps bytes to bytes, like a dict of dicts. No group is empty.

    Removing a key moves its group to the end of the insertion order of groups.
    """

    __slots__ = ("_counts", "_items")

    #: The memory that the owner needs elsewhere for each group, and its copies of the name. They count towards no prefix.
    GROUP_BYTES: ClassVar[int] = 0
    NAME_COPIES: ClassVar[int] = 0

    def __init__(self) -> None:
        #: The number of keys by name, and the values by prefix and key.
        self._counts, self._items = _Positioned(), _Positioned()

    def __getstate__(self) -> tuple[_Positioned, _Positioned]:
        return copy.copy(self._counts), copy.copy(self._items)

    def __setstate__(self, state: tuple[_Positioned, _Positioned]) -> None:
        self._counts, self._items = state

    def __len__(self) -> int:
        """Returns the number of keys in all groups."""
        return len(self._items)

    @property
    def group_count(self) -> int:
        return len(self._counts)

    def accounts(self) -> Iterable[Account]:
        return self._counts, self._items

    def size_of(self, name: str) -> int:
        """Returns the size of a group's entries."""
        return int(self._items.size_with_prefix(_prefix(name)))

    def usage(self, start: str) -> float:
        names = self._counts.size_with_prefix(data := encode_text(start))
        if len(data) <= _KEPT_NAME_BYTES:
            return names + self._items.size_with_prefix(data)
        return names + sum(self._items.size_with_prefix(_prefix(name)) for name, _ in self.scan_names(start))

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._items.entries(start)

    def label(self, key: bytes) -> str:
        is_shortened = key[_KEPT_NAME_BYTES:].startswith(b"\xfd") and b"\xfe" not in key[:_KEPT_NAME_BYTES]
        name, key = (key[:_KEPT_NAME_BYTES], key[_MAX_PREFIX_BYTES + 1 :]) if is_shortened else key.split(b"\xfe", 1)
        return "".join(f"[{one.decode('utf-8', 'backslashreplace')!r}]" for one in (name, key))

    # ---- reading -----------------------------------------------------------------------------------------------------

    def get(self, name: str, key: bytes) -> bytes | None:
        value = self._items.get(_prefix(name) + key)
        return value and value[POSITION_BYTES:]

    def view(self, name: str, key: bytes) -> bytes | memoryview:
        """Like `get`, but does not copy a large value, and returns an empty one for an absent key."""
        value = self._items.get(_prefix(name) + key) or b""
        return value[POSITION_BYTES:] if len(value) < _MIN_VIEW_BYTES else memoryview(value)[POSITION_BYTES:]

    def count(self, name: str) -> int:
        return _count_in(self._counts.get(encode_text(name)))

    def scan_names(self, prefix: str = "", after: str | None = None) -> Iterator[tuple[str, int]]:
        """Yields the names that start with `prefix` and follow `after` in sorted order, with their numbers of keys."""
        for name, value in self._counts.scan_prefix(encode_text(prefix), None if after is None else encode_text(after)):
            yield decode_text(name), _count_in(value)

    def scan(
        self, name: str, prefix: bytes = b"", after: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes | memoryview]]:
        """Yields a group's keys that start with `prefix` and follow `after` in sorted order, each with its `view`."""
        own = _prefix(name)
        for key, value in self._items.scan_prefix(own + prefix, None if after is None else own + after):
            yield key[len(own) :], (value if len(value) < _MIN_VIEW_BYTES else memoryview(value))[POSITION_BYTES:]

    def items(self, name: str) -> list[tuple[bytes, bytes]]:
        """Returns the keys and values of a group in insertion order."""
        own = _prefix(name)
        found = sorted(self._items.scan(own, end_of_prefix(own)), key=itemgetter(1))
        return [(key[len(own) :], value[POSITION_BYTES:]) for key, value in found]

    # ---- writing -----------------------------------------------------------------------------------------------------

    def put(self, name: str, key: bytes, value: bytes, length: int = sys.maxsize // 2) -> bytes | None:
        """Sets a key, and returns up to `length` bytes of its previous value."""
        if (old := self._items.set(name, _prefix(name) + key, value)) is None:
            self._add_keys(name, b"1")
        return old and old[POSITION_BYTES : POSITION_BYTES + length]

    def update(self, name: str, items: Iterable[tuple[bytes, bytes]]) -> int:
        """Sets keys, and returns how many of them are new."""
        own, table, added = _prefix(name), self._items, 0
        try:
            for key, value in items:
                added += table.set(name, own + key, value) is None
        finally:
            if added:
                self._add_keys(name, b"%x" % added)
        return added

    def _add_keys(self, name: str, hex_count: bytes) -> None:
        counts = self._counts
        if counts.put(name.encode("utf-8", "surrogatepass"), hex_count, _with_sum, counts.next_position, name) is None:
            counts.advance()
            counts.charge("", self._group_size(name))

    def pop(self, name: str, key: bytes) -> bytes | None:
        """Removes a key if it exists, and returns its value."""
        if (value := self._items.pop(_prefix(name) + key, name)) is None:
            return None
        self.move_to_end(name, removed=1)
        return value[POSITION_BYTES:]

    def move_to_end(self, name: str, removed: int = 0) -> None:
        key = encode_text(name)
        if count := _count_in(self._counts.get(key)) - removed:
            self._counts.set(name, key, b"%x" % count, None)
        elif self._counts.pop(key, name) is not None:
            self._counts.charge("", -self._group_size(name))

    def _group_size(self, name: str) -> int:
        return self.GROUP_BYTES + self.NAME_COPIES * text_size(name)

    # ---- snapshots ---------------------------------------------------------------------------------------------------

    def steps(self) -> Iterator[Step]:
        """Yields the entries as they are, in order of key."""
        counts = ((_COUNT_PREFIX + name, value) for name, value in self._counts.scan())
        return ((key, value, len(key) + len(value)) for key, value in chain(self._items.scan(), counts))

    def load(self, piece: dict[bytes, bytes]) -> None:
        """Adds the next entries of `steps`."""
        self._items.load([entry for entry in piece.items() if entry[0] < _COUNT_PREFIX])
        self._counts.load(counts := [(key[1:], value) for key, value in piece.items() if key >= _COUNT_PREFIX])
        self._counts.charge("", sum(self._group_size(decode_text(name)) for name, _ in counts))

    # ---- snapshots in library formats 1 and 2, in steps that None separates ------------------------------------------

    def ordered_names(self) -> Iterator[str | None]:
        rows = in_order((value[:POSITION_BYTES], name) for name, value in self._counts.scan())
        return (row and decode_text(row[1]) for row in rows)  # type: ignore[misc]

    def ordered_keys(self, name: str) -> Iterator[tuple[Any, ...] | None]:
        """Yields the position and the key of each entry of a group."""
        own = _prefix(name)
        found = self._items.scan(own, end_of_prefix(own))
        return in_order((value[:POSITION_BYTES], key[len(own) :]) for key, value in found)

    def linked_keys(self) -> Iterator[tuple[bytes, str, bytes, bytes | None, bytes | None] | None]:
        """Yields the position, name and key of each entry, with the previous and the next key of its group."""
        for name in self.ordered_names():
            if name is None:
                yield None
                continue
            previous, current = None, None
            for row in self.ordered_keys(name):
                if row is None:
                    yield None
                    continue
                if current is not None:
                    yield current[0], name, current[1], previous, row[1]
                    previous = current[1]
                current = row
            assert current is not None
            yield current[0], name, current[1], previous, None

    def ends(self) -> Iterator[tuple[str, bytes, bytes, int] | None]:
        """Yields the name, the first key, the last key and the length of each group."""
        for name in self.ordered_names():
            if name is None:
                yield None
                continue
            own, extremes, count = _prefix(name), list[tuple[bytes, bytes]](), 0
            rows = ((value[:POSITION_BYTES], key) for key, value in self._items.scan(own, end_of_prefix(own)))
            while batch := list(islice(rows, field.PIECE_ENTRIES)):
                count += len(batch)
                extremes = [min(batch + extremes), max(batch + extremes)]
                yield None
            yield name, extremes[0][1][len(own) :], extremes[1][1][len(own) :], count


def _count_in(value: bytes | None) -> int:
    return 0 if value is None else int(value[POSITION_BYTES:], 16)


#: The annotation of a field that holds a `GroupedTable`, which snapshots store as a dict.
if TYPE_CHECKING:
    StoredGroups = GroupedTable
else:
    StoredGroups = dict[bytes, bytes]
