"""The value of the pytest fixture `raft_cluster`."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any, TypeVar

from ._cluster import Cluster

S = TypeVar("S")


class RaftClusters:
    """The value of the `raft_cluster` pytest fixture. It starts clusters, which are closed when the test ends."""

    def __init__(self) -> None:
        self._stack = AsyncExitStack()

    async def __call__(self, store: Callable[..., S], nodes: int = 3, **settings: Any) -> Cluster[S]:
        """Starts a cluster: `cluster = await raft_cluster(Accounts, nodes=3)`. The arguments are those of `Cluster`."""
        log_dir = tempfile.mkdtemp(prefix="raft-cluster-")
        self._stack.callback(shutil.rmtree, log_dir, ignore_errors=True)
        return await self._stack.enter_async_context(Cluster(store, log_dir, nodes, **settings))

    async def close(self) -> None:
        """Closes all the clusters."""
        await self._stack.aclose()
