"""Reads a cluster's log into the upload queue, and decides which period it continues.

After anything unexpected, the period ends, and the follower does what it does at its start: it asks the archive where
it ends, and compares that end with the cluster's log.
"""

import math
import time
from contextlib import suppress
from functools import partial
from typing import Final

from .._errors import CorruptData, HistoryLost, InvalidArgument, WrongDirectory
from .._ffi.chunks import Chunk, read_chunks
from .._ffi.logs import raft_log
from .._util.threads import in_thread
from .catalog import Catalog, Extent
from .cluster_log import ClusterLog
from .layout import CLOCK_TOLERANCE_US, Period
from .open_period import OpenPeriod
from .uploads import Uploads

_SKEW_WARNING_INTERVAL_S: Final = 600.0
_WARNINGS: Final = {
    "gap": "the nodes have compacted entry %d, where the archive ends, or it cannot be compared. So the times from "
    "there to the next base backup cannot be restored",
    "damage": "the archive has lost objects before index %d, so it continues with a new base backup; `raftify_cli "
    "archive verify` names them",
    "rollback": "the cluster's log differs from the archive at index %d, so the nodes have returned from older copies "
    "of their disks. The archive keeps the writes that they lost, and begins a new history with a base backup",
}


class Follower:
    def __init__(self, log: ClusterLog, catalog: Catalog, uploads: Uploads, idle_interval: float) -> None:
        self._log, self._catalog, self._uploads, self._idle_interval = log, catalog, uploads, idle_interval
        self.current: OpenPeriod | None = None
        self.gaps = 0
        self._mark_due = self._skew_warning_due = -math.inf

    async def step(self, *, wants_mark: bool) -> bool:
        """Queues every entry that is committed now. Returns False if the period ended before that."""
        began_at, began_us = time.monotonic(), now_us()
        current = self.current if self.current and not self.current.has_ended else await self._open()
        while (chunk := await self._copy(current)) and chunk.has_more:
            pass
        # The member may be behind. Only an empty chunk, or one from the end of the log, follows a linearizable read.
        end = await self._read(current, 0) if chunk and chunk.last_index >= chunk.first_index else chunk
        while end and current.last_index < end.first_index - 1 and await self._copy(current):
            pass
        if end is None or current.has_ended:
            return False
        is_first, current.code = not current.covered_us, end.code
        if is_first:  # the cluster's clock may have been wrong while no archiver was running
            self._check_times(current, current.sent.last_index, (end.covered_us, end.covered_us), began_us)
        current.clock_us, current.covered_us = began_us, max(current.covered_us, min(began_us, end.covered_us))
        if wants_mark or is_first or began_at >= self._mark_due:
            self._uploads.add_mark(current)
            self._mark_due = began_at + self._idle_interval
        self._uploads.confirm(current, began_at)
        return True

    async def _read(self, current: OpenPeriod, index: int) -> Chunk | None:
        """Reads from a member that has the period's log. Returns None if the period has ended."""
        with suppress(HistoryLost, InvalidArgument):
            while not current.has_ended:
                chunk = await self._log.read(index)
                if chunk.incarnation != current.period.incarnation:
                    break
                if self._log.is_same_log:
                    return chunk
                if await self._log.compare(current.tail) != "same":
                    break
        if not current.has_ended:
            self._end(current)
        return None

    async def _copy(self, current: OpenPeriod) -> Chunk | None:
        """Reads the next chunk into the queue. Returns None if the period has ended."""
        await self._uploads.wait_for_room()
        chunk = await self._read(current, current.last_index + 1)
        if chunk is None or chunk.last_index < chunk.first_index:
            return chunk
        self._check_times(current, chunk.last_index, (chunk.first_time_us, chunk.last_time_us), current.clock_us)
        self._add(current, chunk)
        if chunk.has_erasure:  # the next read lets the nodes delete these entries
            await self._uploads.wait_until_empty()
        if not chunk.repair_index:
            return chunk
        raft_log.info("the repair or switch to pages at index %d needs a new base backup", chunk.repair_index)
        current.covered_us = max(current.covered_us, min(now_us(), current.time_us))
        self._end(current)
        period = Period(chunk.repair_index, chunk.origin, chunk.incarnation, "repair", current.period.branch)
        self.current = OpenPeriod(Extent(period, [], period.start), [chunk], chunk.code)
        return None

    def _add(self, current: OpenPeriod, chunk: Chunk) -> None:
        current.advance(chunk)
        if current.last_index >= chunk.first_index:
            self._uploads.add_entries(current, chunk.first_index, chunk.data)
            self._mark_due = time.monotonic() + self._idle_interval

    def _end(self, current: OpenPeriod) -> None:
        current.has_ended = True
        self._uploads.add_mark(current)

    def _check_times(self, current: OpenPeriod, last: int, logged_us: tuple[int, int], since_us: int) -> None:
        """Records both clocks, unless the cluster's times lie between `since_us` and now."""
        until_us = now_us()
        ahead_us, behind_us = logged_us[1] - until_us, since_us - logged_us[0]
        if not logged_us[1] or max(ahead_us, behind_us) <= CLOCK_TOLERANCE_US:
            return
        observed_us = min(current.clock_us or since_us or until_us, until_us), until_us
        self._uploads.add_empty(current, current.period.skew_stem(last, logged_us, observed_us))
        if time.monotonic() >= self._skew_warning_due:
            self._skew_warning_due = time.monotonic() + _SKEW_WARNING_INTERVAL_S
            raft_log.warning(
                "the log's time at index %d is %.0f s %s; check the clocks. Restore this period by index, not by time",
                last,
                max(ahead_us, behind_us) / 1e6,
                "ahead of this machine's clock"
                if ahead_us > behind_us
                else "behind this machine's clock, or a write was slow",
            )

    # ---- where to continue -------------------------------------------------------------------------------------------

    async def _open(self) -> OpenPeriod:
        await self._uploads.wait_until_empty()
        cluster = await self._log.read(0)
        extent = await in_thread(partial(self._find_end, cluster))
        tail = await in_thread(partial(self._read_tail, extent)) if extent else []
        verdict = await self._log.compare(tail)
        if extent and verdict == "same" and not extent.is_broken:
            current = OpenPeriod(extent, tail, cluster.code)
        else:
            current = await self._begin(cluster, extent, differs=verdict == "different")
        raft_log.info("archiving to %s after index %d", self._catalog.destination.location, current.last_index)
        self.current = current
        return current

    async def _begin(self, cluster: Chunk, old: Extent | None, *, differs: bool) -> OpenPeriod:
        """Returns a period that needs a base backup. It starts with the last entry, to have one to compare."""
        start, last = (await self._log.read(0)).first_index - 1, None
        try:
            last = await self._log.read(start)
        except HistoryLost:
            start = (await self._log.read(0)).first_index - 1
        self._log.is_same_log = True
        reason, branch = "start", 1
        if old is not None:
            reason = "rollback" if differs or start < old.last_index else "damage" if old.is_broken else "gap"
            branch = old.period.branch + (reason == "rollback" or start <= old.period.start)
        extent = Extent(Period(start, cluster.origin, cluster.incarnation, reason, branch), [], start)
        if old and reason == "gap" and start == old.last_index:
            extent = old  # no entry is missing
        elif old:
            self.gaps += 1
            raft_log.warning(_WARNINGS[reason], old.last_index)
        current = OpenPeriod(extent, [], cluster.code)
        current.base = None
        if last and last.incarnation == cluster.incarnation and last.last_index >= start and not last.repair_index:
            self._check_times(current, last.last_index, (last.first_time_us, last.last_time_us), 0)
            self._add(current, last)
        return current

    def _find_end(self, cluster: Chunk) -> Extent | None:
        """Returns the cluster's newest period in the archive."""
        periods = self._catalog.periods()
        if own := [period for period in periods if period.incarnation == cluster.incarnation]:
            return self._catalog.extent(own[-1])
        if periods and all(period.origin != cluster.origin for period in periods):
            raise WrongDirectory(
                f"{self._catalog.destination.name} is the archive of another cluster, and nothing was changed; check "
                "the address, or use an empty directory or prefix"
            )
        return None

    def _read_tail(self, extent: Extent) -> list[Chunk]:
        """Returns the chunks for `OpenPeriod.tail`, or none if the archive has no such chunks that can be read."""
        tail: list[Chunk] = []
        index = extent.last_index
        while not any(chunk.last_time_us for chunk in tail):
            stored = next(self._catalog.chunks(extent.period, index - 1), None)
            if stored is None or stored.first > index:
                break
            try:
                tail[:0], index = read_chunks(self._catalog.read_chunk(stored)), stored.first - 1
            except CorruptData as error:
                raft_log.warning("%s", error)
                return []
        return tail


def now_us() -> int:
    return time.time_ns() // 1000
