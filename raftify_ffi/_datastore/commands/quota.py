"""Decides whether the growth of a batch's commands fits into the state quota (S28, state quota)."""

from collections.abc import Iterable
from typing import Final

from ..._capacity.limits import Limit
from ..._classes.timed import Alarms, alarm_size
from ..._machine.view import MachineView
from ..._model.prepare import FULL, Verdict
from ..state.log_entries import AlarmChange, CancelAlarm

#: Until a batch has added this much, the engine's flag decides alone. Reading the quota costs more than a small command.
_UNCHECKED_GROWTH_BYTES: Final = 4096


class BatchQuota:
    """Adds up what the accepted commands of one batch have added. A command that adds nothing always fits."""

    def __init__(self, machine: MachineView, alarms: Alarms, *, is_full: bool) -> None:
        self._machine = machine
        self._alarms = alarms
        self._is_full = is_full
        self._growth = 0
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

    def objection(self, growth: int) -> Verdict | None:
        """Returns None if a command that adds this many bytes fits."""
        if growth <= 0:
            return None
        if self._is_full:
            return FULL
        if self._growth + growth <= _UNCHECKED_GROWTH_BYTES:
            return None

        if self._size is None:
            self._size = self._machine.state_size()
            self._machine.node_host.refresh_quota()
        quota = self._machine.size.limit
        if quota is None or not self._machine.size.is_enforced:
            return None
        limit = Limit("", quota, self._size + self._growth)
        return None if limit.has_room(growth) else limit.error(growth, 0)

    def add(self, growth: int, alarms: Iterable[AlarmChange]) -> None:
        self._growth += growth
        if alarms:
            self.changed_alarms |= _final_states(alarms)


def _final_states(changes: Iterable[AlarmChange]) -> dict[str, bool]:
    return {change.name: not isinstance(change, CancelAlarm) for change in changes}
