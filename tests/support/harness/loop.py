"""The back end for nodes in the test's event loop: the public `Cluster`, with the profile, and steps that settle."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from raftify_ffi import Config, Raft, Status
from raftify_ffi.testing import Cluster, Node
from support.polling import TIMEOUT

from . import reports
from .profile import quick_config
from .settled import Settling


async def wait_settled[S](rafts: Sequence[Raft[S]], timeout: float = TIMEOUT) -> Raft[S]:
    """Waits until the nodes that a test has built itself are settled, and returns the leader. It skips closed nodes."""
    leader = await _poll(Settling(timeout), lambda: [raft.status for raft in rafts if not raft.is_finished()])
    return next(raft for raft in rafts if raft.node_id == leader.node_id and not raft.is_finished())


async def _poll(settling: Settling, statuses: Callable[[], list[Status]]) -> Status | None:
    while not settling.is_over(statuses()):
        await asyncio.sleep(0.01)
    return settling.leader


class LoopNode[S](Node[S]):
    """A node whose steps return a settled cluster, unless `settle` is false or no majority is left."""

    _cluster: LoopCluster[S]

    async def start(self, *, settle: bool = True) -> None:
        await super().start()
        await self._cluster._after_step(settle)

    async def stop(self, *, settle: bool = True) -> None:
        await super().stop()
        await self._cluster._after_step(settle)

    async def kill(self, *, settle: bool = True) -> None:
        await super().kill()
        await self._cluster._after_step(settle)

    async def restart(self, *, settle: bool = True) -> None:
        if self.is_running:
            await self.kill(settle=False)
        await self.start(settle=settle)

    async def reset_connections(self) -> None:
        """Closes the node's connections to peers and clients, which may reconnect. Bytes in flight are lost."""
        await self._cluster._links.drop(self.id)

    @asynccontextmanager
    async def refusing_new_connections(self) -> AsyncIterator[None]:
        """Keeps the open connections. So a new client has to reach this node through another one."""
        links = self._cluster._links

        async def stop_listening() -> None:
            links._servers.pop(self.id).close()

        async def listen(address: tuple[str, int]) -> None:
            links._sockets[self.id] = socket.create_server(address)
            await links._listen(self.id)

        address = links._sockets[self.id].getsockname()
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(stop_listening(), links._loop))
        try:
            yield
        finally:
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(listen(address), links._loop))


class LoopCluster[S](Cluster[S]):
    """Takes the arguments of `Cluster`. With `settle=False`, entering it waits only for a leader."""

    def __init__(
        self, store: Callable[..., S], directory: Path | str, nodes: int = 3, *, settle: bool = True, **settings: Any
    ) -> None:
        super().__init__(store, directory, nodes, **settings)
        self._nodes = {node_id: LoopNode(self, node_id) for node_id in self._nodes}
        self._settles_at_start = settle

    def _log_dir(self, node_id: int) -> Path | str:
        """A subclass can give each node its own disk."""
        return self._directory

    def _config(self, node_id: int) -> Config:
        return quick_config(self._log_dir(node_id), listen_addr=f"127.0.0.1:{self._ports[node_id]}", **self._settings)

    async def __aenter__(self) -> LoopCluster[S]:
        reports.open_clusters.append(self)
        await super().__aenter__()
        return self

    async def close(self) -> None:
        if self in reports.open_clusters:
            reports.open_clusters.remove(self)
            reports.closed_clusters.append(self.describe())
        await super().close()

    async def start(self, *, settle: bool | None = None) -> None:
        """Starts every stopped node. `settle` defaults to the constructor's."""
        starting = [node.start(settle=False) for node in self.nodes if not node.is_running]
        for outcome in await asyncio.gather(*starting, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
        await self._elect()
        await self._after_step(self._settles_at_start if settle is None else settle)

    async def restart_all(self) -> None:
        await asyncio.gather(*(node.kill(settle=False) for node in self.nodes if node.is_running))
        await self.start()
        await self.settle()

    async def transfer(self, to: Node[S] | None = None, *, settle: bool = True) -> None:
        """Makes a node the leader, by default the most up-to-date follower."""
        leader = await self.wait_settled()
        if leader is not to:
            await leader.raft.transfer_leader(to.id if to else None, timeout=TIMEOUT)
        await self._after_step(settle)

    async def wait_settled(self, timeout: float = TIMEOUT) -> LoopNode[S]:
        """Returns the leader of the settled cluster. Unlike `settle()`, it also returns while clients write."""
        leader = await _poll(Settling(timeout), self._statuses)
        return self[leader.node_id]

    async def _after_step(self, settle: bool) -> None:
        if settle:
            await _poll(Settling(needs_leader=False), self._statuses)

    def _statuses(self) -> list[Status]:
        """During a partition, only its largest side can settle."""
        running = [node for node in self.nodes if node.is_running]
        sides = [[other for other in running if self._links.are_linked(node.id, other.id)] for node in running]
        return [node.status for node in max(sides, key=len, default=[])]

    def describe(self) -> str:
        return "\n".join(
            f"node {node.id}: not started" if node._raft is None else reports.describe_status(node.status)
            for node in self.nodes
        )
