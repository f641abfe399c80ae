"""A cluster whose machines are replaced one by one, each by a node with a new id and a new address."""

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Literal

from raftify_ffi import Raft
from support.harness import free_addrs, nodes_at, quick_config, wait_settled

#: What happens to the old node: it keeps running after its removal, or it stops after or before that.
Fate = Literal["keeps running", "stops", "fails first"]


class Machines:
    def __init__(self, members: list[Raft[Any]], build: Callable[..., Raft[Any]], stack: AsyncExitStack) -> None:
        #: The oldest comes first.
        self.members = members
        self._build, self._stack = build, stack

    async def start_unjoined(self) -> Raft[Any]:
        node_id, (addr,) = self.members[-1].node_id + 1, free_addrs(1)
        peers = {member.node_id: member.addr for member in self.members}
        return await self._stack.enter_async_context(self._build(node_id, addr, peers))

    async def add(self) -> Raft[Any]:
        new = await self.start_unjoined()
        await self.members[-1].members.add(new.node_id, new.addr)
        self.members.append(new)
        await wait_settled(self.members)
        return new

    async def remove_oldest(self, fate: Fate) -> Raft[Any]:
        old = self.members.pop(0)
        if fate == "fails first":
            await old.close()
            await wait_settled(self.members)
        await self.members[-1].members.remove(old.node_id)
        await wait_settled(self.members)
        if fate == "stops":
            await old.close()
        return old

    async def restart(self, member: Raft[Any]) -> None:
        """Starts a member that the test has closed."""
        restarted = await self._stack.enter_async_context(self._build(member.node_id, member.addr, {}))
        self.members[self.members.index(member)] = restarted


@asynccontextmanager
async def machines(
    directory: Path, store: Callable[[int], Any], count: int, **settings: Any
) -> AsyncIterator[Machines]:
    """Runs a cluster. `store` returns the store for a node id."""

    def build(node_id: int, addr: str, peers: dict[int, str]) -> Raft[Any]:
        return Raft.build(node_id, addr, store(node_id), quick_config(directory, **settings), peers)

    peers = dict(enumerate(free_addrs(count), start=1))
    async with nodes_at(directory, peers, store, **settings) as initial, AsyncExitStack() as stack:
        yield Machines(list(initial), build, stack)
