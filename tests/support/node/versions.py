"""Helpers that the `test_versions.py` files share."""

import json

from raftify_ffi import (
    Applied,
)


class Before:
    """The program before the deploy, which has never heard of versions."""

    def __init__(self) -> None:
        self.lines: list[list[str | int]] = []

    def apply(self, command: bytes) -> bytes:
        self.lines.append([command.decode(), 1])
        return b"1"

    def snapshot(self) -> bytes:
        return json.dumps(self.lines).encode()

    def restore(self, snapshot: bytes) -> None:
        self.lines = json.loads(snapshot)


class After(Before):
    """The program of the deploy. Its commands come to something else in version 2."""

    applies_versions: tuple[int, ...] = (1, 2)

    def apply(self, command: bytes, applied: Applied) -> bytes:  # type: ignore[override]
        self.lines.append([command.decode(), applied.version])
        return str(applied.version).encode()
