"""Delays the snapshots that contain a rejection which the host process may have caused (S17, divergence).

Until a snapshot covers the command, a restart applies it again. The members compare their outcomes
on every tick, but the engine reports only a difference, by stopping a node. So this module waits.

A snapshot waits only for the rejections before its capture, so later ones cannot block compaction.
"""

from __future__ import annotations

import asyncio
from typing import Final

from .._errors import RaftError
from .._ffi.node import NativeNode
from .._ffi.node_status import NativeStatus

_MIN_POLL_INTERVAL_S: Final = 0.1
#: The longest delay. It counts polls, so that a pause of the process does not use it up.
_DELAY_POLLS: Final = 300
#: The delay passes this much faster while all voters can compare. A missing one may have been
#: stopped as the minority, although only its outcome was right.
_CONNECTED_SPEEDUP: Final = 10


class SnapshotDelay:
    """Tracks the doubtful rejections of one node. It runs on the node's event loop."""

    def __init__(self, node: NativeNode, tick_interval: float) -> None:
        self._node = node
        self._interval = max(tick_interval, _MIN_POLL_INTERVAL_S)
        self._timer: asyncio.TimerHandle | None = None
        self._polls = 0
        self._polled = asyncio.Event()
        #: The poll count at which a snapshot of the current state may complete.
        self.deadline = 0
        #: The index of the latest doubtful rejection, or 0 once its delay has passed.
        self.pending_index = 0

    def note_rejection(self, index: int) -> None:
        if self._timer is None:
            status = self._status()
            if status is None:
                return
            if not status.peers and index > status.held_index:
                return  # no other member or earlier run can have acknowledged the command
            self._poll_later()

        self.pending_index = index
        self.deadline = self._polls + _DELAY_POLLS

    async def wait_until(self, deadline: int) -> None:
        """If the node stops first, this waits until it is cancelled."""
        while self._polls < deadline:
            await self._polled.wait()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _poll_later(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._interval, self._poll)

    def _poll(self) -> None:
        status = self._status()
        if status is None:
            return

        self._polls += _CONNECTED_SPEEDUP if _all_voters_can_compare(status) else 1
        self._polled.set()
        self._polled.clear()

        if self._polls < self.deadline:
            self._poll_later()
        else:
            self._timer = None
            self.pending_index = 0

    def _status(self) -> NativeStatus | None:
        try:
            return self._node.status()
        except RaftError:  # the node has stopped
            return None


def _all_voters_can_compare(status: NativeStatus) -> bool:
    missing = {member for member, peer in status.peers.items() if not peer.connected}
    return status.leader_id is not None and missing.isdisjoint(status.voters)
