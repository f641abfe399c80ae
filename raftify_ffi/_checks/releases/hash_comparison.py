"""Compares a state with recorded hashes while the log is replayed on it (S47, checked replay)."""

import math
import time
from collections import deque
from collections.abc import Iterable
from itertools import zip_longest
from typing import NamedTuple

from ..._classes.snapshot.framing import Pacer
from ..._machine.base import Machine
from ..._machine.digest.passes import ClassDigests
from .state_hashes import HashedSlice


class CannotCheck(Exception):
    """The recorded hashes say nothing about this replay."""


class ReplayDifference(NamedTuple):
    #: The first field that differs.
    label: str
    recorded: HashedSlice


class HashComparison:
    def __init__(self, machine: Machine, slices: Iterable[HashedSlice]) -> None:
        self._machine = machine
        self._slices = deque(slices)
        #: Not the machine's, because the leader may run a pass at the same time.
        self._digests = ClassDigests(machine.new_walk)

    @property
    def next_index(self) -> int | None:
        """The entry after which `compare` is due, or None at the end."""
        return self._slices[0].index if self._slices else None

    def cancel(self) -> None:
        self._slices.clear()
        self._digests.abandon_pass()

    async def compare(self, index: int, deadline: float = math.inf) -> ReplayDifference | None:
        """Hashes the slices that follow this entry. Raises `CannotCheck`, or the error of a digest.

        The whole comparison ends with the first slice that finishes after `deadline`.
        """
        pacer = Pacer()
        while self._slices and self._slices[0].index <= index:
            recorded = self._slices.popleft()
            label = await self._differing_label(recorded)
            if label is not None:
                return ReplayDifference(label, recorded)
            if time.monotonic() > deadline:
                self.cancel()
            await pacer.rest()
        return None

    async def _differing_label(self, recorded: HashedSlice) -> str | None:
        machine = self._machine
        if not machine.has_begun or (machine.index, machine.time_us) != (recorded.index, recorded.time_us):
            raise CannotCheck(f"the hashes at index {recorded.index} do not belong to this log")

        digest = await self._digests.digest(recorded.cursor)
        if digest.parts is None:
            raise CannotCheck(f"the pass at index {recorded.index} cannot be repeated")

        parts = [(part.label, part.hash) for part in digest.parts]
        for before, now in zip_longest(recorded.parts, parts, fillvalue=("", b"")):
            if before != now:
                return before[0] or now[0]
        return None
