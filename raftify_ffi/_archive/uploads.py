"""The queue between reading the log and uploading it. Uploads keep their order, so a period never has a hole."""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import Final, NamedTuple

from .._util.threads import in_thread
from .destination import Destination
from .layout import key_of
from .open_period import OpenPeriod
from .retries import Retries

#: The most memory that waiting entries take during an outage of the destination. Beyond it, the archiver stops reading.
_MAX_QUEUED_BYTES: Final = 64 << 20
#: The memory of a queued item, apart from its entries.
_ITEM_BYTES: Final = 512
#: Waiting chunks are joined into objects of up to this size.
_MAX_OBJECT_BYTES: Final = 8 << 20


class _Item(NamedTuple):
    """The entries from `first` to `last`, or a mark if `data` is empty."""

    target: OpenPeriod
    first: int
    last: int
    time_us: int
    covered_us: int
    data: bytes


class Uploads:
    def __init__(self, destination: Destination, retries: Retries) -> None:
        self._destination, self._retries = destination, retries
        #: Items stay here until they are stored.
        self._queue: deque[_Item] = deque()
        self._queued_bytes = 0
        self._has_work, self._has_shrunk = asyncio.Event(), asyncio.Event()
        #: The time before which every acknowledged write has been uploaded.
        self.covered_us = 0
        self.objects = 0
        self.bytes = 0

    @property
    def is_empty(self) -> bool:
        return not self._queue

    async def wait_for_room(self) -> None:
        await self._wait_until_below(_MAX_QUEUED_BYTES)

    async def wait_until_empty(self) -> None:
        await self._wait_until_below(1)

    async def _wait_until_below(self, size: int) -> None:
        while self._queued_bytes >= size:
            self._has_shrunk.clear()
            await self._has_shrunk.wait()

    def add_entries(self, target: OpenPeriod, first: int, data: bytes) -> None:
        """Queues the entries from `first` to the last one that the period has read."""
        self._queue.append(_Item(target, first, target.last_index, target.time_us, target.covered_us, data))
        self._queued_bytes += _ITEM_BYTES + len(data)
        self._has_work.set()

    def add_mark(self, target: OpenPeriod) -> None:
        if target.covered_us:
            self.add_entries(target, target.last_index + 1, b"")

    def note_upload(self, size: int) -> None:
        self._retries.has_uploaded = True
        self.objects += 1
        self.bytes += size

    async def run(self) -> None:
        while True:
            await self._has_work.wait()
            items = self._next_items()
            await self._retries.run("uploading the log", partial(in_thread, partial(self._put, items)))
            size, last = sum(len(item.data) for item in items), items[-1]
            for _ in items:
                self._queue.popleft()
            self._queued_bytes -= _ITEM_BYTES * len(items) + size
            self.note_upload(size)
            self.covered_us = max(self.covered_us, last.covered_us)
            last.target.archived_index = last.last
            until_us = last.time_us if size else last.covered_us
            last.target.archived_until_us = max(last.target.archived_until_us, until_us)
            self._has_shrunk.set()
            if not self._queue:
                self._has_work.clear()

    def _next_items(self) -> list[_Item]:
        """Returns a mark, or the chunks for one object."""
        items: list[_Item] = []
        size = 0
        for item in self._queue:
            size += len(item.data)
            if items and not (
                item.data and items[0].data and item.target is items[0].target and size <= _MAX_OBJECT_BYTES
            ):
                break
            items.append(item)
        return items

    def _put(self, items: list[_Item]) -> None:
        pieces, last = [item.data for item in items], items[-1]
        period, size = last.target.period, sum(map(len, pieces))
        if size:
            stem = period.chunk_stem(items[0].first, last.last, last.time_us, size)
        else:
            stem = period.mark_stem(last.last, last.covered_us)
        self._destination.put(key_of(stem, pieces), pieces, size)
