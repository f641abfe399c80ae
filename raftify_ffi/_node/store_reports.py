"""What a store reports to its node's engine, and what it asks of it."""

import contextlib
from typing import NamedTuple

from .._errors import RaftError
from .._model.prepare import DiskRoom
from .._model.status import DiskStatus
from .running import RunningNode


class _Notice(NamedTuple):
    text: str
    is_alarm: bool


class StoreReports:
    """Implements the callbacks of a store's `Host`. The store may call them before its node opens and after it stops."""

    def __init__(self, node: RunningNode) -> None:
        self._node = node
        #: The current notice of each part of the store.
        self._notices: dict[str, _Notice] = {}
        self._disk_room: DiskRoom | None = None

    def node_opened(self) -> None:
        """Sends the disk room, if the store has reported it before the engine could receive it."""
        if self._disk_room is not None:
            self.set_disk_room(self._disk_room)

    def set_notice(self, part: str, text: str, is_alarm: bool) -> None:
        """Replaces the notice of one part of the store. An empty text clears it."""
        notice = _Notice(text, is_alarm and bool(text))
        if notice == self._notices.get(part, _Notice("", False)):
            return
        self._notices[part] = notice

        notices = ". Also, ".join(one.text for one in self._notices.values() if one.text)
        alarms = ". Also, ".join(one.text for one in self._notices.values() if one.is_alarm)
        with contextlib.suppress(RaftError):  # the node has stopped
            self._node.native.report_store_problems(notices, alarms)

    def set_disk_room(self, room: DiskRoom | None) -> None:
        self._disk_room = room
        with contextlib.suppress(RaftError):  # the node has stopped, or has yet to open
            if room is None:
                self._node.native.clear_disk_room()
            else:
                self._node.native.report_disk_room(room.for_growth, room.for_freeing, room.reason)

    def state_quota(self) -> int | None:
        """Returns the cluster's state quota, if it is enforced."""
        try:
            quota = self._node.native.status().quota
        except RaftError:  # the node has stopped
            return None
        return quota.limit if quota is not None and quota.enforced else None

    def disk_status(self) -> DiskStatus | None:
        try:
            disk = self._node.native.status().disk
        except RaftError:  # the node has stopped
            return None
        return None if disk is None else DiskStatus(disk.state, disk.room)
