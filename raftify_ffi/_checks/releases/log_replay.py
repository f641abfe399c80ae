"""Replays a recorded log on a store that has no node. A node's dry run and `rehearse` both use this loop."""

import heapq
import sys
from collections.abc import AsyncGenerator, Iterable
from dataclasses import dataclass

from ..._apply.offline import apply_command, restore_snapshot
from ..._bridge.recording import Activation, Recording
from ..._classes.host.machine_host import LoggedActivation, MachineHost
from ..._classes.host.mistake_checks import MistakeChecks
from ..._machine.base import Machine
from ..._model.store import Applied, placed
from ..._model.store_interface import Store

_Entry = Activation | tuple[bytes, Applied]


class UnsupportedEntry(Exception):
    """The store lacks the version or the library format of an entry, so a node would not apply it."""

    def __init__(self, reason: str, index: int) -> None:
        super().__init__(reason)
        self.index = index


@dataclass(slots=True)
class ReplayedEntry:
    index: int
    #: None for the activation of a version.
    command: bytes | None
    answer: bytes = b""
    #: What the store has raised. It is the entry's outcome, unless `is_node_fault` says that a node would stop.
    error: Exception | None = None


class _RecordedHost(MachineHost):
    def __init__(self, recording: Recording, mistake_checks: MistakeChecks) -> None:
        self._recording = recording
        self.mistake_checks = mistake_checks

    async def activation_of(self, version: int, index: int) -> LoggedActivation:
        hashes = (change.hash for change in self._recording.changes if change.index == index)
        return LoggedActivation(index, next(hashes, ""))


class LogReplay:
    """One replay on a store that has no state yet. Call `restore`, and then iterate over `apply_entries`."""

    def __init__(self, store: Store, recording: Recording) -> None:
        self._store = store
        self._recording = recording
        self._version = recording.version
        self._known_versions = [number for number, _ in store.facts.supported_versions] or [1]
        if isinstance(store, Machine):
            store.attach(_RecordedHost(recording, store.node_host.mistake_checks))

    def obstacle_at(self, index: int) -> str:
        """Returns why the store cannot apply the active version in the library format at this index, or `""`."""
        if self._version not in self._known_versions:
            known = ", ".join(map(str, self._known_versions))
            return f"version {self._version} of the state machine is active, but this application only supports {known}"

        format = self._recording.format_at(index)
        if format > self._store.format:
            return f"the log uses library format {format}, but this store only supports {self._store.format}"
        return ""

    async def restore(self) -> None:
        """Restores the snapshot that the log follows, if there is one."""
        if self._recording.snapshot >= 0:
            await restore_snapshot(self._store, self._recording.state())

    async def apply_entries(self, until: int = sys.maxsize) -> AsyncGenerator[ReplayedEntry]:
        """Yields after each command and each activation, up to this index. Raises `UnsupportedEntry`."""
        entries: Iterable[_Entry] = heapq.merge(self._recording.changes, self._recording.entries(), key=_index_of)
        for entry in entries:
            index = _index_of(entry)
            if index > until:
                return
            if isinstance(entry, Activation):
                self._version = entry.number
            if obstacle := self.obstacle_at(index):
                raise UnsupportedEntry(obstacle, index)

            format = self._recording.format_at(index)
            if isinstance(entry, Activation):
                yield await self._activate(index, format)
            else:
                yield await self._apply(*entry, format)

    async def _activate(self, index: int, format: int) -> ReplayedEntry:
        try:
            await self._store.upgrade(self._version, index, format)
        except Exception as error:
            return ReplayedEntry(index, None, error=error)
        return ReplayedEntry(index, None)

    async def _apply(self, command: bytes, position: Applied, format: int) -> ReplayedEntry:
        applied = placed(self._version, False, format)(*position)
        try:
            answer = await apply_command(self._store, command, applied)
        except Exception as error:
            return ReplayedEntry(applied.index, command, error=error)
        return ReplayedEntry(applied.index, command, answer)


def _index_of(entry: _Entry) -> int:
    return entry.index if isinstance(entry, Activation) else entry[1].index
