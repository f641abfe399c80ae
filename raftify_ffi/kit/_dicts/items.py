"""The keys of all dicts, with their order and their expiry.

A key is one entry in its dict's table. The value of that entry is a record: a header with the key's version and
any deadline, followed by the data. Two sorted indexes refer to the same strings: one by name and key, one by deadline.

A TTL works like an alarm (`_replicated/timed.py`). It is fresh until the leader's next time report, which turns it into
a deadline. A key whose deadline has passed reads as absent, even if earlier keys must be deleted before it. TTLs that
were set in library format 1 are alarms, and are not stored here.

Commands wait while a snapshot captures the tables, so it copies little. Small tables are replaced on every write, and
are captured by reference. Of a large table it copies only the keys, and writes save the old records in its undo log.
"""

from __future__ import annotations

import struct
import weakref
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, compress, islice, takewhile
from typing import Annotated, Any, Final, NamedTuple

from ... import Replicated
from ..._replicated.formats import Added, Derived, Removed
from ..._util.collector import untracked, untracked_chunks
from ..._util.sorted_rows import SortedRows
from .._common.rows import pair

#: The header of a record is twice the version. An odd number is followed by the deadline, on the clock of the alarms.
_HEADER: Final = struct.Struct("<Q")
_HEADER_WITH_DEADLINE: Final = struct.Struct("<Qd")
#: The shortest TTL. It keeps deadlines above 0, which stands for no deadline.
_MIN_TTL_S: Final = 1e-9
#: Tables up to this length are small.
_MAX_IMMUTABLE_KEYS: Final = 16
#: The number of references that a snapshot copies in one step.
_REFERENCES_PER_STEP: Final = 1 << 13
#: The limits of a piece of a snapshot: its keys, and the bytes that are copied to convert it.
_PIECE_KEYS: Final = 1 << 10
_PIECE_BYTES: Final = 1 << 18

Table = dict[str, bytes]
#: The name of a dict, its length, and its keys with their records.
_Copy = tuple[str, int, Iterator[tuple[str, bytes]]]


class Item(NamedTuple):
    """The value of a key."""

    data: bytes
    version: int


#: An item in format 1, with the previous and the next key.
_Linked = tuple[Item, str | None, str | None]


class _UndoLog(dict[int, Table]):
    """The records that have been overwritten or deleted since a snapshot began, by the id of their table."""


def _record(data: bytes, version: int, deadline: float = 0.0) -> bytes:
    return (_HEADER_WITH_DEADLINE.pack(2 * version + 1, deadline) if deadline else _HEADER.pack(2 * version)) + data


def _item_of(record: bytes) -> Item:
    header = _HEADER_WITH_DEADLINE if record[0] & 1 else _HEADER
    return Item(record[header.size :], header.unpack_from(record)[0] >> 1)


def _deadline_of(record: bytes) -> float:
    """Returns 0 if the record has no deadline."""
    return _HEADER_WITH_DEADLINE.unpack_from(record)[1] if record[0] & 1 else 0.0


class Items(Replicated):
    """Items by dict and key."""

    #: Format 1 links the keys of a dict in insertion order. Each dict has its first key, last key and length.
    items: Annotated[dict[tuple[str, str], _Linked], Removed(2)]
    ends: Annotated[dict[str, tuple[str, str, int]], Removed(2)]
    #: The records by dict and key. The dicts are in the order that `ends` has in format 1.
    tables: Annotated[dict[str, dict[str, bytes]], Added(2, dict, converted=True)]
    #: The fresh TTLs by dict and key, oldest first: the index of the command, and the seconds.
    fresh: Annotated[dict[tuple[str, str], tuple[int, float]], Added(2, dict)]
    #: The last time report: the clock of the alarms, and the clock of the log.
    passed: Annotated[float, Added(2, float)]
    reported_at: Annotated[float, Added(2, float)]
    _order: Annotated[SortedRows, Derived(lambda: SortedRows(str, str))]
    _deadlines: Annotated[SortedRows, Derived(lambda: SortedRows(float, str, str))]
    _undo_logs: Annotated[list[weakref.ref[_UndoLog]], Derived(list)]

    # ---- reading -----------------------------------------------------------------------------------------------------

    def has(self, name: str, key: str) -> bool:
        """Returns whether a key is stored, even if it has expired."""
        return key in self.tables.get(name, ())

    def count(self, name: str) -> int:
        """Returns the number of stored keys."""
        return len(self.tables.get(name, ()))

    def keys(self, name: str) -> Iterator[str]:
        """Yields the stored keys in insertion order."""
        return iter(self.tables.get(name, ()))

    def get(self, name: str, key: str) -> Item | None:
        """Returns an item, unless it is absent or has expired."""
        table = self.tables.get(name)
        if table is None or (record := table.get(key)) is None:
            return None
        return None if 0 < _deadline_of(record) <= self.passed else _item_of(record)

    def sorted_keys(self, name: str, prefix: str, after: str | None) -> Iterator[str]:
        """Yields the stored keys that start with `prefix` and follow `after`, in order."""
        for found, key in self._order.starting_at(name, _start(prefix, after)):
            if found != name or not key.startswith(prefix):
                return
            yield key

    def sorted_names(self, prefix: str, after: str | None) -> Iterator[str]:
        """The same for the names of the dicts."""
        while (row := next(self._order.starting_at(_start(prefix, after)), None)) and row[0].startswith(prefix):
            yield (after := row[0])

    # ---- writing -----------------------------------------------------------------------------------------------------

    def _writable(self, name: str, key: str) -> Table:
        """Returns the table in which this key may be changed."""
        table = self.tables.get(name)
        if table is None or len(table) <= _MAX_IMMUTABLE_KEYS:
            table = self.tables[name] = {} if table is None else table.copy()
        elif self._undo_logs and key in table:
            for reference in tuple(self._undo_logs):
                if (log := reference()) is not None:
                    log.setdefault(id(table), {}).setdefault(key, table[key])
        return table

    def put(self, name: str, key: str, data: bytes, version: int, keeps_ttl: bool = False) -> None:
        new = _record(data, version)  # if `data` is not bytes, this raises before anything has changed
        table = self._writable(name, key)
        if (record := table.get(key)) is None:
            self._order.add(name, key)
        elif keeps_ttl:
            new = _record(data, version, _deadline_of(record))
        elif self.fresh or self._deadlines:
            self._forget_ttl(name, key, record)
        table[key] = new

    def delete(self, name: str, key: str) -> bool:
        """Deletes a key, and returns whether it was stored."""
        if not self.has(name, key):
            return False
        table = self._writable(name, key)
        self._forget_ttl(name, key, table.pop(key))
        self._order.remove(name, key)
        del self.tables[name]
        if table:
            self.tables[name] = table
        return True

    # ---- expiry ------------------------------------------------------------------------------------------------------

    def set_ttl(self, name: str, key: str, seconds: float | None) -> None:
        """Replaces or removes the TTL of a stored key."""
        if self._forget_ttl(name, key, self.tables[name][key]):
            self._set_deadline(name, key, 0.0)
        if seconds is not None:
            self.fresh[name, key] = self.raft.index, max(_MIN_TTL_S, seconds)  # in this order, it replaces NaN too
            self.raft._alarmed.set()

    def _forget_ttl(self, name: str, key: str, record: bytes) -> bool:
        """Removes a key from `fresh` or the index, and returns whether its record has a deadline."""
        if deadline := _deadline_of(record):
            self._deadlines.remove(deadline, name, key)
        elif self.fresh:
            self.fresh.pop((name, key), None)
        return bool(deadline)

    def _set_deadline(self, name: str, key: str, deadline: float) -> None:
        table = self._writable(name, key)
        table[key] = _record(*_item_of(table[key]), deadline)

    def deadline(self, name: str, key: str) -> float | None:
        """Returns the deadline of a stored key, if its TTL is counting down."""
        return _deadline_of(self.tables[name][key]) or None

    # The next three methods implement `timed.OwnAlarms`.

    def start(self, passed: float, seen: int) -> None:
        self.passed, self.reported_at = passed, self.raft.now
        started = 0
        for (name, key), (_, seconds) in takewhile(lambda entry: entry[1][0] <= seen, self.fresh.items()):
            self._set_deadline(name, key, passed + seconds)
            self._deadlines.add(passed + seconds, *self._order.stored(name, key))
            started += 1
        if started:
            self.fresh = dict(islice(self.fresh.items(), started, None))

    def next(self) -> float | None:
        first = self._deadlines.first()
        return None if first is None else float(first[0] - self.passed)

    def ringing(self) -> str | None:
        first = self._deadlines.first()
        if first is None or first[0] > self.passed:
            return None
        _, name, key = first
        self.set_ttl(name, key, None)
        return pair(name, key)

    # ---- snapshots ---------------------------------------------------------------------------------------------------

    def _save_field(self, name: str) -> Iterator[Iterable[Any]]:
        tables, log = self.tables, _UndoLog()
        self._undo_logs.append(weakref.ref(log, partial(_forget, self._undo_logs)))
        slices = (untracked_chunks(one, len(tables), _REFERENCES_PER_STEP) for one in (tables, tables.values()))
        for names, values in zip(*slices):
            lengths = untracked(map(len, values))
            has_large = max(lengths) > _MAX_IMMUTABLE_KEYS
            large = list(compress(values, map(_MAX_IMMUTABLE_KEYS.__lt__, lengths))) if has_large else []
            if name == "ends":
                yield _ends(names, values, lengths, [_ends_of(table) for table in large])
                continue
            chunks: deque[Sequence[str]] = deque()
            for chunk in untracked_chunks(chain.from_iterable(large), sum(map(len, large)), _REFERENCES_PER_STEP):
                chunks.append(chunk)
                yield ()
            copies = _copies(names, values, lengths, _drained(chunks), log)
            yield _linked_items(copies) if name == "items" else _tables(copies)

    def _load_field(self, name: str, piece: Any) -> None:
        tables = self.tables
        if name == "items":
            for (dict_name, key), (item, _, _) in piece.items():
                tables.setdefault(dict_name, {})[key] = _record(*item)
                self._order.add(dict_name, key)
        elif name == "ends":
            for dict_name in piece:
                key = next(iter(table := tables.pop(dict_name)))
                tables[self._order.stored(dict_name, key)[0]] = table
        else:
            for dict_name, records in piece.items():
                if (table := tables.setdefault(dict_name, records)) is not records:
                    table.update(records)
                for key, record in records.items():
                    self._order.add(dict_name, key)
                    if deadline := _deadline_of(record):
                        self._deadlines.add(deadline, dict_name, key)


def _start(prefix: str, after: str | None) -> str:
    """Returns the lowest string that can start with `prefix` and follow `after`."""
    return prefix if after is None else max(prefix, after + "\0")


def _forget(references: list[weakref.ref[_UndoLog]], dead: weakref.ref[_UndoLog]) -> None:
    references[:] = [one for one in references if one is not dead]


def _drained(chunks: deque[Sequence[Any]]) -> Iterator[Any]:
    """Yields the items of the chunks, and frees each chunk after use."""
    while chunks:
        yield from chunks.popleft()


def _copies(
    names: Sequence[str], tables: Sequence[Table], lengths: Sequence[int], keys: Iterator[str], log: _UndoLog
) -> Iterator[_Copy]:
    """Yields the dicts as they were captured. `keys` has the keys of all large tables."""
    for name, table, length in zip(names, tables, lengths):
        if length > _MAX_IMMUTABLE_KEYS:
            yield name, length, _captured(islice(keys, length), table, log.setdefault(id(table), {}))
        else:
            yield name, length, iter(table.items())


def _captured(keys: Iterator[str], table: Table, old: Table) -> Iterator[tuple[str, bytes]]:
    return ((key, old.get(key) or table[key]) for key in keys)


def _tables(copies: Iterator[_Copy]) -> Iterator[dict[str, Table]]:
    piece: dict[str, Table] = {}
    room = _PIECE_KEYS
    for name, left, entries in copies:
        while left:
            piece[name] = table = dict(islice(entries, room))
            left, room = left - len(table), room - len(table)
            if not room:
                yield piece
                piece, room = {}, _PIECE_KEYS
    yield piece


def _linked_items(copies: Iterator[_Copy]) -> Iterator[dict[tuple[str, str], _Linked]]:
    piece, size = dict[tuple[str, str], _Linked](), 0
    for name, _, entries in copies:
        previous, entry = None, next(entries, None)
        while entry is not None:
            (key, record), entry = entry, next(entries, None)
            piece[name, key] = _item_of(record), previous, entry and entry[0]
            previous, size = key, size + len(record)
            if len(piece) == _PIECE_KEYS or size >= _PIECE_BYTES:
                yield piece
                piece, size = {}, 0
    yield piece


def _ends_of(table: Table) -> tuple[str, str, int]:
    return next(iter(table)), next(reversed(table)), len(table)


def _ends(
    names: Sequence[str], tables: Sequence[Table], lengths: Sequence[int], large: list[tuple[str, str, int]]
) -> Iterator[dict[str, tuple[str, str, int]]]:
    of_large = iter(large)
    ends = (
        next(of_large) if length > _MAX_IMMUTABLE_KEYS else _ends_of(table) for table, length in zip(tables, lengths)
    )
    entries = zip(names, ends)
    while piece := dict(islice(entries, _PIECE_KEYS)):
        yield piece
