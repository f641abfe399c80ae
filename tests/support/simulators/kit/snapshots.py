"""Snapshots that are still being written while commands are applied. None of those commands may leak into them."""

import random
from collections.abc import AsyncIterator
from itertools import zip_longest

from .cluster import run_now


async def _rest_of(chunks: AsyncIterator[bytes]) -> list[bytes]:
    return [chunk async for chunk in chunks]


class SlowSnapshot:
    """Begins a snapshot, writes it between the next commands, and compares it with one that was written at once."""

    def __init__(self, world) -> None:
        self.world, machine = world, world.cluster.nodes[0].machine
        # With its own random numbers, a snapshot does not change the rest of the run.
        self._random = random.Random(f"snapshot {world.profile.seed} {world.now}")
        self._chunks_per_command = self._random.choice([0, 0, 1, 4])
        self._expected = run_now(_rest_of(run_now(machine.snapshot())))
        self._chunks, self._written = run_now(machine.snapshot()), []
        world.trace("a snapshot begins")
        world.cluster.after_change.append(self._advance)

    def _advance(self) -> None:
        for _ in range(self._random.randint(0, self._chunks_per_command)):
            if (chunk := run_now(self._next_chunk())) is not None:
                self._written.append(chunk)

    async def _next_chunk(self) -> bytes | None:
        return await anext(self._chunks, None)

    def finish(self) -> None:
        self.world.cluster.after_change.remove(self._advance)
        for chunk, expected in zip_longest(self._written + run_now(_rest_of(self._chunks)), self._expected):
            assert chunk == expected, f"a later command has leaked into a snapshot: {chunk} was {expected}"
