"""`on`: what programs share, on a node or a client that a program has already."""

from __future__ import annotations

from typing import Any, overload

from .._client.blocking import BlockingClient
from .._client.client import RaftServiceClient
from .._node.raft import Raft
from ._blocking_shared import BlockingShared
from ._connect import Shared


@overload
def on(cluster: Raft[Any] | RaftServiceClient, **parts: str | tuple[object, ...]) -> Shared: ...
@overload
def on(cluster: BlockingClient, **parts: str | tuple[object, ...]) -> BlockingShared: ...
def on(
    cluster: Raft[Any] | RaftServiceClient | BlockingClient, **parts: str | tuple[object, ...]
) -> Shared | BlockingShared:
    """Returns what `connect` returns, on a running node or a client.

    The state machine of the cluster is a `SharedState`, or has parts of one: `on(raft, leases="locks")`
    says that its field `locks` is a `Leases`. A tuple leads to a part of a part, as in `raft.at(…)`.
    """
    return BlockingShared(cluster, parts) if isinstance(cluster, BlockingClient) else Shared(cluster, parts)
