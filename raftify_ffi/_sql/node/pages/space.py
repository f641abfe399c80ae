"""The leader's rules for disk space (S38) and the state quota (S28): what a write may use, and when it waits."""

import math
import time
from typing import Any, Final, NamedTuple

from ...._errors import DiskFull, QuotaExceeded
from ...._model.prepare import DiskRoom, PrepareBatch, Proposal
from ...._model.quota import format_size
from ...._model.store_interface import Host
from ...controls import frees_space
from ..lock_holder import OpenTransaction
from .disk import rounded_room
from .file import PageFile
from .library import Stopped
from .native import Writer

#: How far a transaction may take the database beyond its quota. Small writes can therefore reach
#: the quota, which makes the cluster report it, and they need not look it up.
_QUOTA_MARGIN_BYTES: Final = 256 << 10
#: The most changed pages that a transaction keeps in memory.
_MAX_UNSPILLED_BYTES: Final = 6 << 20
#: The most disk space that a member needs for each byte of a write.
_DISK_BYTES_PER_BYTE: Final = 4
_COMMAND_OVERHEAD_BYTES: Final = 200
_UNLIMITED_BYTES: Final = 1 << 63

_RETRY_DELAY_S: Final = 0.25
#: Later writes wait behind it, so a write gives up after this long.
_MAX_WAIT_S: Final = 30.0
#: After a write with fragments, members need some time to apply it and truncate their write-ahead logs.
_SETTLING_S: Final = 5.0
#: How long before its deadline a write stops waiting, so that its caller gets the reason.
_DEADLINE_MARGIN_S: Final = 1.0


class _DiskLimit(NamedTuple):
    """The arguments of `Writer.limit_disk`."""

    room: int
    frees_space: bool
    for_freeing: int


class SpaceRules:
    """Keeps the leader's writer within the members' disks and the quota.

    A `limit_…` method sets the writer's disk limit for its next call.
    """

    def __init__(self, file: PageFile, writer: Writer, host: Host) -> None:
        self._file = file
        self._writer = writer
        self._host = host
        self._limit = _DiskLimit(_UNLIMITED_BYTES, False, 0)
        self._disk: DiskRoom | None = None
        #: Whether the current batch is full, but may write into free pages.
        self._is_reusing = False

    def start_batch(self, batch: PrepareBatch) -> None:
        self._disk = batch.disk
        self._is_reusing = batch.full and self._may_use_free_pages(batch)

    # ---- limits ------------------------------------------------------------------------------------------------------

    def limit_small_write(self) -> int:
        """Returns the size that the database may reach without checking the quota."""
        self._limit_disk(frees=False)
        return self._file.size_bytes + _QUOTA_MARGIN_BYTES

    def limit_write(self, statements: list[list[Any]]) -> int | None:
        """Returns the size that the database may reach in a write that is its own transaction."""
        frees = frees_space(statements)
        self._limit_disk(frees=frees)
        quota = None if frees else self._host.state_quota()
        return None if quota is None else quota + _QUOTA_MARGIN_BYTES

    def limit_statements(self, tx: OpenTransaction, statements: list[list[Any]]) -> int | None:
        """Returns the size that the database may reach in a step of an interactive transaction."""
        frees = frees_space(statements)
        tx.has_added |= not frees
        # Its statements log nothing, and its commit waits for the space that is being freed.
        self._limit_disk(frees=not tx.has_added, counts_freed=True)
        return None if frees or tx.quota is None else tx.quota + _QUOTA_MARGIN_BYTES

    def limit_commit(self, tx: OpenTransaction) -> None:
        self._limit_disk(frees=not tx.has_added)

    def _limit_disk(self, *, frees: bool, counts_freed: bool = False) -> None:
        room = _UNLIMITED_BYTES
        for_freeing = 0
        if (disk := self._disk) is not None:
            room = disk.for_freeing if frees else disk.for_growth
            if counts_freed:
                room = min(room + disk.being_freed, _UNLIMITED_BYTES)
            room = rounded_room(room)
            if self._file.size_bytes < self._file.total_bytes:
                for_freeing = rounded_room(disk.for_freeing)

        if (room, frees, for_freeing) != self._limit:
            self._limit = _DiskLimit(room, frees, for_freeing)
            self._writer.limit_disk(*self._limit)

    # ---- when space is short -----------------------------------------------------------------------------------------

    def accepts_when_full(self, statements: list[list[Any]]) -> bool:
        return self._is_reusing or frees_space(statements)

    def is_below_quota(self) -> bool:
        """If so, the disks are what makes a batch full."""
        return self._file.size_bytes < (self._host.state_quota() or _UNLIMITED_BYTES)

    def will_have_room(self) -> bool:
        return self._disk is not None and self._disk.being_freed > 0 and self.is_below_quota()

    def may_need_freed_space(self, tx: OpenTransaction) -> bool:
        """A commit that does not fit cannot be repeated, so this uses an upper bound on its size."""
        if (disk := self._disk) is None or not disk.being_freed:
            return False
        size = self._file.database.disk_usage().temporary_bytes + _MAX_UNSPILLED_BYTES
        return size * _DISK_BYTES_PER_BYTE > (disk.for_growth if tx.has_added else disk.for_freeing)

    def _may_use_free_pages(self, batch: PrepareBatch) -> bool:
        """Returns whether only the disks make a batch full, and it may fit without enlarging the file."""
        size = sum(len(command) + _COMMAND_OVERHEAD_BYTES for command, _ in batch.proposals)
        lacks_room = batch.disk is not None and batch.disk.for_growth < size * _DISK_BYTES_PER_BYTE
        has_free_pages = self._file.size_bytes < self._file.total_bytes
        return lacks_room and has_free_pages and self.is_below_quota()

    # ---- errors ------------------------------------------------------------------------------------------------------

    def lack_of_room(self, error: DiskFull) -> str:
        reason = (self._disk and self._disk.reason) or f"{error}; free some disk space"
        return f"it needs more disk space than is left: {reason}"

    def disk_full_message(self, error: DiskFull) -> str:
        advice = "delete in smaller batches" if self._limit.frees_space else "write less at a time"
        return f"the write was rolled back, because {self.lack_of_room(error)}. Otherwise, {advice}"

    def quota_error(self, error: Exception) -> QuotaExceeded | None:
        """Converts a failure that means that the database is full."""
        if isinstance(error, DiskFull) and self._is_reusing and not self._limit.frees_space:
            return QuotaExceeded(self.disk_full_message(error))
        if isinstance(error, Stopped) and error.reason == "quota":
            quota = format_size(self._host.state_quota() or 0)
            return QuotaExceeded(
                "the write was rolled back, because the database would exceed its state quota of "
                f"{quota}; delete data, or raise the quota with raftify_cli quota set"
            )
        return None


class RoomWait:
    """The wait of the first write in the queue. It sleeps before it says to wait, so ask it on a thread."""

    def __init__(self) -> None:
        self._command: bytes | None = None
        self._began = self._freed_at = self._settles_at = 0.0

    def note_fragment(self) -> None:
        self._settles_at = time.monotonic() + _SETTLING_S

    def is_freeing(self, disk: DiskRoom | None) -> bool:
        return disk is not None and (disk.being_freed > disk.for_growth // 8 or time.monotonic() < self._settles_at)

    def continues(self, proposal: Proposal, disk: DiskRoom | None) -> bool:
        """Returns whether a write is waiting, and should not run again yet."""
        return proposal.command == self._command and self.after_failure(proposal, disk, 0.0)

    def after_failure(self, proposal: Proposal, disk: DiskRoom | None, grace_s: float) -> bool:
        """Returns whether a write that did not fit should wait. It waits for `grace_s` even if nothing is being freed."""
        now = time.monotonic()
        if proposal.command != self._command:
            self._command, self._began, self._freed_at = proposal.command, now, now
        if is_freeing := self.is_freeing(disk):
            self._freed_at = now
        is_late = now > min(self._began + _MAX_WAIT_S, (proposal.deadline or math.inf) - _DEADLINE_MARGIN_S)
        if is_late or not (is_freeing or now < self._freed_at + grace_s):
            return False
        time.sleep(_RETRY_DELAY_S)
        return True

    def end(self) -> None:
        self._command = None
