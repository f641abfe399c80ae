"""The keys of all dicts, with their order and their expiry.

A key is one entry of a table. The value of that entry is a record: a header with the key's version and any deadline,
followed by the data. An index orders the deadlines.

A TTL works like an alarm (`_classes/timed.py`). It is fresh until the leader's next time report, which turns it into
a deadline. A key whose deadline has passed reads as absent, even if earlier keys must be deleted before it. TTLs that
were set in library format 1 are alarms, and are not stored here.
"""

import copy
import struct
from collections.abc import Collection, Iterable, Iterator
from itertools import islice, starmap, takewhile
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Final, NamedTuple

from ... import Refused, Replicated
from ..._capacity.ledger import Sizes
from ..._classes.definition.costs import reserve_result
from ..._classes.definition.format_markers import Added, Derived, Removed
from ..._context.restored_fields import is_lost, lost_in
from ..._tables.byte_table import ByteTable, entry_size
from ..._tables.field import PIECE_ENTRIES, Step, pieces
from ..._tables.keys import decode_float, decode_text, encode_float, encode_item, encode_text, split_item
from ..._tables.ordered import GroupedTable, StoredGroups
from ..._tables.table_dict import read_only_dict
from .._common.declaration import is_within_exemption
from .._common.grouped_rows import GroupedRows
from .._common.rows import pair
from .._common.values import number_in

#: The header of a record is twice the version. An odd number is followed by the deadline, on the clock of the alarms.
_HEADER: Final = struct.Struct("<Q")
_HEADER_WITH_DEADLINE: Final = struct.Struct("<Qd")
#: The shortest TTL. It keeps deadlines above 0, which stands for no deadline.
_MIN_TTL_S: Final = 1e-9
#: The memory for an entry of `fresh` with short texts, and for a dict's entry in `Dicts.versions`.
_FRESH_TTL_BYTES: Final = 300
_DICT_BYTES: Final = 200
#: What an entry of the index needs besides its texts, with room for escapes in its deadline.
_INDEX_ENTRY_BYTES: Final = 30
#: A query reserves memory before it copies a longer value.
_LARGE_VALUE_BYTES: Final = 1 << 17
#: How many characters of a name or key a message quotes.
QUOTED_CHARS: Final = 100

#: The integers that MessagePack can store.
_INTEGERS: Final = range(-(1 << 63), 1 << 64)


class Item(NamedTuple):
    """The value of a key."""

    data: bytes
    version: int


#: Large records are read through a view, so that only the calls that need their data copy it.
_Record = bytes | memoryview
#: An item in format 1, with the previous and the next key.
_Linked = tuple[Item, str | None, str | None]


class _Groups(GroupedTable):
    __slots__ = ()

    GROUP_BYTES = _DICT_BYTES
    NAME_COPIES = 1


def describe_key(name: str, key: str) -> str:
    return f"key {key[:QUOTED_CHARS]!r} in the dict {name[:QUOTED_CHARS]!r}"


def _record(data: bytes | memoryview, version: int, deadline: float = 0.0) -> bytes:
    return (_HEADER_WITH_DEADLINE.pack(2 * version + 1, deadline) if deadline else _HEADER.pack(2 * version)) + data


def _item_of(record: _Record) -> Item:
    header = _HEADER_WITH_DEADLINE if record[0] & 1 else _HEADER
    if isinstance(data := record[header.size :], memoryview):
        if len(data) > _LARGE_VALUE_BYTES:
            reserve_result("a value", 1, len(data))
        data = bytes(data)
    return Item(data, header.unpack_from(record)[0] >> 1)


def _with_deadline(record: _Record, deadline: float) -> bytes:
    header = _HEADER_WITH_DEADLINE if record[0] & 1 else _HEADER
    return _record(record[header.size :], header.unpack_from(record)[0] >> 1, deadline)


def _deadline_of(record: _Record) -> float:
    """Returns 0 if the record has no deadline."""
    return _HEADER_WITH_DEADLINE.unpack_from(record)[1] if record[0] & 1 else 0.0


def _index_key(deadline: float, name: str, key: str) -> bytes:
    return encode_float(deadline) + encode_item(encode_text(name)) + encode_text(key)


def _indexed_size(index_key: bytes) -> int:
    return entry_size(len(index_key) + index_key.count(0), 0)


def fresh_ttl_size(name: str, key: str) -> int:
    """A fresh TTL counts for at least its later entry in the index, so that starting it never grows the state."""
    text = (name + key).encode("utf-8", "surrogatepass")
    return max(_FRESH_TTL_BYTES, _INDEX_ENTRY_BYTES + (len(text) + 2 * text.count(0)) * 9 // 8)


@lost_in(2, "items", "ends", "first", "pop")
@lost_in(3, "tables", "keys", "sorted_keys", "sorted_names")
class Items(GroupedRows, Replicated):
    """Items by dict and key."""

    _UNMEASURED: ClassVar[tuple[str, ...]] = ("fresh", "_deadlines")

    #: Format 1 links the keys of a dict in insertion order. Each dict has its first key, last key and length.
    items: Annotated[dict[tuple[str, str], _Linked], Removed(2)]
    ends: Annotated[dict[str, tuple[str, str, int]], Removed(2)]
    #: Format 2 has the records by dict and key. The dicts are in the order of `ends`.
    tables: Annotated[dict[str, dict[str, bytes]], Removed(3, since=2)]
    groups: Annotated[StoredGroups, Added(3, _Groups, converted=True)]
    #: The fresh TTLs by dict and key, oldest first: the index of the command, and the seconds.
    fresh: Annotated[dict[tuple[str, str], tuple[int, float]], Added(2, dict)]
    #: The last time report: the clock of the alarms, and the clock of the log.
    passed: Annotated[float, Added(2, float)]
    reported_at: Annotated[float, Added(2, float)]
    _deadlines: Annotated[ByteTable, Derived(ByteTable)]
    #: Each dict's share of `_deadlines`. `fresh` is charged here too, but to no dict.
    _deadline_sizes: Annotated[Sizes, Derived(Sizes)]

    # ---- reading -----------------------------------------------------------------------------------------------------

    def _stored(self, name: str, key: str) -> _Record:
        """Returns the record of a key, or nothing."""
        return self.groups.view(name, encode_text(key))

    def _live(self, record: _Record) -> Item | None:
        return None if not record or (record[0] & 1 and _deadline_of(record) <= self.passed) else _item_of(record)

    def has(self, name: str, key: str) -> bool:
        """Returns whether a key is stored, even if it has expired."""
        return bool(self._stored(name, key))

    def get(self, name: str, key: str) -> Item | None:
        """Returns an item, unless it is absent or has expired."""
        return self._live(self._stored(name, key))

    def contents(self, name: str) -> dict[str, Item]:
        """Returns the items that have not expired, in insertion order."""
        return {decode_text(key): item for key, record in self.groups.items(name) if (item := self._live(record))}

    def scan(self, name: str, prefix: str, after: str | None) -> Iterator[tuple[str, Item | None]]:
        """Yields the stored keys that start with `prefix` and follow `after` in order, each with the result of `get`."""
        for key, record in self.groups.scan(name, encode_text(prefix), None if after is None else encode_text(after)):
            yield decode_text(key), self._live(record)

    def stored(self, name: str, key: str) -> Item | None:
        """Like `get`, but includes an item that has expired."""
        return _item_of(record) if (record := self._stored(name, key)) else None

    def scan_stored(self, name: str, after: str | None) -> Iterator[tuple[str, Item]]:
        """Like `scan`, but includes the items that have expired."""
        for key, record in self.groups.scan(name, b"", None if after is None else encode_text(after)):
            yield decode_text(key), _item_of(record)

    # ---- writing -----------------------------------------------------------------------------------------------------

    def put(
        self, name: str, key: str, data: Any, version: Any = None, keeps_ttl: bool = False, *, first: bool = False
    ) -> None:
        """Sets a key. Like `Rows.put`, it also takes an `Item` in place of `data` and `version`."""
        if (first or version is None) and is_lost(self.raft, 2):
            missing = "missing 1 required positional argument: 'version'"
            raise TypeError("Items.put() " + ("got an unexpected keyword argument 'first'" if first else missing))
        if version is None:
            data, version = data
        # If `data` is not bytes, this raises before anything has changed.
        new = _record(data, version, self.deadline(name, key) or 0.0) if keeps_ttl else _HEADER.pack(2 * version) + data
        old = self.groups.put(name, key.encode("utf-8", "surrogatepass"), new, _HEADER_WITH_DEADLINE.size)
        if old is not None and not keeps_ttl and (self.fresh or old[0] & 1):
            self._forget_ttl(name, key, old)
        if first and old is None:
            self._move_to_front(name, encode_text(key))

    def delete(self, name: str, key: str) -> bool:
        """Deletes a key, and returns whether it was stored."""
        if (record := self.groups.pop(name, encode_text(key))) is not None:
            self._forget_ttl(name, key, record)
        return record is not None

    # ---- expiry ------------------------------------------------------------------------------------------------------

    def set_ttl(self, name: str, key: str, seconds: float | None) -> None:
        """Replaces or removes the TTL of a stored key."""
        if self._forget_ttl(name, key, record := self._stored(name, key)):
            self.groups.put(name, encode_text(key), _with_deadline(record, 0.0), 0)
        if seconds is not None:
            self.add_ttl(name, key, seconds)

    def add_ttl(self, name: str, key: str, seconds: float) -> None:
        """Sets the TTL of a stored key that has none."""
        if (name, key) not in self.fresh:
            self._deadline_sizes.charge("", fresh_ttl_size(name, key))
        self.fresh[name, key] = self.raft.index, max(_MIN_TTL_S, seconds)  # in this order, it replaces NaN too
        self.raft._alarmed.set()

    def _index_deadline(self, deadline: float, name: str, key: str) -> None:
        self._deadlines.put(entry := _index_key(deadline, name, key))
        self._deadline_sizes.add(name, _indexed_size(entry))

    def _forget_ttl(self, name: str, key: str, record: _Record) -> bool:
        """Removes a key from `fresh` or the index, and returns whether its record has a deadline."""
        if deadline := _deadline_of(record):
            self._deadlines.pop(entry := _index_key(deadline, name, key))
            self._deadline_sizes.add(name, -_indexed_size(entry))
        elif self.fresh and self.fresh.pop((name, key), None) is not None:
            self._deadline_sizes.charge("", -fresh_ttl_size(name, key))
        return bool(deadline)

    def deadline(self, name: str, key: str) -> float | None:
        """Returns the deadline of a key, if its TTL is counting down."""
        return (_deadline_of(record) or None) if (record := self._stored(name, key)) else None

    def may_set_ttls(self, name: str, keys: Collection[str], written: Iterable[str]) -> bool:
        """Returns whether a write may give TTLs to these keys at the quota. It may always replace as many as it removes."""
        sizes = self._deadline_sizes
        if not keys or is_within_exemption(sizes.size, sum(fresh_ttl_size(name, key) for key in keys), sizes):
            return True
        return len(keys) <= sum((name, key) in self.fresh or self.deadline(name, key) is not None for key in written)

    # The next three methods implement `timed.OwnAlarms`.

    def start(self, passed: float, seen: int) -> None:
        self.passed, self.reported_at = passed, self.raft.now
        started = size = 0
        for (name, key), (_, seconds) in takewhile(lambda entry: entry[1][0] <= seen, self.fresh.items()):
            self.groups.put(name, encode_text(key), _with_deadline(self._stored(name, key), passed + seconds), 0)
            self._index_deadline(passed + seconds, name, key)
            started += 1
            size += fresh_ttl_size(name, key)
        if started:
            self.fresh = dict(islice(self.fresh.items(), started, None))
            self._deadline_sizes.charge("", -size)

    def next(self) -> float | None:
        first = self._deadlines.first_key()
        return None if first is None else decode_float(first) - self.passed

    def ringing(self) -> str | None:
        first = self._deadlines.first_key()
        if first is None or decode_float(first) > self.passed:
            return None
        name, key = map(decode_text, split_item(first[8:]))
        self.set_ttl(name, key, None)
        return pair(name, key)

    # ---- for subclasses of `Dicts` that were written for earlier releases --------------------------------------------

    if not TYPE_CHECKING:  # declared above as a removed field
        tables = property(lambda self: self._tables())

    def _tables(self) -> dict[str, dict[str, bytes]]:
        return read_only_dict(
            (name, read_only_dict((decode_text(key), record) for key, record in self.groups.items(name)))
            for name in self.groups.ordered_names()
            if name is not None
        )

    def _decode_key(self, key: bytes) -> str:
        return decode_text(key)

    def size_with_prefix(self, prefix: str) -> int:
        return int(self.groups.usage(prefix)) + self._deadline_sizes.usage(prefix)

    def sorted_keys(self, name: str, prefix: str, after: str | None) -> Iterator[str]:
        return (key for key, _ in self.scan(name, prefix, after))

    def sorted_names(self, prefix: str, after: str | None) -> Iterator[str]:
        return (name for name, _ in self.groups.scan_names(prefix, after))

    def pop(self, name: str, key: str) -> Item | None:
        item = self.stored(name, key)
        self.delete(name, key)
        return item

    # ---- snapshots ---------------------------------------------------------------------------------------------------

    def _save_field(self, name: str) -> Iterator[Iterable[Any]]:
        table = copy.copy(self.groups)
        if name == "groups":
            yield pieces(table.steps())
        elif name == "tables":
            yield map(_by_dict, pieces(_records(table)))
        else:
            yield pieces(_linked_items(table) if name == "items" else _ends(table))

    def _load_field(self, name: str, piece: Any) -> None:
        groups = self.groups
        if name == "groups":
            groups.load(piece)
        elif name == "items":
            for (dict_name, key), (item, _, _) in piece.items():
                groups.put(dict_name, encode_text(key), _record(*item))
        elif name == "ends":
            for dict_name in piece:
                groups.move_to_end(dict_name)
        else:
            for dict_name, records in piece.items():
                groups.update(dict_name, zip(map(encode_text, records), records.values()))

    def _finish_loading(self) -> Iterator[None]:
        self._deadline_sizes.charge("", sum(starmap(fresh_ttl_size, self.fresh)))
        records = ((name, *entry) for name, _ in self.groups.scan_names() for entry in self.groups.scan(name))
        for count, (name, key, record) in enumerate(records, 1):
            if deadline := _deadline_of(record):
                self._index_deadline(deadline, name, decode_text(key))
            if not count % PIECE_ENTRIES:
                yield


def _records(table: GroupedTable) -> Iterator[Step]:
    for name in table.ordered_names():
        if name is None:
            yield None
            continue
        for row in table.ordered_keys(name):
            record = row and table.get(name, row[1])
            yield ((name, decode_text(row[1])), record, len(row[1]) + len(record)) if row and record else None


def _by_dict(records: dict[tuple[str, str], bytes]) -> dict[str, dict[str, bytes]]:
    piece: dict[str, dict[str, bytes]] = {}
    for (name, key), record in records.items():
        piece.setdefault(name, {})[key] = record
    return piece


def _linked_items(table: GroupedTable) -> Iterator[Step]:
    for row in table.linked_keys():
        if row is None or (record := table.get(row[1], row[2])) is None:
            yield None
            continue
        key, previous, following = (None if one is None else decode_text(one) for one in row[2:])
        yield (row[1], key), (_item_of(record), previous, following), len(row[1]) + 3 * len(row[2]) + len(record)


def _ends(table: GroupedTable) -> Iterator[Step]:
    for row in table.ends():
        yield row and (row[0], (decode_text(row[1]), decode_text(row[2]), row[3]), sum(map(len, row[:3])))


def incremented(name: str, key: str, item: Item | None, amount: int) -> int:
    """Returns the integer in a key plus `amount`. An absent key counts as 0."""
    before = 0 if item is None else number_in(item.data)
    if type(before) is not int:
        text = f"{describe_key(name, key)} does not hold an integer; set it to one, or delete it"
        raise Refused(text, code="not_an_integer")
    if (total := before + amount) not in _INTEGERS:
        raise Refused(f"{describe_key(name, key)} would exceed 64 bits; set it to a smaller number", code="overflow")
    return total
