"""The clients of the matrix of healthy clusters. They also run on release 0.6.0.

healthy_clients.py ADDRS CONDITION…   prints `ready`, writes from its first line of input to its second, and prints JSON
healthy_clients.py ADDRS --die        sends writes, prints `sent`, and waits to be killed
"""

import asyncio
import json
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from time import monotonic

from healthy_node import Work

from raftify_ffi import Overloaded, RaftError, RaftServiceClient, RaftTimeout

SETUP_TIMEOUT_S = 120
STEADY_RATE = 100
COSTLY_WRITE_S = 0.003
SEQUENTIAL_PAUSE_S = 0.02
BURST_SIZE = 500
IDLE_S = 0.7
SHORT_DEADLINE_S = 0.2
SHORT_DEADLINE_RATE = 20
SLOW_COMMAND_S = 0.3
SLOW_COMMAND_INTERVAL_S = 2
DYING_WRITES = 200


class Clients:
    """Each public coroutine is the work of one client."""

    def __init__(self) -> None:
        self.is_running = True
        #: The number of acknowledged writes with the default deadline, by kind.
        self.succeeded: Counter[str] = Counter()
        #: The messages of the others.
        self.rejected: list[str] = []
        self.other_errors: list[str] = []
        self.single_seconds: list[float] = []
        self.burst_seconds: list[float] = []

    async def _write(self, client: RaftServiceClient, kind: str, cost: float = 0.0) -> None:
        try:
            await client.call(Work.write, cost)
        except RaftError as error:
            was_held = isinstance(error, RaftTimeout) and error.committed is False
            errors = self.rejected if was_held or isinstance(error, Overloaded) else self.other_errors
            errors.append(str(error))
        else:
            self.succeeded[kind] += 1

    async def _on_schedule(self, rate: float, write: Callable[[], Awaitable[None]]) -> None:
        """Starts writes whether or not earlier ones were answered."""
        writes = []
        due = monotonic()
        while self.is_running:
            writes.append(asyncio.ensure_future(write()))
            due += 1 / rate
            await asyncio.sleep(due - monotonic())
        await asyncio.gather(*writes)

    async def _time_after_idling(self, client: RaftServiceClient, kind: str, writes: int) -> float:
        await asyncio.sleep(IDLE_S)
        began = monotonic()
        await asyncio.gather(*(self._write(client, kind) for _ in range(writes)))
        return monotonic() - began

    async def steady(self, client: RaftServiceClient) -> None:
        await self._on_schedule(STEADY_RATE, lambda: self._write(client, "steady"))

    async def costly(self, client: RaftServiceClient) -> None:
        await self._on_schedule(STEADY_RATE, lambda: self._write(client, "steady", COSTLY_WRITE_S))

    async def sequential(self, client: RaftServiceClient) -> None:
        while self.is_running:
            await self._write(client, "sequential")
            await asyncio.sleep(SEQUENTIAL_PAUSE_S)

    async def bursts(self, client: RaftServiceClient) -> None:
        while self.is_running:
            self.single_seconds.append(await self._time_after_idling(client, "single", 1))
            self.burst_seconds.append(await self._time_after_idling(client, "burst", BURST_SIZE))

    async def slow_commands(self, client: RaftServiceClient) -> None:
        await self._on_schedule(1 / SLOW_COMMAND_INTERVAL_S, lambda: self._write(client, "slow", SLOW_COMMAND_S))

    async def short_deadlines(self, client: RaftServiceClient) -> None:
        async def write() -> None:
            with suppress(RaftError):
                await client.within(SHORT_DEADLINE_S).call(Work.write)

        await self._on_schedule(SHORT_DEADLINE_RATE, write)


async def write_until_told(addrs: list[str], conditions: list[str]) -> None:
    clients = Clients()
    if "bursts" in conditions:  # other writes would leave no idle time
        roles = [clients.bursts]
    else:
        roles = [clients.costly if "costly" in conditions else clients.steady, clients.sequential]
    if "short-deadlines" in conditions:
        roles += [clients.slow_commands, clients.short_deadlines]

    async with AsyncExitStack() as stack:
        connections = [await stack.enter_async_context(RaftServiceClient.connect(*addrs)) for _ in roles]
        await asyncio.gather(*(client.within(SETUP_TIMEOUT_S).call(Work.write) for client in connections))
        print("ready", flush=True)

        await asyncio.to_thread(sys.stdin.readline)
        began = monotonic()
        writing = asyncio.gather(*(role(client) for role, client in zip(roles, connections)))
        await asyncio.to_thread(sys.stdin.readline)
        clients.is_running = False
        seconds = monotonic() - began
        await writing

    report = {
        "seconds": seconds,
        "succeeded": clients.succeeded,
        "rejected": clients.rejected,
        "other_errors": clients.other_errors,
        "single_seconds": clients.single_seconds,
        "burst_seconds": clients.burst_seconds,
    }
    print("report:", json.dumps(report), flush=True)


async def write_until_killed(addrs: list[str]) -> None:
    async with RaftServiceClient.connect(*addrs) as client:
        calls = client.within(SETUP_TIMEOUT_S)
        # The costly command keeps the later ones waiting.
        costs = [0.0, SLOW_COMMAND_S, *[0.0] * DYING_WRITES]
        writes = [asyncio.ensure_future(calls.call(Work.write, cost)) for cost in costs]
        await asyncio.wait(writes, return_when=asyncio.FIRST_COMPLETED)
        print("sent", flush=True)
        await asyncio.Future()


if __name__ == "__main__":
    addresses, arguments = sys.argv[1].split(","), sys.argv[2:]
    asyncio.run(write_until_killed(addresses) if arguments == ["--die"] else write_until_told(addresses, arguments))
