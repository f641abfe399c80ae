"""Drives a `Replicated` class as a node does, without a cluster."""

from collections.abc import AsyncIterator, Callable
from typing import Any, cast

from msgspec import msgpack

from raftify_ffi import Replicated, command
from raftify_ffi._model.store import placed
from support.compat.private_names import DeterministicMachine, call_in_format, head_of, row, signature_of


def as_older_release(state: bytes) -> bytes:
    """Returns a state without the keys of its head that release 5ebaf16 does not write."""
    head = head_of(state)
    old = {key: head[key] for key in ("class", "version", "fields", "commands", "index", "time")}
    return row(msgpack.encode(["raftify", 1, old])) + state[5 + int.from_bytes(state[1:5], "big") :]


class Replica:
    """One node's state machine. With `legacy`, an older release has bootstrapped its cluster."""

    def __init__(self, make: Callable[[], Replicated], *, format: int = 2, legacy: bool = False) -> None:
        self.format = format
        self._make = make
        self._index = 0
        self.machine = self._new_machine()
        # Some programs also run this on older releases, which have the entry in `first`.
        entry = getattr(self.machine, "first", None) or self.machine.bootstrap.entry
        self.apply(as_older_release(entry) if legacy else entry)

    def _new_machine(self) -> DeterministicMachine:
        return DeterministicMachine(self._make())

    @property
    def state(self) -> Any:
        return self.machine.state

    def apply(self, entry: bytes) -> bytes:
        self._index += 1
        applied = placed(self.machine.interface.version, False, self.format)(self._index, 1, float(self._index))
        return self.machine.apply(entry, applied)

    def encode(self, method: Any, *arguments: Any) -> bytes:
        entry = self.machine.interface.beginning(method.name) + signature_of(method).write(arguments, {})
        return call_in_format(entry, self.format)

    def call(self, method: Any, *arguments: Any) -> Any:
        return signature_of(method).result(self.apply(self.encode(method, *arguments)))

    async def upgrade(self, version: int) -> None:
        self._index += 1
        await self.machine.upgrade(version, self._index, self.format)

    async def snapshot(self) -> bytes:
        return b"".join([piece async for piece in cast("AsyncIterator[bytes]", await self.machine.snapshot())])

    async def restart(self, release: Callable[[], Replicated] | None = None) -> None:
        snapshot = await self.snapshot()
        self._make = release or self._make
        self.machine = self._new_machine()
        self.machine.restore(snapshot)


def holder_of(annotation: Any) -> Any:
    """Returns a class that stores, takes and returns values of this type."""

    def initialize(self: Any) -> None:
        self.values = {}

    def put(self: Any, value: Any) -> None:
        self.values["a"] = value

    def get(self: Any) -> Any:
        return self.values["a"]

    put.__annotations__ = {"value": annotation, "return": None}
    get.__annotations__ = {"return": annotation}
    body = {"__init__": initialize, "put": command(put), "get": command(get)}
    return type("Holder", (Replicated,), {"__annotations__": {"values": dict[str, annotation]}, **body})
