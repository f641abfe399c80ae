"""The tables that a query reads. They share the pages of the node's tables, and record what a watch reads."""

from collections.abc import Iterator
from functools import partial
from typing import Any, Final, NoReturn, cast

from ..._apply.query import GivenUp
from ..._context.moment import Moment
from ..._tables.byte_table import ByteTable, end_of_prefix
from ..indexes.index_entries import TableIndexes
from ..state.binding import GuardedTable
from ..state.log_entries import TableChange
from .read_set import Range, Space, entries_of, keys_of

#: What a write leaves behind: a page with the dict of its large values, the record of its key, and two pages of each index.
_PAGE_BYTES: Final = 6144
_KEY_BYTES: Final = 150
_INDEX_BYTES: Final = 4096


class _DroppedPages:
    """Stands in for the lists of a table."""

    def __len__(self, *_: object) -> NoReturn:
        raise GivenUp("this table belongs to a query that has ended; each query must read the tables of its own `self`")

    __getitem__ = __iter__ = copy = __len__


_DROPPED: Final[Any] = _DroppedPages()


class FrozenRows(ByteTable):
    """The entries that a table or an index has now. `separate` must precede its next write, unless this is dropped."""

    __slots__ = ("_changed_keys", "_changed_pages", "_key_space", "_left_behind", "_live", "_moment", "_size", "_space")

    def __init__(self, moment: Moment, live: ByteTable, *, is_index: bool = False) -> None:
        self.share_pages_of(live)
        self._size = live.size
        self._live = live
        self._moment = moment
        self._space = entries_of(live)
        self._key_space = self._space if is_index else keys_of(live)

        self._changed_keys: set[bytes] = set()
        self._changed_pages: set[int] = set()
        self._left_behind = 0.0

        indexes = cast("TableIndexes | None", live.observer)
        self.observer = indexes and indexes.drafted(partial(FrozenRows, moment, is_index=True))

    def _with_indexes(self) -> list[FrozenRows]:
        indexes: Any = () if self.observer is None else self.observer.accounts()
        return [self, *indexes]

    def separate(self) -> None:
        for rows in self._with_indexes():
            rows._live.stop_sharing_with(rows)

    def note_change(self, change: TableChange) -> None:
        """Adds up what the node's table no longer shares."""
        if change.is_cleared:
            self._left_behind = self.memory()
        if self._left_behind >= self.memory():
            return

        key_bytes = _KEY_BYTES + _INDEX_BYTES * (len(self._with_indexes()) - 1)
        for key in change.rows.keys() - self._changed_keys:
            page = self.page_number(key)
            self._left_behind += key_bytes + len(ByteTable.get(self, key) or b"")
            self._left_behind += 0 if page in self._changed_pages else _PAGE_BYTES
            self._changed_keys.add(key)
            self._changed_pages.add(page)

    def drop(self) -> None:
        """Frees the pages. Any further use raises, even the next step of a scan."""
        for rows in self._with_indexes():
            rows._pages = rows._large = rows._bounds = rows._owns_large = rows._live = _DROPPED
            rows._changes += 1

    def memory(self) -> float:
        return sum(rows._size for rows in self._with_indexes())

    def own_memory(self) -> float:
        return min(self._left_behind, self.memory())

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

    def __repr__(self) -> str:
        """A traceback may show it after its query has ended."""
        try:
            return super().__repr__()
        except GivenUp:
            return "<Table of a query that has ended>"

    def __contains__(self, key: object) -> bool:
        return self._data.has(self._key(key))

    def _scan_keys(self, low: bytes = b"", high: bytes | None = None, reverse: bool = False) -> Iterator[bytes]:
        return self._data.scan_keys(low, high, reverse)
