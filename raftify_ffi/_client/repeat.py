"""Commands that the native client repeats on its own thread, which does not need the GIL."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

from .._calls.routes import Route
from .._errors import RaftError
from .._ffi.library import call, ffi, lib
from .._ffi.pointer import Pointer

T = TypeVar("T")

_MAX_MS: Final = 1 << 62


class Schedule(NamedTuple):
    """The seconds until the first repetition, between two of them, and until the end."""

    delay: float
    interval: float
    duration: float


class Repeat(Protocol):
    """An idempotent command that is repeated until its schedule ends, or until this object is dropped."""

    def latest(self) -> tuple[float, bytes] | None:
        """Returns the last applied repetition: the seconds from the start until it was sent, and its result."""


class NativeRepeat:
    """A `Repeat` of the engine's client. Any thread may use it."""

    def __init__(self, client: Pointer, command: bytes, schedule: Schedule) -> None:
        slot = ffi.new("raftify_repeat **")
        delay, interval, duration = (int(min(seconds * 1000, _MAX_MS)) for seconds in schedule)
        client.call(lib.raftify_repeat_new, command, len(command), delay, interval, duration, slot)
        self._raw = ffi.gc(slot[0], lib.raftify_repeat_free)

    def latest(self) -> tuple[float, bytes] | None:
        sent_after_ms, size = ffi.new("int64_t *"), ffi.new("size_t *")
        while True:
            buffer = ffi.new("uint8_t[]", size[0])
            call(lib.raftify_repeat_latest, self._raw, sent_after_ms, buffer, len(buffer), size)
            if size[0] <= len(buffer):
                return None if sent_after_ms[0] < 0 else (sent_after_ms[0] / 1000, bytes(buffer[0 : size[0]]))


class Repeater(Generic[T]):
    """Repeats the calls of one typed command."""

    def __init__(self, route: Route, repeat: Callable[[bytes, Schedule], Repeat]) -> None:
        self._route, self._repeat = route, repeat

    def start(self, arguments: tuple[Any, ...], schedule: Schedule) -> Repeat:
        route = self._route
        return self._repeat(route.prefix + route.write(arguments, {}) + route.suffix, schedule)

    def latest(self, repeat: Repeat) -> tuple[float, T] | None:
        """Like `Repeat.latest`, but decodes the result. Returns None if the call was refused."""
        with suppress(RaftError):
            if (latest := repeat.latest()) is not None:
                return latest[0], self._route.result(latest[1])
        return None
