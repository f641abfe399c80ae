"""Drives a state machine without a node, passing it commands and snapshots as a node would."""

import inspect
from collections.abc import Iterable
from typing import Any

from .._apply.byte_store import inspect_store
from .._apply.faults import is_node_fault
from .._apply.offline import apply_command, restore_snapshot
from .._apply.replies import text_of
from .._checks.mistakes.finder import MistakeFinder
from .._classes.definition.part_paths import ResolvedPath
from .._classes.definition.replicated import Replicated, signature_of
from .._deterministic.checks.shared_objects import check_shared_objects
from .._deterministic.inactive_fields import inactive_fields
from .._errors import InvalidArgument
from .._model.store import Applied, placed
from .._new_machine import new_machine
from .._values.codec.zones import decode_with_zones
from ._states import State, snapshot_of, state_of_object
lazy from .._datastore.releases.rehearsal import rehearse_upgrade


class Alone:
    """A `Replicated` object, or a store with `apply`, `snapshot` and `restore`."""

    def __init__(self, store: Any) -> None:
        self._class_name = type(store).__name__
        self.machine = new_machine(store) if isinstance(store, Replicated) else None
        self.store = self.machine or inspect_store(store)
        #: It finds nothing in a byte-level store.
        self.finder = MistakeFinder() if self.machine is None else MistakeFinder.without_node(self.machine)
        #: The active library format. It starts as that of a new cluster.
        self.format = self.store.facts.requested_format or self.store.format
        self._version = 1 if self.machine is None else self.machine.interface.version

    async def apply(self, command: bytes, applied: Applied) -> bytes:
        """Applies a command, after a datastore has run it as a leader would. Exceptions from the store propagate."""
        if self.machine is not None:
            command = self.machine.entry_for(command, applied.time, self._version, self.format)
        return await apply_command(self.store, command, placed(self._version, False, self.format)(*applied))

    def stops_node(self, error: BaseException) -> bool:
        """Whether this exception from `apply` would stop a node."""
        return is_node_fault(error) if self.machine is None else self.machine.stops_node(error)

    async def check_shared_objects(self) -> None:
        """Looks for objects that a class's state holds twice, as a node does before a snapshot."""
        if self.machine is not None:
            await check_shared_objects(self.machine.state, self.finder.findings)

    def shown(self, answer: bytes) -> str:
        """Formats the result of a command."""
        return repr(answer if self.machine is None or not answer else decode_with_zones(answer))

    def warnings(self) -> list[str]:
        """Returns what a node would have logged about mistakes in the class."""
        return self.finder.findings.texts()

    def ask(self, query: str, arguments: bytes, path: bytes = b"") -> None:
        """Runs a query on a `Replicated` object, or on its part at `path`."""
        assert self.machine is not None
        state = self.machine.state
        if path:
            target = ResolvedPath(self.machine.interface, path)
            signature = signature_of(getattr(target.part.cls, query))
            self.machine.of_part(target, signature, None).run(state, arguments)
            return
        signature_of(getattr(type(state), query)).run(state, arguments)

    async def state(self) -> State:
        """Returns the state as text, by path. For a byte-level store, only the snapshot is available."""
        if self.machine is not None:
            interface = self.machine.interface
            inactive = {(cls, name) for cls, name, _, _ in inactive_fields(interface)}
            return state_of_object(self.machine.state, interface.name, inactive)
        return {"its snapshot": repr(await self.snapshot())}

    async def digest(self) -> bytes:
        """Hashes the state of a `Replicated` object as nodes do when they compare theirs (S25)."""
        assert self.machine is not None
        return await self.machine.whole_digest()

    async def snapshot(self) -> bytes:
        return await snapshot_of(self.store)

    async def restore(self, chunks: Iterable[bytes]) -> None:
        """Restores the store from snapshot chunks, as a node does at startup."""
        await restore_snapshot(self.store, chunks)

    async def must_be_empty(self) -> None:
        """Raises `InvalidArgument` if a durable store has found existing state on disk, which may be the application's
        real data."""
        index = self.store.open() if self.store.is_durable else 0
        if await index if inspect.isawaitable(index) else index:
            raise InvalidArgument(
                f"{self._class_name} persists its own state, and already has data; pass a factory that "
                "creates it with a new file each time"
            )

    # ---- versions (S22) ----------------------------------------------------------------------------------------------

    def versions(self) -> tuple[int, int]:
        """Returns the active version, and the newest one that the class supports."""
        assert self.machine is not None
        return self.machine.interface.version, max(self.machine.interfaces)

    async def upgrade(self) -> str:
        """Activates the newest version, as a cluster running only this code would. Returns the reason if that fails."""
        assert self.machine is not None
        for version, obstacle in self.machine.facts.obstacles.items():
            if version > self.machine.interface.version:
                return obstacle

        newest = max(self.machine.interfaces)
        if self.machine.interface.version < newest and newest in self.machine.facts.rehearsed_versions:
            obstacle, failure = await rehearse_upgrade(self.machine, newest, self.machine.format)
            return obstacle or ("" if failure is None else text_of(failure))
        try:
            await self.machine.upgrade(newest, self.machine.state.raft.index + 1, self.machine.format)
        except Exception as error:
            return text_of(error)
        return ""
