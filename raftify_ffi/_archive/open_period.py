"""The archiver's progress in the period that it is writing."""

from __future__ import annotations

from .._ffi import chunks
from .catalog import Extent


class OpenPeriod:
    """Starts from what the archive holds, and follows what is read and uploaded from there."""

    def __init__(self, extent: Extent, code: str) -> None:
        self.period = extent.period
        #: The last entry that has been read from the cluster, and the newest time of an entry.
        self.last_index, self.time_us = extent.last_index, 0
        #: Every write that was acknowledged before this time is at or below `last_index`.
        self.covered_us = 0
        #: The fingerprint of the code of the member that answered last.
        self.code = code
        #: The end of what has been uploaded.
        self.archived_index, self.archived_until_us = extent.last_index, extent.until_us
        #: The newest base, if the log after it is intact.
        self.base = extent.bases[-1] if extent.bases and not extent.is_broken else None
        #: The bytes of log that have been read since that base.
        self.log_bytes = extent.log_bytes
        #: Whether a later period has begun, so that `last_index` is final.
        self.has_ended = False

    def advance(self, chunk: chunks.Chunk, now_us: int) -> None:
        """Records a reply of the cluster. A repair replaces the state, so the period ends just before it."""
        if chunk.repair_index:
            self.last_index, time_us, covered_us = chunk.repair_index - 1, chunk.last_time_us - 1, 0
        else:
            self.last_index, time_us, covered_us = chunk.last_index, chunk.last_time_us, chunk.covered_us
        self.time_us = max(self.time_us, time_us)
        # A member's clock that is ahead must not vouch for writes that are yet to come.
        self.covered_us = max(self.covered_us, min(now_us, max(covered_us, time_us)))
        self.code = chunk.code
