"""Decides whether a batch's commands fit into the state quota (S28, state quota) and on the disks (S38, disk space)."""

import sys
from collections.abc import Iterable
from typing import Final

from ..._capacity.limits import Limit
from ..._classes.timed import Alarms, alarm_size
from ..._errors import QuotaExceeded
from ..._machine.view import MachineView
from ..._model.prepare import FULL, PrepareBatch, Verdict
from ..state.log_entries import AlarmChange, CancelAlarm

#: Until a batch has added this much, the engine's flag decides alone. Reading the quota costs more than a small command.
_UNCHECKED_GROWTH_BYTES: Final = 4096
#: On a short disk, an entry may have this many bytes for each that it frees, and the second number for its names.
#: Otherwise updates that happen to save a byte would use up the reserve.
_ENTRY_BYTES_PER_FREED_BYTE: Final = 32
_ENTRY_SLACK_BYTES: Final = 1024
_MIN_BATCH_BYTES: Final = 64 << 10


class BatchQuota:
    """Adds up what the accepted commands of one batch have added. A command that adds nothing fits into any quota."""

    def __init__(self, machine: MachineView, alarms: Alarms, batch: PrepareBatch) -> None:
        self._machine = machine
        self._alarms = alarms
        self._is_full = batch.full
        self._disk = batch.disk
        #: The batch ends once its entries have this size, so that each command has nearly all of the disks' room.
        self.max_batch_bytes = sys.maxsize if batch.disk is None else max(batch.disk.for_growth // 8, _MIN_BATCH_BYTES)
        self.growth = 0
        #: The committed size, once the quota has been read.
        self._size: int | None = None
        #: The alarms that these commands have set or cancelled, each with whether it is set now.
        self.changed_alarms: dict[str, bool] = {}

    def growth_of_alarms(self, changes: Iterable[AlarmChange]) -> int:
        growth = 0
        for name, is_set in _final_states(changes).items():
            was_set = self.changed_alarms.get(name, name in self._alarms.fresh or name in self._alarms.times)
            growth += (is_set - was_set) * alarm_size(name)
        return growth

    def objection(self, growth: int, entry_bytes: int) -> Verdict | None:
        """Returns None if a command fits that adds `growth` bytes to the state, and `entry_bytes` to the log."""
        # An entry counts twice, for the log and for the snapshot. Even an update must leave the room for that snapshot,
        # or the log could never be compacted again.
        if self._disk is not None and 2 * entry_bytes > self._disk.for_growth:
            frees_disk = growth < 0 and entry_bytes <= _ENTRY_SLACK_BYTES - growth * _ENTRY_BYTES_PER_FREED_BYTE
            if not frees_disk:
                return QuotaExceeded(f"the write was rejected, because {self._disk.reason}")

        if growth <= 0:
            return None
        if self._is_full:
            return FULL
        if self.growth + growth <= _UNCHECKED_GROWTH_BYTES:
            return None

        if self._size is None:
            self._size = self._machine.state_size()
            self._machine.node_host.refresh_quota()
        quota = self._machine.size.limit
        if quota is None or not self._machine.size.is_enforced:
            return None
        limit = Limit("", quota, self._size + self.growth)
        return None if limit.has_room(growth) else limit.error(growth, 0)

    def add(self, growth: int, alarms: Iterable[AlarmChange]) -> None:
        self.growth += growth
        if alarms:
            self.changed_alarms |= _final_states(alarms)


def _final_states(changes: Iterable[AlarmChange]) -> dict[str, bool]:
    return {change.name: not isinstance(change, CancelAlarm) for change in changes}
