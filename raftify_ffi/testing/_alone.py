"""Drives a state machine without a node, passing it commands and snapshots as a node would."""

from __future__ import annotations

import hashlib
import inspect
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import suppress
from typing import Any

from msgspec import msgpack

from .._apply.byte_store import inspect_store
from .._apply.replies import text_of
from .._errors import InvalidArgument
from .._model.store import Applied, placed
from .._model.store_interface import Batch
from .._replicated.api.classes import ResolvedPath, signature_of
from .._replicated.api.nodes import inactive_fields, machine_of
from ._states import State, snapshot_of, state_of_object


class Alone:
    """A `Replicated` object, or a store with `apply`, `snapshot` and `restore`."""

    def __init__(self, store: Any, version: int = 0) -> None:
        """`version` is the active version. It defaults to the class's own for a `Replicated` object, and to 1 for a
        byte-level store."""
        self._class_name = type(store).__name__
        self.machine = machine_of(store)
        self.store = self.machine or inspect_store(store)
        self._requested_format = self.store.facts.requested_format or self.store.format
        #: The active library format. It starts as that of a new cluster.
        self.format = self._requested_format
        self._version = version or (1 if self.machine is None else self.machine.interface.version)

    async def apply(self, command: bytes, applied: Applied) -> bytes:
        """Applies a command. Exceptions from the store propagate."""
        apply = self.store.begin_batch(Batch.of((command, placed(self._version, False, self.format)(*applied))))
        answer = (apply if callable(apply) else await apply)(command)
        if inspect.isawaitable(answer):
            answer = await answer
        return b"" if answer is None else bytes(answer)

    def shown(self, answer: bytes) -> str:
        """Formats the result of a command."""
        return repr(answer if self.machine is None or not answer else msgpack.decode(answer))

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
            interface = self.machine.interface if self.machine.has_begun else self.machine.interfaces[self._version]
            inactive = {(cls, name) for cls, name, _, _ in inactive_fields(interface)}
            return state_of_object(self.machine.state, interface.name, inactive)
        return {"its snapshot": repr(await self.snapshot())}

    async def digest(self) -> bytes:
        """Hashes the state of a `Replicated` object as nodes do when they compare theirs (S25)."""
        assert self.machine is not None
        hasher = hashlib.sha256()
        cursor = b""
        while True:
            digest = await self.machine.digest(cursor)
            for part in digest.parts or ():
                hasher.update(part.hash)
            cursor = digest.next
            if not cursor:
                return hasher.digest()

    async def snapshot(self) -> bytes:
        return await snapshot_of(self.store)

    async def restore(self, chunks: Iterable[bytes]) -> None:
        """Restores the store from snapshot chunks, as a node does at startup."""
        await self.store.restore_chunks(_Chunks(chunks))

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

    def lacks(self, version: int) -> str:
        """Returns why a node running this code would reject calls in `version`, or `""` if it would not."""
        known = [number for number, _ in self.store.facts.supported_versions] or [1]
        if version in known:
            return ""
        return (
            f"version {version} of the state machine is active, but this application only supports "
            f"{', '.join(map(str, known))}"
        )

    async def enter(self, index: int, version: int) -> str:
        """Activates the version that an entry sets, as a node does. Returns why a node would stop here, or `""`."""
        if reason := self.lacks(version):
            return reason
        self._version = version
        # A failed upgrade fails on every node, and leaves the state unchanged.
        with suppress(Exception):
            await self.store.upgrade(version, index, self.format)
        return ""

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
        try:
            format = max(self.format, self._requested_format, *self.machine.facts.activation_formats.values())
            await self.machine.upgrade(max(self.machine.interfaces), self.machine.state.raft.index + 1, format)
        except Exception as error:
            return text_of(error)
        return ""


class _Chunks:
    """Snapshot chunks as `restore_chunks` receives them, usable with both `for` and `async for`."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = chunks

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._chunks)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for chunk in self._chunks:
            yield chunk
