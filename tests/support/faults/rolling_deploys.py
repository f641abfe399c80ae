"""Three members that are started anew with other programs, while clients go on."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from raftify_ffi import LeadershipLost, MembershipError, Raft, RaftError
from support.harness import elect, free_addrs, quick_config, wait_settled
from support.polling import TIMEOUT


class Nodes:
    def __init__(self, directory: Path, **settings: Any) -> None:
        self.peers = dict(enumerate(free_addrs(3), start=1))
        self.rafts: dict[int, Raft[Any]] = {}
        self._directory, self._settings = directory, settings

    async def start(self, number: int, program: Callable[[], Any]) -> Raft[Any]:
        if number in self.rafts:
            await self.rafts[number].close()
        raft = Raft.build(
            number, self.peers[number], program(), quick_config(self._directory, **self._settings), self.peers
        )
        self.rafts[number] = raft
        await raft.run()
        return raft

    async def deploy(self, program: Callable[[], Any]) -> None:
        """A rolling deploy."""
        for number in self.peers:
            await self.start(number, program)
            await wait_settled(list(self.rafts.values()))


@asynccontextmanager
async def three(directory: Path, program: Callable[[], Any], **settings: Any) -> AsyncIterator[Nodes]:
    nodes = Nodes(directory, **settings)
    async with AsyncExitStack() as stack:
        await asyncio.gather(*(nodes.start(number, program) for number in nodes.peers))
        stack.push_async_callback(lambda: asyncio.gather(*(raft.close() for raft in nodes.rafts.values())))
        await elect(list(nodes.rafts.values()))
        yield nodes


async def switched(raft: Raft[Any], version: int = 2) -> None:
    """Sets the version as soon as every member has told that it knows it."""
    while True:
        try:
            return await raft.set_version(version)
        except MembershipError as error:
            if "not support version" not in str(error) and "version is unknown" not in str(error):
                raise
            await asyncio.sleep(0.05)


@asynccontextmanager
async def load(nodes: Nodes, send: Callable[[Raft[Any], int], Awaitable[Any]]) -> AsyncIterator[list[int]]:
    """Sends numbered commands to all members, one after the other for each. Yields the numbers of those
    that were acknowledged."""
    done: list[int] = []
    ended = False

    async def client(node: int) -> None:
        number = node
        while not ended:
            number += 10
            with suppress(RaftError):
                await send(nodes.rafts[node], number)
                done.append(number)
            await asyncio.sleep(0.002)

    clients = [asyncio.ensure_future(client(node)) for node in nodes.peers]
    try:
        yield done
    finally:
        ended = True
        await asyncio.gather(*clients)


async def result_of(raft: Raft[Any], command: bytes) -> bytes:
    """Proposes a command that may run twice. A member that skips its entry by installing a snapshot has no result."""
    while True:
        try:
            return await raft.propose(command, timeout=TIMEOUT)
        except LeadershipLost as error:
            if "installed a snapshot" not in str(error):
                raise
