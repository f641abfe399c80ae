"""The tables that a query reads. They share the pages of the node's tables, and record what a watch reads."""

from collections.abc import Iterator
from functools import partial
from typing import Any, Final, NoReturn, cast

from ..._context.moment import Moment
from ..._tables.byte_table import ByteTable, end_of_prefix
from ..indexes.index_entries import TableIndexes
from ..state.binding import GuardedTable
from .read_set import Range, Space, entries_of, keys_of

#: A bound on what one write leaves behind besides its row: a page, and the dict of its large values.
_BYTES_PER_WRITE: Final = 8192


class QueryAbandoned(BaseException):
    """Ends a query for which no caller waits any more. Like `CancelledError`, it passes `except Exception`."""


class _DroppedPages:
    def __len__(self) -> NoReturn:
        raise QueryAbandoned("a table can only be used until its query ends or is abandoned; read `raft.store` instead")

    def __getattr__(self, name: str) -> NoReturn:
        self.__len__()

    def __getitem__(self, position: Any) -> NoReturn:
        self.__len__()


_DROPPED: Final[Any] = _DroppedPages()


class FrozenRows(ByteTable):
    """The entries that a table or an index has now. `separate` must precede its next write, unless this is dropped."""

    __slots__ = ("_key_space", "_live", "_moment", "_size", "_space")

    def __init__(self, moment: Moment, live: ByteTable, *, is_index: bool = False) -> None:
        self.share_pages_of(live)
        self._size = live.size
        self._live = live
        self._moment = moment
        self._space = entries_of(live)
        self._key_space = self._space if is_index else keys_of(live)

        indexes = cast("TableIndexes | None", live.observer)
        self.observer = indexes and indexes.drafted(partial(FrozenRows, moment, is_index=True))

    def _with_indexes(self) -> list[FrozenRows]:
        indexes: Any = () if self.observer is None else self.observer.accounts()
        return [self, *indexes]

    def separate(self) -> None:
        for rows in self._with_indexes():
            rows._live.stop_sharing_with(rows)

    def drop(self) -> None:
        """Frees the pages. Any further use raises, even the next step of a scan."""
        for rows in self._with_indexes():
            rows._pages = rows._large = rows._bounds = rows._owns_large = rows._live = _DROPPED
            rows._changes += 1

    def memory(self) -> float:
        return sum(rows._size for rows in self._with_indexes())

    def own_memory(self) -> float:
        """Returns a bound on what the node's table no longer shares, apart from overwritten rows."""
        return sum(
            (rows._live.write_count - rows.write_count) * _BYTES_PER_WRITE + max(rows._size - rows._live.size, 0)
            for rows in self._with_indexes()
        )

    # ---- reading -----------------------------------------------------------------------------------------------------

    @property
    def size(self) -> float:  # type: ignore[override]
        if (reads := self._moment._reads) is not None:
            reads.add_whole(self._space)
        return self._size

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        """A copy is an ordinary table. Making it reads `size`, so a watch depends on all entries."""
        return ByteTable, (), self.__getstate__()

    def __len__(self) -> int:
        return self.count()

    def count(self, start: bytes = b"", stop: bytes | None = None) -> int:
        if (reads := self._moment._reads) is not None:
            reads.add_range(self._key_space, Range(start, stop))
        len(self._pages)  # raises if they are dropped
        return super().count(start, stop)

    def get(self, key: bytes) -> bytes | None:
        if (reads := self._moment._reads) is not None:
            reads.add_key(self._space, key)
        return super().get(key)

    def has(self, key: bytes) -> bool:
        if (reads := self._moment._reads) is not None:
            reads.add_key(self._key_space, key)
        return super().get(key) is not None

    def find_prefix(self, prefix: bytes) -> tuple[bytes, bytes] | None:
        if (reads := self._moment._reads) is not None:
            reads.add_range(self._space, Range(prefix, end_of_prefix(prefix)))
        return super().find_prefix(prefix)

    def scan(
        self, start: bytes = b"", stop: bytes | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        if self._moment._reads is None:
            return super().scan(start, stop, reverse)
        return self._recorded_scan(self._space, start, stop, reverse)

    def scan_keys(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[bytes]:
        if self._moment._reads is None:
            return (key for key, _ in super().scan(start, stop, reverse))
        return (key for key, _ in self._recorded_scan(self._key_space, start, stop, reverse))

    def _recorded_scan(
        self, space: Space, start: bytes, stop: bytes | None, reverse: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        """Records only the part that is consumed, so a page does not depend on the rows after it."""
        read = Range(start, stop)
        if (reads := self._moment._reads) is not None:
            reads.add_range(space, read)

        for entry in super().scan(start, stop, reverse):
            if reverse:
                read.start = entry[0]
            else:
                read.stop = entry[0] + b"\0"
            yield entry
        read.start, read.stop = start, stop


class FrozenTable(GuardedTable):
    """A watch that reads only keys does not depend on their rows."""

    __slots__ = ()

    _data: FrozenRows

    def __contains__(self, key: object) -> bool:
        return self._data.has(self._key(key))

    def _scan_keys(self, low: bytes = b"", high: bytes | None = None, reverse: bool = False) -> Iterator[bytes]:
        return self._data.scan_keys(low, high, reverse)
