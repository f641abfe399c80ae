"""Connects commands to the kit of a cluster that `raftify_cli serve` runs."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final

from .._model.url import is_url
from . import _cluster
lazy from .. import kit
lazy from ..kit import Shared

#: The seconds within which a node has to accept the first connection.
_CONNECT_TIMEOUT_S: Final = 5.0


@asynccontextmanager
async def connected(addr: str) -> AsyncIterator[Shared]:
    """Connects to the kit. Nodes that are down stay in the list, because they may return while a command runs."""
    addrs = _cluster.split_addrs([addr])
    alive = await _cluster.first_alive(addrs, _CONNECT_TIMEOUT_S)
    targets = [addr] if is_url(addr) else dict.fromkeys([*alive, *addrs])
    async with kit.connect(*targets, **_cluster.chosen_credentials().arguments()) as shared:
        yield shared


def ask[T](addr: str, work: Callable[[Shared], Awaitable[T]]) -> T:
    """Runs `work` on the kit, and returns its result."""

    async def run() -> T:
        async with connected(addr) as shared:
            return await work(shared)

    with _cluster.on_service():
        return asyncio.run(run())
