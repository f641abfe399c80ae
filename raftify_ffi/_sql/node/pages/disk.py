"""Keeps a node's database within its disk: truncates the write-ahead log, and pauses applying while there is no room."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final, TypeVar

from ...._capacity.host import is_same_disk
from ...._errors import Closed, DiskFull
from ...._model.background import spawn
from ...._model.prepare import DiskRoom
from ...._model.store_interface import Host
from ...._util.escape import escape
from ...._util.threads import in_thread
from .file import PageFile
from .native import DiskUsage, Snapshot

T = TypeVar("T")

_CHECK_INTERVAL_S: Final = 1.0
_RETRY_DELAY_S: Final = 0.25
_SNAPSHOT_POLL_INTERVAL_S: Final = 0.02
#: Truncating a smaller write-ahead log is not worth a sync.
_SMALL_WAL_BYTES: Final = 1 << 20


class DiskKeeper:
    """Frees the space that the database can spare, and tells the node what limits its room."""

    def __init__(self, file: PageFile, path: Path, host: Host, end_old_reads: Callable[[], None]) -> None:
        self._file, self._path, self._host, self._end_old_reads = file, path.resolve(), host, end_old_reads
        self._reserve_bytes = file.database.reserve_bytes
        #: The engine watches only the disk of its own directory.
        self._has_own_disk = bool(host.log_dir) and not is_same_disk(self._path, Path(host.log_dir))
        #: The node's snapshots that are reading the file.
        self.open_snapshots: set[Snapshot] = set()
        self._is_paused = self._is_stopping = False
        self._room: DiskRoom | None = None
        self._notice = ""
        self._truncating: set[asyncio.Task[None]] = set()
        file.database.wait_if_full(True)
        self._next_check = asyncio.get_running_loop().call_later(_CHECK_INTERVAL_S, self._check)

    def _check(self) -> None:
        """Does what an idle node would miss: notices a failed checkpoint, and truncates the write-ahead log."""
        try:
            self._file.database.check()
            usage = self._report()
        except Exception as error:
            return self._host.fail(error)
        self._next_check = asyncio.get_running_loop().call_later(_CHECK_INTERVAL_S, self._check)
        is_wasteful = usage.is_wal_too_large or (usage.wal_bytes > _SMALL_WAL_BYTES and self._is_disk_low())
        if is_wasteful and not self._truncating:
            spawn("truncating the write-ahead log", self._truncate_wal(), self._truncating)

    def _is_disk_low(self) -> bool:
        return (disk := self._host.disk_status()) is not None and disk.state != "ok"

    def _empty_wal(self, truncate: bool = False) -> None:
        if not self.open_snapshots:
            self._file.database.empty_wal(self._end_old_reads, truncate)

    async def _truncate_wal(self) -> None:
        try:
            await self._file.workers.write(partial(self._empty_wal, truncate=True))
        except Closed:
            return
        except Exception as error:
            return self._host.fail(error)
        self._report()

    async def write(self, work: Callable[[], T]) -> T:
        """Runs work that writes to the file, on a thread. While it raises `DiskFull` without an effect, the node pauses."""
        try:
            has_freed = False
            while not self._is_stopping:
                # A snapshot cannot be ended like other readers, because the Raft log grows until one is complete.
                if self.open_snapshots and (has_freed or self._file.database.is_wal_full):
                    await asyncio.sleep(_SNAPSHOT_POLL_INTERVAL_S)
                    continue
                try:
                    return await self._file.workers.write(partial(self._with_checkpoints, work))
                except DiskFull:
                    self._file.database.check()
                self._is_paused = has_freed
                self._end_old_reads()
                await self._truncate_wal()
                await asyncio.sleep(_RETRY_DELAY_S)
                has_freed = True
            raise Closed("the node is stopping")
        finally:
            self._is_paused = False
            if self._room is not None:
                self._report()

    async def restore(self, chunks: Iterable[bytes]) -> None:
        """Replaces the file's contents with a snapshot, once there is room for it."""
        head = await in_thread(partial(next, chunks := iter(chunks), b""))
        await self.write(partial(self._file.database.require_room_to_restore, head[:100]))
        await self._file.workers.write(partial(self._file.restore, chain([head], chunks)))

    def _with_checkpoints(self, work: Callable[[], T]) -> T:
        if self._file.database.is_checkpoint_overdue:
            self._empty_wal()
        result = work()
        if self._file.database.is_wal_full:  # otherwise the next snapshot would keep it full
            self._empty_wal()
        return result

    def _report(self) -> DiskUsage:
        usage, room, notice = self._file.database.disk_usage(), None, ""
        reserve = self._reserve_bytes
        if self._is_stopping:
            return usage
        reason = f"the disk of {escape(str(self._path))} has too little free space; free some, or enlarge the disk"
        if usage.is_wal_pinned:
            reason = notice = (
                f"another process keeps a read transaction open on {escape(str(self._path))}, so its write-ahead log "
                "cannot be truncated and is filling the disk; end that transaction or that process, which may be a worker "
                "that was stopped during a local query"
            )
        if self._is_paused or usage.is_waiting:
            room = DiskRoom(0, 0, reason)
        elif self._has_own_disk:
            # Temporary files may be gone long before the next report.
            room = _room_above(usage.available_bytes, reserve, reserve // 2, reason)
        elif usage.is_wal_pinned:
            # These are slightly stricter than the engine's limits, so that the node reports this reason.
            free = usage.available_bytes - usage.temporary_bytes
            room = _room_above(free, reserve * 9 // 8 + usage.file_bytes, reserve * 5 // 8, reason)
        self._tell_node(room, notice)
        return usage

    def _tell_node(self, room: DiskRoom | None, notice: str) -> None:
        if room != self._room:
            self._room = room
            self._host.set_disk_room(room)
        if notice != self._notice:
            self._notice = notice
            self._host.set_notice(notice)
            self._host.set_alarm(notice and f"on {self._host.addr}, {notice}")
            if notice:
                self._host.warn(notice)

    def stop(self) -> None:
        """Ends all waits for room."""
        if not self._is_stopping:
            self._is_stopping = True
            self._next_check.cancel()
            self._file.database.wait_if_full(False)
            for task in self._truncating:
                task.cancel()

    def close(self) -> None:
        """Also takes back what it has told the node."""
        self.stop()
        self._tell_node(None, "")


def _room_above(free: int, growth_floor: int, freeing_floor: int, reason: str) -> DiskRoom:
    return DiskRoom(rounded_room(free - growth_floor), rounded_room(free - freeing_floor), reason)


def rounded_room(size: int) -> int:
    """Keeps the eight highest bits, so that small changes need not be passed on."""
    shift = max(0, size.bit_length() - 8)
    return max(0, size) >> shift << shift
