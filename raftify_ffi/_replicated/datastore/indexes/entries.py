"""The entries of a table's indexes. They follow every write to its rows, so undoing a write also undoes them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from ...table.byte_table import ByteTable
from .row_reader import RowReader

_ROWS_PER_STEP: Final = 64
#: What a row raises if it does not have its recorded type, or if this machine lacks its time zone.
_ROW_ERRORS: Final = (TypeError, ValueError, AttributeError, ArithmeticError, msgspec.MsgspecError)


class IndexDefinition(NamedTuple):
    #: The names by which the application declares and uses it.
    fields: tuple[str, ...]
    is_unique: bool
    reader: RowReader


class IndexEntries:
    """One index. The key of an entry is a row's encoded values and then its key. Its value is the length of the latter."""

    def __init__(self, definition: IndexDefinition) -> None:
        self.definition = definition
        self.entries = ByteTable()
        #: For a unique index: how many rows have a value that a row with a lower key has too.
        self.duplicates = 0
        #: Why a row has no entry, by its key.
        self.failures: dict[bytes, str] = {}

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yields the entries in a range, each with the key of its row."""
        for entry, key_length in self.entries.scan(start, stop, reverse):
            yield entry, entry[len(entry) - int(key_length) :]

    def unique_value(self, row: bytes | None) -> bytes | None:
        """Returns the encoded values of a row, or None if they cannot be a duplicate."""
        if row is None:
            return None
        reader = self.definition.reader
        try:
            stored = reader.read(row)
            return None if None in stored else reader.encode(stored)
        except _ROW_ERRORS:
            return None

    def update(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """None stands for a missing row. It is safe to repeat a call that has been interrupted."""
        reader = self.definition.reader
        has_failed = self.failures.pop(key, None) is not None

        try:
            before = None if old is None else reader.read(old)
        except _ROW_ERRORS:
            before = None

        try:
            after = None if new is None else reader.read(new)
            if after == before and not has_failed:
                return
            value = b"" if after is None else reader.encode(after)
        except _ROW_ERRORS as error:
            self.failures[key] = str(error)
            after, value = None, b""

        if before is not None:
            self._remove(key, before)
        if after is not None:
            self._add(key, after, value)

    def _add(self, key: bytes, stored: tuple[Any, ...], value: bytes) -> None:
        is_duplicate = self._is_taken(stored, value)
        if self.entries.put(value + key, b"%d" % len(key)) is None:
            self.duplicates += is_duplicate

    def _remove(self, key: bytes, stored: tuple[Any, ...]) -> None:
        try:
            value = self.definition.reader.encode(stored)
        except _ROW_ERRORS:
            return  # it has no entry
        if self.entries.pop(value + key) is not None and self.duplicates:
            self.duplicates -= self._is_taken(stored, value)

    def _is_taken(self, stored: tuple[Any, ...], value: bytes) -> bool:
        return self.definition.is_unique and None not in stored and self.entries.has_prefix(value)

    def clear(self) -> None:
        self.entries.clear()
        self.duplicates, self.failures = 0, {}

    def swap(self, other: IndexEntries) -> None:
        self.entries.swap(other.entries)
        self.duplicates, other.duplicates = other.duplicates, self.duplicates
        self.failures, other.failures = other.failures, self.failures

    def build(self, rows: ByteTable) -> Iterator[None]:
        """Works in short steps, between which the rows must not change."""
        self.clear()
        remaining = rows.scan()
        while some := list(islice(remaining, _ROWS_PER_STEP)):
            for key, row in some:
                self.update(key, None, row)
            yield


class TableIndexes:
    """The indexes of one table, as the `WriteObserver` of its rows. Use `attach_indexes` to create them."""

    def __init__(self, definitions: Iterable[IndexDefinition]) -> None:
        self.by_fields = {definition.fields: IndexEntries(definition) for definition in definitions}
        #: The writes that an exception, such as `RecursionError`, has interrupted. The undo that follows completes them.
        self._unfinished: list[tuple[bytes, bytes | None, bytes | None]] = []

    def accounts(self) -> list[ByteTable]:
        return [index.entries for index in self.by_fields.values()]

    def after_write(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        self._unfinished.append((key, old, new))
        self.finish_writes()

    def finish_writes(self) -> None:
        unfinished = self._unfinished
        while unfinished:
            for index in self.by_fields.values():
                index.update(*unfinished[0])
            del unfinished[0]

    def after_reset(self, rows: ByteTable) -> None:
        self._unfinished.clear()
        for index in self.by_fields.values():
            for _ in index.build(rows):
                pass

    def before_swap(self, other: ByteTable) -> None:
        """The objects stay with their table, because scans and the ledger refer to them."""
        theirs = indexes_of(other, [index.definition for index in self.by_fields.values()])
        self.finish_writes()
        for fields, index in self.by_fields.items():
            index.swap(theirs.by_fields[fields])


def size_with_indexes(rows: ByteTable) -> float:
    if rows.observer is None:
        return rows.size
    return rows.size + sum([account.size for account in rows.observer.accounts()])


def attach_indexes(rows: ByteTable, definitions: list[IndexDefinition]) -> Iterator[None]:
    """Builds a table's indexes in short steps, between which its rows must not change.

    Existing ones are built again only if they would differ, as when a leader has recorded another default.
    """
    indexes = rows.observer
    if isinstance(indexes, TableIndexes):
        for definition in definitions:
            index = indexes.by_fields[definition.fields]
            previous, index.definition = index.definition, definition
            if definition.reader.signature != previous.reader.signature:
                yield from index.build(rows)
        return

    indexes = TableIndexes(definitions)
    for index in indexes.by_fields.values():
        yield from index.build(rows)
    rows.observer = indexes


def indexes_of(rows: ByteTable, definitions: list[IndexDefinition]) -> TableIndexes:
    """Builds them in a single step if the table has none yet, which never applies to a node's stored tables."""
    if rows.observer is None:
        for _ in attach_indexes(rows, definitions):
            pass
    assert isinstance(rows.observer, TableIndexes)
    return rows.observer
