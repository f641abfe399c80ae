"""Lets a write that lacks disk space wait while the members are freeing some, as by finishing a snapshot."""

from __future__ import annotations

import math
import time
from typing import Final

from ...._model.prepare import DiskRoom, Proposal

#: Later writes wait behind it, so a write gives up after this long.
_MAX_WAIT_S: Final = 30.0
#: After a write with fragments, members need some time to apply it and truncate their write-ahead logs.
_SETTLING_S: Final = 5.0
_POLL_INTERVAL_S: Final = 0.25
#: How long before its deadline a write stops waiting, so that its caller gets the reason.
_DEADLINE_MARGIN_S: Final = 1.0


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
        time.sleep(_POLL_INTERVAL_S)
        return True

    def end(self) -> None:
        self._command = None
