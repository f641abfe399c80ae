"""The archiver's progress in the period that it is writing."""

import math
from collections import deque
from typing import Final, NamedTuple

from .._ffi import chunks
from .catalog import Extent

_MAX_RECENT_CHUNKS: Final = 1000


class Progress(NamedTuple):
    """Every write that was acknowledged before `at`, a time of `time.monotonic`, is at or below `last_index`."""

    last_index: int
    at: float


class OpenPeriod:
    """Entries are read, then sent, and then found by a check. Only the last step counts for what the archiver reports."""

    def __init__(self, extent: Extent, tail: list[chunks.Chunk], code: str) -> None:
        self.period = extent.period
        #: The last entry that has been read from the cluster, and the newest time of an entry.
        self.last_index, self.time_us = extent.last_index, 0
        #: The last chunk that has an entry with a time, and those after it. Only such entries are unique to one log.
        self.tail = tail
        #: Nothing after `last_index` had been committed at these times. The first is on the archiver's clock. The second
        #: is on that or the cluster's, whichever is behind, so that neither vouches for writes that are yet to come.
        self.clock_us, self.covered_us = extent.until_us, 0
        #: The fingerprint of the code of the member that answered last.
        self.code = code
        #: What the next check must find.
        self.sent = Progress(extent.last_index, -math.inf)
        self.base = extent.bases[-1] if extent.bases else None
        #: The last index and the key of the latest uploads, which listings may not show yet.
        self.recent_chunks: deque[tuple[int, str]] = deque(maxlen=_MAX_RECENT_CHUNKS)
        #: The code in this archiver's last base. Another archiver may follow a member with other code.
        self.base_code = self.base.code if self.base else ""
        #: The result of the last check, and the `at` of what it has found to be restorable.
        self.extent, self.restorable_at = extent, -math.inf
        #: Whether the archiver no longer adds to it, and has to ask the archive where to continue.
        self.has_ended = False

    def advance(self, chunk: chunks.Chunk) -> None:
        """Records a chunk with entries. A repair replaces the state, so the period ends just before it."""
        is_repair = bool(chunk.repair_index)
        self.last_index, self.time_us = chunk.last_index - is_repair, max(self.time_us, chunk.last_time_us - is_repair)
        self.tail = [chunk] if chunk.last_time_us else [*self.tail, chunk]
