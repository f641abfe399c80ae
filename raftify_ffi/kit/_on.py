"""`on`: the kit on an existing node or client."""

from typing import Any, overload

from .._client.blocking import BlockingClient
from .._client.client import RaftServiceClient
from ._blocking_shared import BlockingShared
from ._connect import Shared
lazy from .._node.raft import Raft


@overload
def on(cluster: Raft[Any] | RaftServiceClient, **parts: str | tuple[object, ...]) -> Shared: ...
@overload
def on(cluster: BlockingClient, **parts: str | tuple[object, ...]) -> BlockingShared: ...
def on(
    cluster: Raft[Any] | RaftServiceClient | BlockingClient, **parts: str | tuple[object, ...]
) -> Shared | BlockingShared:
    """Returns the kit for a running node or an existing client.

    Args:
        cluster: A node or a client. For a `BlockingClient`, the result is a `BlockingShared`.
        **parts: Where the kit's parts are, if they are fields of your deterministic class. `on(raft, leases="locks")`
            says that its field `locks` is a `Leases`. For a nested part, give a tuple with the path, as in
            `raft.at(…)`.
    """
    return BlockingShared(cluster, parts) if isinstance(cluster, BlockingClient) else Shared(cluster, parts)
