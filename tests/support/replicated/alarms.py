"""Helpers that the `test_alarms.py` files share."""

import asyncio

from raftify_ffi import Replicated, Timed, command, query
from support.harness import LoopCluster


class Guests(Timed):
    """Guests leave after a while, and are written down in the order in which they leave."""

    there: dict[str, float]
    gone: list[str]

    def __init__(self) -> None:
        super().__init__()
        self.there, self.gone = {}, []

    @command
    def come(self, name: str, seconds: float) -> None:
        self.there[name] = seconds
        self.alarms.set(name, seconds)

    @command
    def leave(self, name: str) -> None:
        del self.there[name]
        self.alarms.cancel(name)

    @command
    def set_stray_alarm(self, name: str, seconds: float) -> None:
        self.alarms.set(name, seconds)  # for a guest who is not there

    def on_alarm(self, name: str) -> None:
        del self.there[name]
        self.gone.append(name)

    @query
    def left(self) -> list[str]:
        return self.gone


class House(Replicated):
    rooms: int
    guests: Guests

    def __init__(self) -> None:
        self.rooms, self.guests = 1, Guests()


async def have_left(cluster: LoopCluster[House], names: list[str]) -> None:
    """Waits until these guests have left, and no others."""
    while (left := await cluster.at("guests").call(Guests.left)) != names:
        assert left == names[: len(left)]
        await asyncio.sleep(0.01)
