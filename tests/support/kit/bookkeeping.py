"""Helpers that the `test_kit_bookkeeping.py` files share."""

import random

from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._node.classes.alarm_clock import internal_call
from raftify_ffi.kit import SharedState
from support.kit.random_commands import OrdinaryUse
from support.replicated.replica import Replica

QUOTA = 60_000


class Leader(OrdinaryUse):
    def __init__(self, format: int = NEWEST_FORMAT) -> None:
        super().__init__(Replica(SharedState, format=format), random.Random(0))
        self.machine, self.state = self.replica.machine, self.replica.state
        self.machine.size.set_limit(QUOTA, True)

    def evict(self) -> None:
        eviction = self.machine.limits.eviction
        self.machine.room()
        while eviction.is_needed.is_set():
            for path, command, arguments in eviction.next_round():
                self.replica.apply(internal_call(self.machine, path, command, *arguments))

    def error(self) -> str:
        return str(self.machine.limits.of("").error(0, 0))
