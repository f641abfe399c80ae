"""The checks that all watches share: they yield only real values, in order and without repeats, and they keep up."""

import asyncio
from collections.abc import AsyncIterator, Callable

from raftify_ffi import PermissionDenied

from .network import RETRY_S
from .world import Client, World

#: How long an undisturbed watcher may have an outdated value: a fixed time, plus this many delays of the network.
MAX_LAG_S, MAX_LAG_LATENCIES = 2.5, 40


class Watcher:
    """Follows a watch for the rest of the run. `expected` returns a copy of the model's current value."""

    def __init__(
        self, world: World, client: Client, what: str, values: AsyncIterator[object], expected: Callable[[], object]
    ) -> None:
        self.world, self.client, self.what, self._expected = world, client, what, expected
        #: The model's values from the last one that was seen, each with the time at which it began.
        self._history = [(world.now, expected())]
        self._seen: object = NotImplemented
        world.cluster.after_change.append(self._record)
        world.settled.append(self._is_current)
        client.spawn(self._follow(values))

    async def _follow(self, values: AsyncIterator[object]) -> None:
        while True:
            try:
                value = await anext(values)
            except PermissionDenied:
                await asyncio.sleep(RETRY_S)
                continue
            self.world.trace("%s sees %s of %s", self.client.name, value, self.what)
            recent = [one for _, one in self._history]
            assert value in recent, f"the watch of {self.what} has gone back in time, or has seen a part of a write"
            assert value != self._seen, f"the watch of {self.what} has repeated a value"
            self._history, self._seen = self._history[recent.index(value) :], value

    def _record(self) -> None:
        if self.client.is_killed:
            return
        if not self._is_current():
            matches = [at for at, (_, value) in enumerate(self._history) if value == self._seen]
            outdated_at = self._history[matches[-1] + 1 if matches else 0][0]
            if self.world.now > outdated_at + MAX_LAG_S + MAX_LAG_LATENCIES * self.world.profile.max_latency:
                assert self.client.was_disturbed_since(outdated_at - MAX_LAG_S), f"the watch of {self.what} is stuck"
        if (value := self._expected()) != self._history[-1][1]:
            self._history.append((self.world.now, value))

    def _is_current(self) -> bool:
        return self.client.is_killed or self._seen == self._history[-1][1]
