"""Replays a node's log on a scratch state, and compares it with recorded hashes (S47, checked replay)."""

from __future__ import annotations

import heapq
from collections.abc import AsyncIterator, Iterator, Sequence
from itertools import zip_longest
from typing import NamedTuple

from ..._apply.faults import is_node_fault
from ..._bridge.recording import Activation, Recording
from ..._model.store import Applied, placed
from ..machine.machine import Machine
from ..snapshot.rows import Pacer
from .state_hashes import HashedSlice

_Entry = Activation | tuple[bytes, Applied]


class CannotCheck(Exception):
    """The recorded hashes say nothing about this replay."""


class ReplayDifference(NamedTuple):
    #: The first field that differs.
    label: str
    recorded: HashedSlice


class DryRun:
    """One replay on a machine that has no state yet, and belongs to no node."""

    def __init__(self, machine: Machine, recording: Recording) -> None:
        self._machine = machine
        self._recording = recording
        self._version = recording.version
        self._pacer = Pacer()
        machine.activation.activated_hash = recording.activated_hash
        #: The index at which the last complete pass with equal hashes began, or 0.
        self.checked_index = 0

    async def first_difference(self, slices: Sequence[HashedSlice]) -> ReplayDifference | None:
        """Raises `CannotCheck`, or any error that would stop a node or fail its digest."""
        if self._recording.snapshot >= 0:
            await self._machine.restore_chunks(self._snapshot())

        entries = heapq.merge(self._recording.changes, self._recording.entries(), key=_index_of)
        pass_index = 0
        for recorded in slices:
            await self._advance_to(recorded, entries)
            label = await self._differing_label(recorded)
            if label is not None:
                return ReplayDifference(label, recorded)

            if not recorded.cursor:
                pass_index = recorded.index
            if recorded.is_last:
                self.checked_index = pass_index
            await self._pacer.rest()
        return None

    async def _snapshot(self) -> AsyncIterator[bytes]:
        for chunk in self._recording.state():
            yield chunk

    async def _advance_to(self, recorded: HashedSlice, entries: Iterator[_Entry]) -> None:
        machine = self._machine
        while machine.index < recorded.index and (entry := next(entries, None)) is not None:
            try:
                await self._apply(entry)
            except Exception as error:
                if is_node_fault(error):
                    raise
            await self._pacer.rest()

        if not machine.has_begun or (machine.index, machine.time_us) != (recorded.index, recorded.time_us):
            raise CannotCheck(f"the hashes at index {recorded.index} do not belong to this log")

    async def _apply(self, entry: _Entry) -> None:
        format = self._recording.format_at(_index_of(entry))
        if isinstance(entry, Activation):
            self._version = entry.number
            await self._machine.upgrade(entry.number, entry.index, format)
        else:
            command, applied = entry
            self._machine.apply(command, placed(self._version, False, format)(*applied))

    async def _differing_label(self, recorded: HashedSlice) -> str | None:
        machine = self._machine
        # The node reports these itself, and with better advice.
        if self._version not in machine.declared or self._recording.format_at(recorded.index) > machine.format:
            raise CannotCheck("this release does not support the log's class version or library format")

        digest = await machine.digest(recorded.cursor)
        if digest.parts is None:
            raise CannotCheck(f"the pass at index {recorded.index} cannot be repeated")

        parts = [(part.label, part.hash) for part in digest.parts]
        for before, now in zip_longest(recorded.parts, parts):
            if before != now:
                label, _ = before or now
                return label
        return None


def _index_of(entry: _Entry) -> int:
    return entry.index if isinstance(entry, Activation) else entry[1].index
