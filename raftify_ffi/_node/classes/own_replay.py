"""Compares a replay with the hashes that the same release has recorded. It only warns (S47, checked replay)."""

import time
from collections.abc import Iterable
from typing import Final

from ..._checks.mistakes.replay import differing_replay
from ..._checks.releases.hash_comparison import HashComparison
from ..._checks.releases.state_hashes import HashedSlice
from ..._classes.host.findings import Findings
from ..._machine.base import Machine

#: Hashing may take this share of the time since the start, or the minimum. The rest of a large state is not compared.
_TIME_SHARE: Final = 0.1
_MIN_BUDGET_S: Final = 0.1


class OwnReplayCheck:
    def __init__(self, machine: Machine, slices: Iterable[HashedSlice], findings: Findings) -> None:
        self._findings = findings
        self._machine = machine
        self.comparison = HashComparison(machine, slices)
        self._started_at = time.monotonic()
        self._spent_s = 0.0

    async def check_state_at(self, index: int) -> None:
        now = time.monotonic()
        budget = max(_MIN_BUDGET_S, _TIME_SHARE * (now - self._started_at))
        try:
            difference = await self.comparison.compare(index, deadline=now + budget - self._spent_s)
        except Exception:  # such hashes say nothing about this replay
            self.comparison.cancel()
            return
        self._spent_s += time.monotonic() - now

        if difference is not None:
            self.comparison.cancel()
            interface = self._machine.interface
            self._findings.add(differing_replay(interface, difference.label, difference.recorded.index))
