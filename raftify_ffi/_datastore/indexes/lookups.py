"""Looks rows up by an index, for the application."""

from collections.abc import Iterator
from enum import Enum
from typing import Any

from msgspec import UNSET

from ..._context.moment import RUNNING, replays_format_before
from ..._formats import COMPARED_BOUND_FORMAT, STRICT_CONVERSION_FORMAT
from ..._tables.index_markers import quoted
from ..._tables.index_view import IndexView, Prefix
from ..._tables.typed import Table
from ..._values.codec.compare import confused_member
from ..._values.types.declared_members import Members
from .bounds import Bounds, Range, intersection, scan_ranges
from .held_rows import Getter, HeldRows
from .index_entries import IndexDefinition, IndexEntries, TableIndexes
from .sort_keys import ValueCodec, scalars_of
from .unique import existing_duplicates


class TableIndexView(IndexView[Any, Any]):
    """It keeps no index, because a command's lookups use the draft's indexes."""

    __slots__ = ("_definition", "_enum_members", "_fields", "_getters", "_table")

    def __init__(
        self, table: Table[Any, Any], definition: IndexDefinition, getters: list[Getter], enum_members: list[Members]
    ) -> None:
        self._table = table
        self._definition = definition
        self._fields = definition.fields
        self._getters = getters
        self._enum_members = enum_members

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
        prefix: Prefix = None,
        reverse: bool = False,
        after: tuple[Any, ...] | None = None,
    ) -> Iterator[tuple[Any, Any]]:
        decode_key = self._table._type.key.decode
        bounds = self._bounds(start, stop, prefix)
        keys = self._keys(bounds, self._range(bounds, reverse, after), reverse)
        return ((decode_key(key), self._row(key)) for key in keys)

    def scan_keys(
        self,
        start: Any = None,
        stop: Any = None,
        *,
        prefix: Prefix = None,
        reverse: bool = False,
        after: tuple[Any, ...] | None = None,
    ) -> Iterator[Any]:
        decode_key = self._table._type.key.decode
        bounds = self._bounds(start, stop, prefix)
        keys = self._keys(bounds, self._range(bounds, reverse, after), reverse)
        return (decode_key(key) for key in keys)

    def count(self, start: Any = None, stop: Any = None, *, prefix: Prefix = None) -> int:
        bounds = self._bounds(start, stop, prefix)
        index = self._complete_index()
        return sum(index.entries.count(low, high) for low, high in self._comparable(index, bounds, bounds.span()))

    # ---- arguments ---------------------------------------------------------------------------------------------------

    def _bounds(self, start: Any, stop: Any, prefix: Any) -> Bounds:
        return Bounds(self._bound("start", start), self._bound("stop", stop), self._prefix(prefix))

    def _bound(self, what: str, bound: Any) -> list[bytes]:
        if bound is None:
            return []
        return self._scalars(what, bound if isinstance(bound, tuple) else (bound,))

    def _prefix(self, prefix: Any) -> bytes:
        if prefix is None:
            return b""
        if isinstance(prefix, tuple):
            return self._encode("prefix", prefix)

        encode_prefix = self._definition.reader.codecs[0].encode_prefix
        if (
            encode_prefix is None
            or not isinstance(prefix, (str, bytes))
            or replays_format_before(COMPARED_BOUND_FORMAT)
        ):
            raise TypeError(
                f"invalid prefix for {self!r}: expected a tuple of whole values, got {type(prefix).__name__}; "
                "write prefix=(value,), or use start and stop"
            )
        try:
            return encode_prefix(prefix)
        except TypeError as error:
            raise self._invalid("prefix", self._fields[0], error) from None

    def _range(self, bounds: Bounds, reverse: bool, after: Any) -> Range:
        if after is None:
            return bounds.span()
        last = self._entry(after)
        return intersection(bounds.span(), (b"", last) if reverse else (last + b"\0", None))

    def _entry(self, after: Any) -> bytes:
        if not isinstance(after, tuple) or len(after) != len(self._fields) + 1:
            values = "".join(f"row.{name}, " for name in self._fields)
            raise TypeError(f"invalid after for {self!r}: pass the last row that you saw as ({values}key)")
        return self._encode("after", after[:-1]) + self._table._key(after[-1])

    def _encode(self, what: str, values: tuple[Any, ...]) -> bytes:
        return b"".join(self._scalars(what, values))

    def _scalars(self, what: str, values: tuple[Any, ...]) -> list[bytes]:
        """Encodes the values of the first fields."""
        if len(values) > len(self._fields):
            raise TypeError(f"invalid {what} for {self!r}: it has {len(values)} values, which is more than its fields")

        scalars = []
        for name, codec, members, value in zip(
            self._fields, self._definition.reader.codecs, self._enum_members, values
        ):
            try:
                if members and not replays_format_before(STRICT_CONVERSION_FORMAT):
                    _reject_other_enums(value, members)
                scalars += scalars_of(codec, value, _encode_argument)
            except TypeError as error:
                raise self._invalid(what, name, error) from None
        return scalars

    def _invalid(self, what: str, field: str, error: TypeError) -> TypeError:
        return TypeError(f"invalid {what} for {field} in {self!r}: {error}")

    def _comparable(self, index: IndexEntries, bounds: Bounds, within: Range) -> list[Range]:
        """Raises `TypeError` instead of comparing a naive time with an aware one."""
        if not (bounds.start or bounds.stop) or replays_format_before(COMPARED_BOUND_FORMAT):
            return [within]

        key = bounds.key_with_other_time(index)
        if key is not None:
            row = self._table._type.where + self._table.label(key)
            raise TypeError(
                f"{self!r} cannot compare a bound with {row}, because only one of their times has a time zone; give "
                "both one, as datetime.now(UTC) does"
            )
        return bounds.comparable(within)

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
            watched[writes, self._fields] = HeldRows(writes, self._definition, self._getters)
        return watched[writes, self._fields]

    def _keys(self, bounds: Bounds, within: Range, reverse: bool) -> Iterator[bytes]:
        index = self._complete_index()
        entries = scan_ranges(index, self._comparable(index, bounds, within), reverse)
        if RUNNING.asks:  # a query changes no rows
            yield from (key for _, key in entries)
            return

        yielded = set()
        for entry, key in entries:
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


def _reject_other_enums(value: Any, members: Members) -> None:
    if isinstance(value, Enum):
        if changed := confused_member(value, members):
            raise TypeError(changed)
    elif isinstance(value, tuple):
        for item in value:
            _reject_other_enums(item, members)


def _encode_argument(codec: ValueCodec, value: Any) -> bytes:
    return codec.encode(value)
