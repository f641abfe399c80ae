"""Follows a cluster's committed log into an archive."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from .._client.client import RaftServiceClient
from .._client.log_stream import read_log
from .._errors import HistoryLost, InvalidArgument, RaftError, WrongDirectory
from .._ffi import chunks
from .._ffi.logs import raft_log
from .._model.tls import TlsConfig
from .._util.cancel_scope import cancel_all, within_seconds
from .._util.threads import in_thread
from .bases import Backup, reason_for_base
from .catalog import Catalog, Extent
from .destination import Destination
from .layout import Period
from .open_period import OpenPeriod
from .retention import expire
from .retries import Retries
from .uploads import Uploads

#: The time for the last reads and for the last uploads of a graceful stop. Docker kills a process after 10 seconds.
_LAST_READS_S: Final = 3.0
_LAST_UPLOADS_S: Final = 5.0
_RETENTION_INTERVAL_S: Final = 3600.0
#: Each attempt may cost a member a snapshot.
_LONGEST_BACKUP_PAUSE_S: Final = 300.0


class Archiver:
    """Reads the log, uploads it, takes base backups and applies retention, each in a task that waits for no other.

    Args:
        addrs: The addresses of some members. It learns the others.
        keep: The retention period in seconds.
        interval: The seconds between two reads of the log.
        idle_interval: The seconds between two marks while the cluster is idle.
    """

    def __init__(
        self,
        addrs: Sequence[str],
        destination: Destination,
        *,
        tls: TlsConfig | None = None,
        keep: float = math.inf,
        interval: float = 1.0,
        idle_interval: float = 60.0,
    ) -> None:
        self._given, self._addrs, self._tls = list(addrs), list(addrs), tls
        self._destination, self._catalog = destination, Catalog(destination)
        self._keep, self._interval, self._idle_interval = keep, interval, idle_interval
        self.retries = Retries(interval)
        self.uploads = Uploads(destination, self.retries)
        self.bases = 0
        self.gaps = 0
        self._current: OpenPeriod | None = None
        #: The client that reads the log, and the addresses that it was given.
        self._reader: tuple[RaftServiceClient, list[str]] | None = None
        self._stopping = asyncio.Event()
        self._mark_due = -math.inf
        #: The time before which every acknowledged write can be restored. It starts as now, so that the lag starts at 0.
        self._safe_us = _now_us()

    @property
    def archived_index(self) -> int:
        return self._current.archived_index if self._current else 0

    @property
    def archived_until_us(self) -> int:
        return self._current.archived_until_us if self._current else 0

    @property
    def has_base(self) -> bool:
        return self._current is not None and self._current.base is not None

    @property
    def lag(self) -> float:
        """The seconds of acknowledged writes that a restore might lack."""
        self._update_lag()
        return max(0, _now_us() - self._safe_us) / 1e6

    def stop(self) -> None:
        """Makes `run` upload what is committed, and return."""
        self._stopping.set()

    async def run(self) -> None:
        """Archives until `stop` is called. Raises only errors that a retry cannot fix. Cancelling it is safe."""
        work = self._follow(), self._stopping.wait(), self.uploads.run()
        chores = self._keep_bases(), self._keep_retention(), self._keep_members()
        following, *_ = tasks = [asyncio.ensure_future(one) for one in (*work, *chores)]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
            with suppress(asyncio.TimeoutError):
                await within_seconds(_LAST_READS_S, following)
            await self._finish()
        finally:
            await cancel_all(tasks)
            await self._disconnect()

    async def _finish(self) -> None:
        if self._current is not None:
            self.uploads.add_mark(self._current)
        with suppress(asyncio.TimeoutError):
            await within_seconds(_LAST_UPLOADS_S, self.uploads.wait_until_empty())
        if not (self.has_base and self.uploads.is_empty):
            raft_log.warning(
                "stopped before all uploads were done; start the archiver again to archive the last writes"
            )
        else:
            raft_log.info("stopped; the archive has everything up to index %d", self.archived_index)

    # ---- the log -----------------------------------------------------------------------------------------------------

    async def _follow(self) -> None:
        while True:
            is_last = self._stopping.is_set()
            await self.uploads.wait_for_room()
            self._update_lag()
            if not await self.retries.run("reading the log", self._read):
                if is_last:
                    return
                with suppress(asyncio.TimeoutError):
                    await within_seconds(self._interval, self._stopping.wait())

    def _update_lag(self) -> None:
        if self._current is not None and self.has_base:
            covered_us = self._current.covered_us if self.uploads.is_empty else self.uploads.covered_us
            self._safe_us = covered_us or self._safe_us

    async def _read(self) -> bool:
        """Reads the next entries into the queue, and returns whether more are waiting."""
        try:
            client, current = await self._connect()
            try:
                chunk = await read_log(client, current.last_index + 1)
            except HistoryLost:
                self._begin_after_gap(current, await read_log(client, 0))
                return True
            except InvalidArgument:
                raise WrongDirectory(
                    f"{self._destination.name}: the archive ends at index {current.last_index}, after the end of the "
                    "cluster's log, so the nodes run on older copies of their directories; use a new destination"
                ) from None
        except Exception:
            await self._disconnect()  # a client stays with one cluster, and a restored one may have replaced it
            raise
        current.advance(chunk, _now_us())
        if current.last_index >= chunk.first_index:
            current.log_bytes += len(chunk.data)
            self.uploads.add_entries(current, chunk.first_index, chunk.data)
            self._mark_due = time.monotonic() + self._idle_interval
        elif time.monotonic() >= self._mark_due:
            self.uploads.add_mark(current)
            self._mark_due = time.monotonic() + self._idle_interval
        if chunk.repair_index:
            raft_log.info("the repair or switch to pages at index %d needs a new base backup", chunk.repair_index)
            self._begin(Period(chunk.repair_index, chunk.origin, chunk.incarnation, "repair"), chunk)
        return chunk.has_more

    def _begin_after_gap(self, current: OpenPeriod, now: chunks.Chunk) -> None:
        self.gaps += 1
        raft_log.warning(
            "the nodes no longer have the entries after index %d, so the times from there to the next base backup "
            "cannot be restored",
            current.last_index,
        )
        self._begin(Period(now.first_index - 1, now.origin, now.incarnation, "gap"), now)

    def _begin(self, period: Period, chunk: chunks.Chunk) -> None:
        self._open(Extent(period, [], period.start, 0, 0, False), chunk)

    def _open(self, extent: Extent, chunk: chunks.Chunk) -> None:
        if self._current is not None:
            self._current.has_ended = True
            self.uploads.add_mark(self._current)
        self._current, self._mark_due = OpenPeriod(extent, chunk.code), -math.inf

    # ---- the cluster -------------------------------------------------------------------------------------------------

    def _new_client(self) -> RaftServiceClient:
        return RaftServiceClient.connect(*self._addrs, tls=self._tls)

    @asynccontextmanager
    async def _temporary_client(self) -> AsyncIterator[RaftServiceClient]:
        client = self._new_client()
        try:
            yield client
        finally:
            await _close(client)

    async def _connect(self) -> tuple[RaftServiceClient, OpenPeriod]:
        """Returns the client that reads the log, and the period that continues its cluster's history."""
        if self._reader is None or self._reader[1] != self._addrs:
            await self._disconnect()
            self._reader = self._new_client(), self._addrs
            now = await read_log(self._reader[0], 0)
            if self._current is None or self._current.period.incarnation != now.incarnation:
                self._open(await in_thread(partial(self._find_end, now)), now)
                raft_log.info("archiving to %s after index %d", self._destination.name, self.archived_index)
        assert self._current is not None
        return self._reader[0], self._current

    async def _disconnect(self) -> None:
        if self._reader is not None:
            (client, _), self._reader = self._reader, None
            await _close(client)

    def _find_end(self, now: chunks.Chunk) -> Extent:
        """Returns the cluster's newest period in the archive, or an empty one that starts its history."""
        periods = self._catalog.periods()
        if own := [period for period in periods if period.incarnation == now.incarnation]:
            return self._catalog.extent(own[-1])
        if periods and all(period.origin != now.origin for period in periods):
            raise WrongDirectory(
                f"{self._destination.name} is the archive of another cluster, and nothing was changed; check the "
                "address, or use an empty directory or prefix"
            )
        period = Period(now.first_index - 1, now.origin, now.incarnation, "start")
        return Extent(period, [], period.start, 0, 0, False)

    async def _keep_members(self) -> None:
        while True:
            with suppress(RaftError):  # reading the log reports it
                async with self._temporary_client() as client:
                    status = await client.status()
                members = sorted([status.addr, *(peer.addr for peer in status.peers.values())])
                self._addrs = list(dict.fromkeys([*self._given, *filter(None, members)]))
            await asyncio.sleep(self._idle_interval)

    # ---- bases and retention -----------------------------------------------------------------------------------------

    async def _keep_bases(self) -> None:
        while True:
            if (current := self._current) and (reason := reason_for_base(current, self._keep * 1e6)):
                raft_log.info("taking a base backup, because %s", reason)
                await self.retries.run("taking a base backup", self._add_base, longest_pause=_LONGEST_BACKUP_PAUSE_S)
            await asyncio.sleep(min(self._interval, 0.2))

    async def _add_base(self) -> None:
        target = self._current
        if target is None or not target.covered_us:
            return
        code, log_bytes, covered_us = target.code, target.log_bytes, target.covered_us
        async with self._temporary_client() as client:
            backup = await Backup.take(client, covered_us)
        with backup.file:
            if backup.incarnation != target.period.incarnation:
                return
            # A base belongs to a period only if the period's log leads up to it.
            while target.archived_index < backup.last_index:
                if target.has_ended and target.last_index < backup.last_index:
                    return
                await asyncio.sleep(min(self._interval, 0.2))
            upload = partial(backup.upload, self._destination, target.period, code)
            target.base = base = await self.retries.run("uploading a base backup", partial(in_thread, upload))
        target.log_bytes -= log_bytes
        self.uploads.note_upload(base.size)
        self.bases += 1
        raft_log.info("uploaded a base backup with everything up to index %d (%d bytes)", base.index, base.size)

    async def _keep_retention(self) -> None:
        # A destination that forbids deleting must not end the archiver, and a full one needs retention to keep running.
        while self._current is None or not (self.retries.has_uploaded or self.retries.failures):  # noqa: ASYNC110
            await asyncio.sleep(self._interval)
        while True:
            await self.retries.run("deleting expired objects", self._expire, longest_pause=_RETENTION_INTERVAL_S)
            await asyncio.sleep(max(self._interval, min(self._keep / 4, _RETENTION_INTERVAL_S)))

    async def _expire(self) -> None:
        assert self._current is not None
        current, base, catalog = self._current, self._current.base, self._catalog
        periods = (period for period in await in_thread(catalog.periods) if period.origin == current.period.origin)
        extents = await in_thread(lambda: [catalog.extent(period) for period in periods])
        is_intact = any(one.period == current.period and one.bases and not one.is_broken for one in extents)
        if base is not None and base is current.base and not is_intact:
            raft_log.warning("objects that the latest state needs have disappeared from %s", self._destination.name)
            current.base = None
        await in_thread(partial(expire, catalog, extents, current.period, _now_us(), self._keep * 1e6))


async def _close(client: RaftServiceClient) -> None:
    """Waits for the client even if the task is cancelled, because the event loop may be closed right afterwards."""
    try:
        await client.close()
    except asyncio.CancelledError:
        await client.close()
        raise


def _now_us() -> int:
    return time.time_ns() // 1000
