"""`Table`: the field type for an application's large state."""

from collections.abc import ItemsView, Iterator, ValuesView
from typing import Any

from .._context.moment import RUNNING
from .byte_table import ByteTable
from .field import TableBackedMapping, TableType
from .index_markers import quoted
from .index_view import IndexView
from .ranges import encoded_range
from .row_log import RowUse


class Table[K, V](TableBackedMapping[K, V]):
    """A mapping that is sorted by key, for a field of a `Replicated` class with many entries.

    It needs a fraction of the memory of a dict, and its snapshots hardly delay commands. Values are stored encoded.

    A key is a `str`, `bytes`, `int`, `bool`, `UUID`, `date`, aware `datetime`, enum or `Literal`, or a tuple of those.
    Enums sort by value. A `datetime` sorts by instant, and is returned in UTC.

    In a class with `atomic=True`, a command gets the same object whenever it reads a key, and changing that object
    stores it. Queries and the commands of other classes get a copy: to change the row, a command must assign it again.

    You can change a table while you iterate over it. Each step returns the entry that is next at that moment.

    Example:
        ```python
        class Orders(Replicated, atomic=True):
            totals: Table[tuple[str, int], float]

            def __init__(self) -> None:
                self.totals = Table()

            @command
            def place(self, customer: str, total: float) -> None:
                self.totals[customer, self.raft.index] = total

            @query
            def spent(self, customer: str) -> float:
                return sum(total for _, total in self.totals.scan(prefix=(customer,)))
        ```
    """

    __slots__ = ()

    def __getitem__(self, key: K) -> V:
        encoded_key = self._key(key)
        if (data := self._data.get(encoded_key)) is None:
            raise KeyError(key)
        value: V
        if (changes := RUNNING.changes) is not None:
            value = changes.read(self, encoded_key, data)
            return value

        declared = self.declared
        assert declared is not None  # `_key` has checked it
        value = declared.decode(data)
        if RUNNING.row_log is not None and declared.has_mutable_rows:
            self._log_use(encoded_key, data, value, is_write=False)
        return value

    def __setitem__(self, key: K, value: V) -> None:
        encoded_key = self._key(key)
        declared = self.declared
        assert declared is not None
        if declared.checks_keys:
            declared.check_key(key)
        if (changes := RUNNING.changes) is not None:
            changes.write(self, encoded_key, value)
            return

        data = declared.encode(value)
        self._data.put(encoded_key, data)
        if RUNNING.row_log is not None and declared.has_mutable_rows:
            self._log_use(encoded_key, data, value, is_write=True)

    def __delitem__(self, key: K) -> None:
        encoded_key = self._key(key)
        if (changes := RUNNING.changes) is not None:
            changes.before_delete(self, encoded_key)
        if self._data.pop(encoded_key) is None:
            raise KeyError(key)

    def clear(self) -> None:
        """Removes all entries."""
        if (changes := RUNNING.changes) is not None:
            changes.before_clear(self)
        super().clear()

    def __getstate__(self) -> tuple[ByteTable, TableType | None]:
        if (changes := RUNNING.changes) is not None:
            changes.before_copy(self)
        return super().__getstate__()

    @property
    def size(self) -> int:
        """The memory that the contents need, in bytes. It is the same on every node."""
        if (changes := RUNNING.changes) is not None:
            changes.before_bytes(self)
        return super().size

    def _scan(
        self, low: bytes = b"", high: bytes | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        if (changes := RUNNING.changes) is not None:
            changes.before_scan(self)
        return self._data.scan(low, high, reverse)

    def _scan_keys(self, low: bytes = b"", high: bytes | None = None, reverse: bool = False) -> Iterator[bytes]:
        return (key for key, _ in self._scan(low, high, reverse))

    def _log_use(self, key: bytes, data: bytes, value: V, *, is_write: bool) -> None:
        if RUNNING.row_log is not None:  # a scan may outlive its command
            RUNNING.row_log.add(RowUse(self._data, self._type, key, data, value, is_write))

    def __iter__(self) -> Iterator[K]:
        return (self._type.key.decode(key) for key in self._scan_keys())

    def __reversed__(self) -> Iterator[K]:
        return (self._type.key.decode(key) for key in self._scan_keys(reverse=True))

    def items(self) -> ItemsView[K, V]:
        """Returns a view of the keys and values, in order of key."""
        return _Items(self)

    def values(self) -> ValuesView[V]:
        """Returns a view of the values, in order of key."""
        return _Values(self)

    def scan(
        self,
        start: K | tuple[Any, ...] | None = None,
        stop: K | tuple[Any, ...] | None = None,
        *,
        prefix: Any = None,
        reverse: bool = False,
        after: K | None = None,
    ) -> Iterator[tuple[K, V]]:
        """Yields keys and values in order of key. It costs only the entries that you consume.

        To page in either direction, repeat the scan with the same arguments, and pass the last key that you saw as
        `after`.

        Args:
            start: The lowest key to include, also in reverse. A shorter tuple sorts below all keys that start with it.
            stop: The lowest key to exclude. It can be a shorter tuple too.
            prefix: Includes only the keys that start with this string or bytes, or with the items of this tuple.
            reverse: Starts at the highest key.
            after: Includes only the keys that follow this one in the direction of the scan. It need not exist.

        Example:
            ```python
            @query
            def newest(self, after: int | None = None) -> list[tuple[int, Post]]:
                return list(islice(self.posts.scan(reverse=True, after=after), 100))
            ```
        """
        declared = self._type
        low, high = encoded_range(declared, start, stop, prefix, reverse, after)
        decode_key, decode = declared.key.decode, declared.decode
        rows = self._scan(low, high, reverse)
        if RUNNING.changes is not None:
            return self._held_rows(rows)
        if RUNNING.row_log is not None and declared.has_mutable_rows:
            return self._logged_rows(rows)
        return ((decode_key(key), decode(data)) for key, data in rows)

    def scan_keys(
        self,
        start: K | tuple[Any, ...] | None = None,
        stop: K | tuple[Any, ...] | None = None,
        *,
        prefix: Any = None,
        reverse: bool = False,
        after: K | None = None,
    ) -> Iterator[K]:
        """Like `scan`, but yields only the keys. It decodes no rows, so a command holds none."""
        decode_key = self._type.key.decode
        low, high = encoded_range(self._type, start, stop, prefix, reverse, after)
        return (decode_key(key) for key in self._scan_keys(low, high, reverse))

    def count(
        self, start: K | tuple[Any, ...] | None = None, stop: K | tuple[Any, ...] | None = None, *, prefix: Any = None
    ) -> int:
        """Returns the number of rows that `scan` would yield. It decodes neither rows nor keys."""
        return self._data.count(*encoded_range(self._type, start, stop, prefix))

    def by(self, *fields: str) -> IndexView[K, V]:
        """Returns the rows in the order of an index. Only a `Datastore` can declare one, with `Index` or `Unique`.

        Args:
            fields: The fields of that index, in the same order.
        """
        declared = self._type
        if declared.indexes is None:
            raise TypeError(
                f"{declared.where} has no indexes; in a Datastore, declare it as "
                f"Annotated[Table[…], Index({quoted(fields) or '…'})]"
            )
        return declared.indexes.view(self, fields)

    def _held_rows(self, rows: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[K, V]]:
        declared = self._type
        for key, data in rows:
            changes = RUNNING.changes  # a scan may outlive its command
            yield declared.key.decode(key), declared.decode(data) if changes is None else changes.read(self, key, data)

    def _logged_rows(self, rows: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[K, V]]:
        declared = self._type
        for encoded_key, data in rows:
            key, value = declared.key.decode(encoded_key), declared.decode(data)
            self._log_use(encoded_key, data, value, is_write=False)
            yield key, value

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        if (changes := RUNNING.changes) is not None:
            changes.before_bytes(self)
        return self._scan(start)


class _Items[K, V](ItemsView[K, V]):
    _mapping: Table[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return self._mapping.scan()


class _Values[V](ValuesView[V]):
    _mapping: Table[Any, V]

    def __iter__(self) -> Iterator[V]:
        return (value for _, value in self._mapping.scan())
