"""Commands that the native client repeats on its own thread, which does not need the GIL."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

from .._calls.routes import Route
from .._errors import RaftError


class Schedule(NamedTuple):
    """The seconds until the first repetition, between two of them, and until the end."""

    delay: float
    interval: float
    duration: float


class Repeat(Protocol):
    """An idempotent command that is repeated until its schedule ends, or until this object is dropped."""

    def latest(self) -> tuple[float, bytes] | None:
        """Returns the last applied repetition: the seconds from the start until it was sent, and its result."""


class Repeater[T]:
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
