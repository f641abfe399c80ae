"""Drives the applier without a node."""

import struct

from raftify_ffi._ffi.library import ffi
from raftify_ffi._ffi.node import NativeNode
from raftify_ffi._model.store_requests import ApplyRequest

ENTRY = struct.Struct("=QQQQIIQ")


class Clock:
    now = 100.0

    def monotonic(self) -> float:
        return self.now


class Node(NativeNode):
    """Stands for the library. It only accepts calls."""

    def __init__(self) -> None:
        super().__init__(ffi.NULL, lambda _: None, 1, "node 1")

    def _call(self, *_: object) -> None:
        pass

    def _call_keeping_gil(self, *arguments: object) -> None:
        self._call(*arguments)


class Store:
    """A store whose commands say how many microseconds they take to apply."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.applied = 0
        self.seconds = 0.0

    def apply(self, command: bytes) -> None:
        (micros,) = struct.unpack("<I", command)
        self.applied += 1
        self.seconds += micros / 1e6
        self.clock.now += micros / 1e6

    def snapshot(self) -> bytes:
        return b""

    def restore(self, snapshot: bytes) -> None:
        raise NotImplementedError


def batch(micros: list[int]) -> ApplyRequest:
    places = range(1, len(micros) + 1)
    start = len(micros) * ENTRY.size
    table = b"".join(ENTRY.pack(at, 1, 0, start + 4 * (at - 1), 4, 0, 0) for at in places)
    return ApplyRequest(1, len(micros), table + struct.pack(f"<{len(micros)}I", *micros))
