"""Keeps a node's database within its disk: truncates the write-ahead log, and makes work wait for room."""

import asyncio
import glob
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final

from ...._capacity.host import is_same_disk
from ...._errors import Closed, DiskFull
from ...._model.background import spawn
from ...._model.prepare import DiskRoom
from ...._model.quota import format_size
from ...._model.store_interface import Host
from ...._util.escape import escape
from ...._util.threads import in_thread
from .file import PageFile
from .native import DiskUsage, Snapshot

_CHECK_INTERVAL_S: Final = 1.0
_RETRY_DELAY_S: Final = 0.25
_SNAPSHOT_POLL_INTERVAL_S: Final = 0.02
#: Truncating a smaller write-ahead log is not worth a sync.
_SMALL_WAL_BYTES: Final = 1 << 20


def _short_of_space(path: Path) -> str:
    return f"the disk of {escape(str(path))} has too little free space or quota; free some, or enlarge the disk"


async def open_when_there_is_room[T](
    open_file: Callable[[], Awaitable[T]], path: Path, host: Host, should_wait: Callable[[], bool]
) -> T:
    """Pauses the node while `open_file` raises `DiskFull`, for as long as `should_wait` returns true."""
    is_paused = False
    try:
        while True:
            try:
                return await open_file()
            except DiskFull:
                if not should_wait():
                    raise
            is_paused = True
            host.set_disk_room(DiskRoom(0, 0, _short_of_space(path)))
            await asyncio.sleep(_RETRY_DELAY_S)
    finally:
        if is_paused:
            host.set_disk_room(None)


class DiskKeeper:
    """Frees the space that the database can spare, and tells the node what limits its room."""

    def __init__(self, file: PageFile, path: Path, host: Host, end_old_reads: Callable[[], None]) -> None:
        self._file, self._path, self._host, self._end_old_reads = file, path.resolve(), host, end_old_reads
        #: The engine watches only the disk of its own directory.
        self._has_own_disk = bool(host.log_dir) and not is_same_disk(self._path, Path(host.log_dir))
        #: The node's snapshots that are reading the file.
        self.open_snapshots: set[Snapshot] = set()
        self._is_paused = self._is_stopping = False
        self._room: DiskRoom | None = None
        self._notice = ""
        self._saved = list(self._path.parent.glob(f"{glob.escape(self._path.name)}.damaged*"))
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

    async def write[T](self, work: Callable[[], T]) -> T:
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

    def _with_checkpoints[T](self, work: Callable[[], T]) -> T:
        if self._file.database.is_checkpoint_overdue:
            self._empty_wal()
        result = work()
        if self._file.database.is_wal_full:  # otherwise the next snapshot would keep it full
            self._empty_wal()
        return result

    def _report(self) -> DiskUsage:
        usage, room, alarm = self._file.database.disk_usage(), None, ""
        if self._is_stopping:
            return usage
        reason = _short_of_space(self._path)
        if usage.is_wal_pinned:
            reason = alarm = (
                f"another process keeps a read transaction open on {escape(str(self._path))}, so its write-ahead log "
                "cannot be truncated and is filling the disk; end that transaction or that process, which may be a worker "
                "that was stopped during a local query"
            )
        if self._is_paused or usage.is_waiting:
            room = DiskRoom(0, 0, reason)
        elif self._has_own_disk or usage.is_wal_pinned:
            for_growth, for_freeing = usage.own_room if self._has_own_disk else usage.shared_room
            room = DiskRoom(rounded_room(for_growth), rounded_room(for_freeing), reason)
        self._tell_node(room, alarm, alarm or self._saved_files())
        return usage

    def _saved_files(self) -> str:
        """Names the copies of a damaged database, which take room until someone removes them."""
        size = 0
        for file in self._saved:
            with suppress(OSError):
                size += file.stat().st_size
        if not size:
            return ""
        return (
            f"{escape(str(self._path))}.damaged* on {self._host.addr} keeps {format_size(size)} of a database that the "
            "node has rebuilt; move or delete those files"
        )

    def _tell_node(self, room: DiskRoom | None, alarm: str = "", notice: str = "") -> None:
        if room != self._room:
            self._room = room
            self._host.set_disk_room(room)
        if notice != self._notice:
            self._notice = notice
            self._host.report("disk", f"on {self._host.addr}, {alarm}" if alarm else notice, bool(alarm))
            if alarm:
                self._host.warn(alarm)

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
        self._tell_node(None)


def rounded_room(size: int) -> int:
    """Keeps the eight highest bits, so that small changes need not be passed on."""
    shift = max(0, size.bit_length() - 8)
    return max(0, size) >> shift << shift
