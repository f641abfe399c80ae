"""Replays a node's log on a scratch state, to compare it with recorded hashes (S47, checked replay)."""

from __future__ import annotations

import heapq
from collections.abc import AsyncIterator, Iterable

from ..._apply.faults import is_node_fault
from ..._bridge.recording import Activation, Recording
from ..._model.store import Applied, placed
from ..machine.machine import Machine
from ..snapshot.rows import Pacer
from .hash_comparison import CannotCheck, HashComparison, ReplayDifference
from .state_hashes import HashedSlice

_Entry = Activation | tuple[bytes, Applied]


class DryRun:
    """One replay on a machine that has no state yet, and belongs to no node."""

    def __init__(self, machine: Machine, recording: Recording) -> None:
        self._machine = machine
        self._recording = recording
        self._version = recording.version
        machine.activation.activated_hash = recording.activated_hash

    async def first_difference(self, slices: Iterable[HashedSlice]) -> ReplayDifference | None:
        """Raises `CannotCheck`, or any error that would stop a node or fail its digest."""
        recording = self._recording
        if recording.snapshot >= 0:
            await self._machine.restore_chunks(self._snapshot())

        comparison = HashComparison(self._machine, slices)
        pacer = Pacer()
        entries: Iterable[_Entry] = heapq.merge(recording.changes, recording.entries(), key=_index_of)
        for entry in entries:
            await self._apply(entry)
            difference = await comparison.compare(_index_of(entry))
            if difference is not None or comparison.next_index is None:
                return difference
            await pacer.rest()
        return None

    async def _snapshot(self) -> AsyncIterator[bytes]:
        for chunk in self._recording.state():
            yield chunk

    async def _apply(self, entry: _Entry) -> None:
        machine = self._machine
        format = self._recording.format_at(_index_of(entry))
        if isinstance(entry, Activation):
            self._version = entry.number
        if self._version > max(machine.declared) or format > machine.format:
            raise CannotCheck("this release does not support the log's class version or library format")

        try:
            if isinstance(entry, Activation):
                await machine.upgrade(entry.number, entry.index, format)
            else:
                command, applied = entry
                machine.apply(command, placed(self._version, False, format)(*applied))
        except Exception as error:
            if is_node_fault(error):
                raise


def _index_of(entry: _Entry) -> int:
    return entry.index if isinstance(entry, Activation) else entry[1].index
