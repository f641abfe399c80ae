"""The queue between reading the log and uploading it. Uploads keep their order, so a period never has a hole."""

import asyncio
import math
from collections import deque
from dataclasses import dataclass
from functools import partial
from typing import Final

from .._util.threads import in_thread
from .destination import Destination
from .layout import key_of
from .open_period import OpenPeriod, Progress
from .retries import Retries

#: The most memory that waiting entries take during an outage of the destination. Beyond it, the archiver stops reading.
_MAX_QUEUED_BYTES: Final = 64 << 20
#: The memory of a queued item, apart from its entries.
_ITEM_BYTES: Final = 512
#: Waiting chunks are joined into objects of up to this size.
_MAX_OBJECT_BYTES: Final = 8 << 20


@dataclass
class _Item:
    """The entries from `first` to `last`, or else the empty object `stem`."""

    target: OpenPeriod
    last: int
    first: int = 0
    time_us: int = 0
    data: bytes = b""
    stem: str = ""
    #: As in `Progress`.
    at: float = -math.inf


class Uploads:
    def __init__(self, destination: Destination, retries: Retries) -> None:
        self._destination, self._retries = destination, retries
        #: Items stay here until they are stored.
        self._queue: deque[_Item] = deque()
        self._queued_bytes = 0
        self._has_work, self._has_shrunk = asyncio.Event(), asyncio.Event()
        self.objects = 0
        self.bytes = 0

    async def wait_for_room(self) -> None:
        await self._wait_until_below(_MAX_QUEUED_BYTES)

    async def wait_until_empty(self) -> None:
        await self._wait_until_below(1)

    async def _wait_until_below(self, size: int) -> None:
        while self._queued_bytes >= size:
            self.flush()
            self._has_shrunk.clear()
            await self._has_shrunk.wait()

    def add_entries(self, target: OpenPeriod, first: int, data: bytes) -> None:
        """Queues the entries from `first` to the last one that the period has read."""
        self._add(_Item(target, target.last_index, first, target.time_us, data))

    def add_empty(self, target: OpenPeriod, stem: str) -> None:
        self._add(_Item(target, target.last_index, stem=stem))

    def add_mark(self, target: OpenPeriod) -> None:
        if target.covered_us:
            self.add_empty(target, target.period.mark_stem(target.last_index, target.covered_us))

    def _add(self, item: _Item) -> None:
        self._queue.append(item)
        self._queued_bytes += _ITEM_BYTES + len(item.data)
        if self._queued_bytes >= _MAX_OBJECT_BYTES:
            self.flush()

    def confirm(self, target: OpenPeriod, at: float) -> None:
        """Records that every write which was acknowledged before `at` has been added."""
        if self._queue and self._queue[-1].target is target:
            self._queue[-1].at = at
        else:
            target.sent = Progress(target.last_index, at)

    def flush(self) -> None:
        """Starts to upload everything that is queued."""
        self._has_work.set()

    def note_upload(self, size: int) -> None:
        self._retries.has_uploaded = True
        self.objects += 1
        self.bytes += size

    async def run(self) -> None:
        while True:
            await self._has_work.wait()
            if not (items := self._next_items()):
                self._has_work.clear()
                continue
            key = await self._retries.run("uploading the log", partial(in_thread, partial(self._put, items)))
            if (last := items[-1]).data:
                last.target.recent_chunks.append((last.last, key))
            for item in items:
                self._queue.popleft()
                self._queued_bytes -= _ITEM_BYTES + len(item.data)
                item.target.sent = Progress(item.last, max(item.at, item.target.sent.at))
            self.note_upload(sum(len(item.data) for item in items))
            self._has_shrunk.set()

    def _next_items(self) -> list[_Item]:
        """Returns an empty object, or the chunks for one object."""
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

    def _put(self, items: list[_Item]) -> str:
        """Stores the items as one object, and returns its key."""
        pieces, last = [item.data for item in items], items[-1]
        size = sum(map(len, pieces))
        stem = last.stem or last.target.period.chunk_stem(items[0].first, last.last, last.time_us, size)
        key = key_of(stem, pieces)
        self._destination.put(key, pieces, size)
        return key
