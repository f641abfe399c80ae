"""The entries of a table's indexes. They follow every write to its rows."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import batched, islice
from operator import attrgetter
from typing import Any, Final, NamedTuple

from ..._tables.byte_table import ByteTable, size_change
from ..._tables.entry_sorter import EntrySorter
from ..._values.codec.zones import MissingZone
from .row_reader import ROW_ERRORS, RowReader

_ROWS_PER_STEP: Final = 64
_ENTRIES_PER_STEP: Final = 512
#: The list keeps the old rows in memory.
_MAX_LISTED_WRITES: Final = 4096
_UNKNOWN_VALUE: Final = "it has a value that this release's type lacks"

_size_of: Final = attrgetter("size")

#: A key, its old row and its new one. None stands for a missing row.
_Write = tuple[bytes, bytes | None, bytes | None]


class IndexDefinition(NamedTuple):
    #: The names by which the application declares and uses it.
    fields: tuple[str, ...]
    is_unique: bool
    reader: RowReader
    #: Each field's position in an array, and the default for rows that lack it. If these change, so may the entries.
    places: list[Any]


class IndexEntries:
    """One index. The key of an entry is a row's encoded values and then its key. Its value is the length of the latter."""

    def __init__(self, definition: IndexDefinition) -> None:
        self.definition = definition
        self.entries = ByteTable()
        #: For a unique index: how many rows have a value that a row with a lower key has too.
        self.duplicates = 0
        #: Why a row has no entry, by its key.
        self.failures: dict[bytes, str] = {}

    def drafted(self, draft_of: Callable[[ByteTable], Any]) -> IndexEntries:
        other = object.__new__(IndexEntries)
        vars(other).update(vars(self), entries=draft_of(self.entries), failures=self.failures.copy())
        return other

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yields the entries in a range, each with the key of its row."""
        for entry, key_length in self.entries.scan(start, stop, reverse):
            yield entry, entry[len(entry) - int(key_length) :]

    def key_with(self, value: bytes) -> bytes | None:
        """Returns the key of any one row that has these encoded values."""
        if (found := self.entries.find_prefix(value)) is None:
            return None
        entry, _ = found
        return entry[len(value) :]

    def is_shared(self, value: bytes) -> bool:
        """Returns whether several rows have these encoded values in a unique index."""
        return self.duplicates > 0 and len(list(islice(self.entries.scan_prefix(value), 2))) > 1

    def value_of(self, row: bytes | None) -> tuple[bytes | None, bool]:
        """Returns the encoded values of a row, or None if it has no entry, and whether they must be unique."""
        if row is None:
            return None, False
        try:
            value, has_none = self.definition.reader.read(row)
        except ROW_ERRORS:
            return None, False
        return value, self.definition.is_unique and not has_none

    @staticmethod
    def entry_size(key: bytes, value: bytes | None) -> float:
        """Returns what a row with these encoded values adds to the state."""
        return 0 if value is None else size_change(value + key, None, b"%d" % len(key))

    def update(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """None stands for a missing row. It is safe to repeat a call that has been interrupted."""
        _, is_unique, reader, _ = self.definition
        if old is not None:
            if new is not None and reader.have_same_values(old, new):
                return
            self._remove(key, old)
        if new is None:
            return

        try:
            value, has_none = reader.read(new)
        except ROW_ERRORS as error:
            self._note_failure(key, error)
            return
        is_duplicate = is_unique and not has_none and self.entries.find_prefix(value) is not None
        if self.entries.put(value + key, b"%d" % len(key)) is None:
            self.duplicates += is_duplicate

    def _note_failure(self, key: bytes, error: Exception) -> None:
        self.failures[key] = str(error) if isinstance(error, MissingZone) else _UNKNOWN_VALUE

    def _remove(self, key: bytes, row: bytes) -> None:
        self.failures.pop(key, None)
        value, is_unique = self.value_of(row)
        if value is not None and self.entries.pop(value + key) is not None and is_unique and self.duplicates:
            self.duplicates -= self.entries.find_prefix(value) is not None

    def swap(self, other: IndexEntries) -> None:
        self.entries.swap(other.entries)
        self.duplicates, other.duplicates = other.duplicates, self.duplicates
        self.failures, other.failures = other.failures, self.failures

    def entries_for(self, rows: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Returns the entry for each row. A row that cannot be read is added to `failures` instead."""
        entries, read = [], self.definition.reader.read
        for key, row in rows:
            try:
                entries.append((read(row)[0] + key, b"%d" % len(key)))
            except ROW_ERRORS as error:
                self._note_failure(key, error)
        return entries

    def count_duplicates(self, rows: ByteTable) -> Iterator[None]:
        """Works in short steps."""
        previous, must_be_unique = None, None
        for some in batched(self.entries.scan(), _ENTRIES_PER_STEP):
            for entry, key_length in some:
                value = entry[: len(entry) - int(key_length)]
                if value != previous:
                    previous, must_be_unique = value, None
                    continue
                if must_be_unique is None:
                    _, must_be_unique = self.value_of(rows.get(entry[len(value) :]))
                self.duplicates += must_be_unique
            yield


def _build(indexes: Sequence[IndexEntries], rows: ByteTable) -> Iterator[None]:
    """Works in short steps, between which the rows must not change."""
    sorters = {index: EntrySorter() for index in indexes}
    for index in indexes:
        index.entries.clear()
        index.duplicates, index.failures = 0, {}

    for some in batched(rows.scan(), _ROWS_PER_STEP):
        for index, sorter in sorters.items():
            yield from sorter.add(index.entries_for(some))
            yield

    for index, sorter in sorters.items():
        yield from sorter.fill(index.entries)
        if index.definition.is_unique:
            yield from index.count_duplicates(rows)


class TableIndexes:
    """The indexes of one table, as the `WriteObserver` of its rows. Use `attach_indexes` to create them.

    Writes are only listed until `flush`, which must precede every read of an index.
    """

    def __init__(self, definitions: Iterable[IndexDefinition]) -> None:
        self.by_fields = {definition.fields: IndexEntries(definition) for definition in definitions}
        self._indexes = tuple(self.by_fields.values())
        self._accounts = [index.entries for index in self._indexes]

        self._writes: list[_Write] = []
        #: The writes of the running flush. They stay here if an exception, such as `RecursionError`, interrupts it.
        self._flushing: list[_Write] = []

    def accounts(self) -> list[ByteTable]:
        return self._accounts

    def drafted(self, draft_of: Callable[[ByteTable], Any]) -> TableIndexes:
        """Returns indexes whose writes go to drafts of these entries."""
        self.flush()
        other = TableIndexes(())
        other.by_fields = {fields: index.drafted(draft_of) for fields, index in self.by_fields.items()}
        other._indexes = tuple(other.by_fields.values())
        other._accounts = [index.entries for index in other._indexes]
        return other

    def after_write(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        self._writes.append((key, old, new))
        if len(self._writes) > _MAX_LISTED_WRITES:
            self.flush()

    def after_reset(self, rows: ByteTable) -> None:
        self._writes, self._flushing = [], []
        for _ in _build(self._indexes, rows):
            pass

    def before_swap(self, other: ByteTable) -> None:
        """The objects stay with their table, because scans and the ledger refer to them."""
        theirs = indexes_of(other, [index.definition for index in self._indexes])
        self.flush()
        theirs.flush()
        for fields, index in self.by_fields.items():
            index.swap(theirs.by_fields[fields])

    # ---- updating ----------------------------------------------------------------------------------------------------

    def flush(self) -> None:
        """Brings every index up to date."""
        if self._flushing:
            self._finish_flush()

        if writes := self._writes:
            self._flushing = writes if len(writes) == 1 else _combined(writes)
            self._writes = []
            self._finish_flush()

    def _finish_flush(self) -> None:
        for key, old, new in self._flushing:
            for index in self._indexes:
                index.update(key, old, new)
        self._flushing = []

    # ---- reading -----------------------------------------------------------------------------------------------------

    @property
    def size(self) -> float:
        self.flush()
        total: float = sum(map(_size_of, self._accounts))
        return total

    def with_duplicates(self) -> list[IndexEntries]:
        """Returns the unique indexes that have duplicates, or may have some among the rows that they lack."""
        self.flush()
        return [index for index in self._indexes if index.duplicates or (index.failures and index.definition.is_unique)]


def _combined(writes: list[_Write]) -> list[_Write]:
    """Returns one write for each row that has changed."""
    first = {key: old for key, old, _ in reversed(writes)}
    last = {key: new for key, _, new in writes}
    return [(key, first[key], new) for key, new in last.items() if new != first[key]]


def attach_indexes(rows: ByteTable, definitions: list[IndexDefinition]) -> Iterator[None]:
    """Builds a table's indexes in short steps, between which its rows must not change.

    Existing ones are built again only if they would differ, as when a leader has recorded another default.
    """
    indexes = rows.observer
    if isinstance(indexes, TableIndexes):
        indexes.flush()
        for definition in definitions:
            index = indexes.by_fields[definition.fields]
            previous, index.definition = index.definition, definition
            if definition.places != previous.places:
                yield from _build([index], rows)
        return

    indexes = TableIndexes(definitions)
    yield from _build(list(indexes.by_fields.values()), rows)
    rows.observer = indexes


def indexes_of(rows: ByteTable, definitions: list[IndexDefinition]) -> TableIndexes:
    """Builds them in a single step if the table has none yet, which never applies to a node's stored tables."""
    if rows.observer is None:
        for _ in attach_indexes(rows, definitions):
            pass
    assert isinstance(rows.observer, TableIndexes)
    return rows.observer
