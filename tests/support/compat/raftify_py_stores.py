"""Helpers that the `test_compat.py` files share."""

import errno

from raftify_ffi.compat import (
    AbstractLogEntry,
    AbstractStateMachine,
)


class SetCommand(AbstractLogEntry):
    def __init__(self, key: str, value: str) -> None:
        self.key, self.value = key, value

    def encode(self) -> bytes:
        return f"{self.key}={self.value}".encode()

    @classmethod
    def decode(cls, packed: bytes) -> SetCommand:
        return cls(*packed.decode().split("=", 1))


class HashStore(AbstractStateMachine):
    def __init__(self) -> None:
        self.data: dict[str, str] = {}

    async def apply(self, message: bytes) -> bytes:
        command = SetCommand.decode(message)
        if command.key == "broken":
            raise OSError(errno.ENOSPC, command.value)
        self.data[command.key] = command.value
        return message

    async def snapshot(self) -> bytes:
        return b"\n".join(SetCommand(*pair).encode() for pair in self.data.items())

    async def restore(self, snapshot: bytes) -> None:
        self.data = dict(line.decode().split("=", 1) for line in snapshot.splitlines())


class Log:
    """A logger with the methods of `AbstractLogger` that does not inherit from it."""

    def __init__(self, lacks: str = "") -> None:
        self.said: list[tuple[str, str]] = []
        for level in {"trace", "debug", "info", "warn", "error", "fatal"} - {lacks}:
            setattr(self, level, lambda text, level=level: self.said.append((level, text)))
