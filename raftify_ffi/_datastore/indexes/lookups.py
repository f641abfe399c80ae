"""Looks rows up by an index, for the application."""

from collections.abc import Iterator
from typing import Any

from msgspec import UNSET

from ..._context.moment import RUNNING
from ..._tables.byte_table import end_of_prefix
from ..._tables.index_markers import quoted
from ..._tables.index_view import IndexView
from ..._tables.typed import Table
from .held_rows import HeldRows
from .index_entries import IndexDefinition, IndexEntries, TableIndexes
from .unique import existing_duplicates


class TableIndexView(IndexView[Any, Any]):
    """It keeps no index, because a command's lookups use the draft's indexes."""

    __slots__ = ("_definition", "_fields", "_has_attributes", "_table")

    def __init__(self, table: Table[Any, Any], definition: IndexDefinition, has_attributes: bool) -> None:
        self._table = table
        self._definition = definition
        self._fields = definition.fields
        self._has_attributes = has_attributes

    def __repr__(self) -> str:
        return f"{self._table._type.where}.by({quoted(self._fields)})"

    def get(self, *values: Any) -> Any:
        if not self._definition.is_unique:
            raise TypeError(
                f"{self!r}.get needs Unique({quoted(self._fields)}), because several rows may have a value; declare "
                "that instead of the Index, or use scan(prefix=…)"
            )
        if len(values) != len(self._fields):
            raise TypeError(f"{self!r}.get takes one argument for each field, but got {len(values)}")
        value = self._encode("value", values)
        if None in values or UNSET in values:
            return None

        index = self._complete_index()
        if index.is_shared(value):
            raise existing_duplicates(self._table._type.where, index)
        key = index.key_with(value)
        return None if key is None else self._row(key)

    def scan(
        self,
        start: Any = None,
        stop: Any = None,
        *,
        prefix: tuple[Any, ...] | None = None,
        reverse: bool = False,
        after: tuple[Any, ...] | None = None,
    ) -> Iterator[tuple[Any, Any]]:
        decode_key = self._table._type.key.decode
        low, high = self._range(start, stop, prefix, reverse, after)
        return ((decode_key(key), self._row(key)) for key in self._keys(low, high, reverse))

    def scan_keys(
        self,
        start: Any = None,
        stop: Any = None,
        *,
        prefix: tuple[Any, ...] | None = None,
        reverse: bool = False,
        after: tuple[Any, ...] | None = None,
    ) -> Iterator[Any]:
        decode_key = self._table._type.key.decode
        low, high = self._range(start, stop, prefix, reverse, after)
        return (decode_key(key) for key in self._keys(low, high, reverse))

    def count(self, start: Any = None, stop: Any = None, *, prefix: tuple[Any, ...] | None = None) -> int:
        low, high = self._range(start, stop, prefix)
        return self._complete_index().entries.count(low, high)

    # ---- arguments ---------------------------------------------------------------------------------------------------

    def _range(
        self, start: Any, stop: Any, prefix: Any, reverse: bool = False, after: Any = None
    ) -> tuple[bytes, bytes | None]:
        """Returns the lowest entry to include, and the lowest to exclude."""
        lows = [b"" if start is None else self._bound("start", start)]
        highs = [None if stop is None else self._bound("stop", stop)]

        if prefix is not None:
            if not isinstance(prefix, tuple):
                raise TypeError(
                    f"invalid prefix for {self!r}: expected a tuple of whole values, got {type(prefix).__name__}; "
                    "write prefix=(value,), or use start and stop"
                )
            first = self._encode("prefix", prefix)
            lows.append(first)
            highs.append(end_of_prefix(first))

        if after is not None and reverse:
            highs.append(self._entry(after))
        elif after is not None:
            lows.append(self._entry(after) + b"\0")
        return max(lows), min((high for high in highs if high is not None), default=None)

    def _bound(self, what: str, bound: Any) -> bytes:
        return self._encode(what, bound if isinstance(bound, tuple) else (bound,))

    def _entry(self, after: Any) -> bytes:
        if not isinstance(after, tuple) or len(after) != len(self._fields) + 1:
            values = "".join(f"row.{name}, " for name in self._fields)
            raise TypeError(f"invalid after for {self!r}: pass the last row that you saw as ({values}key)")
        return self._encode("after", after[:-1]) + self._table._key(after[-1])

    def _encode(self, what: str, values: tuple[Any, ...]) -> bytes:
        """Encodes the values of the first fields."""
        if len(values) > len(self._fields):
            raise TypeError(f"invalid {what} for {self!r}: it has {len(values)} values, which is more than its fields")

        encoded = b""
        for name, codec, value in zip(self._fields, self._definition.reader.codecs, values):
            try:
                encoded += codec.encode(value)
            except TypeError as error:
                raise TypeError(f"invalid {what} for {name} in {self!r}: {error}") from None
        return encoded

    # ---- rows --------------------------------------------------------------------------------------------------------

    def _complete_index(self) -> IndexEntries:
        """Raises if a row cannot be indexed."""
        if (changes := RUNNING.changes) is not None:
            changes.before_lookup(self._table)
        if (held := self._held_rows()) is not None:
            held.store_changed()

        index = self._flushed_indexes().by_fields[self._fields]
        if failures := index.failures:
            key = min(failures)
            row = self._table._type.where + self._table.label(key)
            raise ValueError(f"{self!r} cannot index {row}: {failures[key]}. Fix that, or replace or delete the row")
        return index

    def _flushed_indexes(self) -> TableIndexes:
        """A node flushes before anyone reads. An abandoned query may still be running, and must not write."""
        table: Any = self._table
        indexes: TableIndexes = table.declared.indexes.of(table._data)
        is_on_node = type(table) is not Table
        if RUNNING.changes is not None or not is_on_node:
            indexes.flush()
        return indexes

    def _held_rows(self) -> HeldRows | None:
        """Returns None unless this thread's transaction holds rows of the table that it can change in place."""
        changes = RUNNING.changes
        writes = None if changes is None else changes.held_by(self._table)
        if writes is None or not writes.declared.has_mutable_rows:
            return None

        if changes.watched_rows is None:
            changes.watched_rows = {}
        watched: dict[Any, HeldRows] = changes.watched_rows
        if (writes, self._fields) not in watched:
            watched[writes, self._fields] = HeldRows(writes, self._definition, self._has_attributes)
        return watched[writes, self._fields]

    def _keys(self, low: bytes, high: bytes | None, reverse: bool) -> Iterator[bytes]:
        index = self._complete_index()
        if RUNNING.asks:  # a query changes no rows
            yield from (key for _, key in index.scan(low, high, reverse))
            return

        yielded = set()
        for entry, key in index.scan(low, high, reverse):
            if key in yielded or self._has_moved(index, entry, key):
                continue
            yielded.add(key)
            yield key
            self._flushed_indexes()

    def _has_moved(self, index: IndexEntries, entry: bytes, key: bytes) -> bool:
        """If the loop has changed a row in place, the scan meets it at its new position, or not at all."""
        held = self._held_rows()
        if held is None or not held.store_if_changed(key):
            return False
        self._flushed_indexes()
        return index.entries.get(entry) is None

    def _row(self, key: bytes) -> Any:
        table = self._table
        data = table._data.get(key)
        assert data is not None
        changes = RUNNING.changes
        return table._type.decode(data) if changes is None else changes.read(table, key, data)
