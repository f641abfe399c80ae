"""The methods of `Raft` that exist for compatibility with raftify-py."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar, cast

from .raft_base import RaftBase

if TYPE_CHECKING:
    from .legacy_handle import RaftNode
    from .raft import Raft

S = TypeVar("S")


class RaftLegacy(RaftBase[S]):
    """Names from raftify-py."""

    def get_raft_node(self) -> RaftNode:
        """Returns a new `RaftNode`, the handle that raftify-py uses. Handles do not share prepared arguments."""
        from .legacy_handle import RaftNode

        return RaftNode(cast("Raft[S]", self))

    def prepare_member_bootstrap_ready(self, leader_addr: str, node_id: int) -> None:
        """Does nothing, because initial members find each other. Kept for compatibility with raftify-py."""

    async def member_bootstrap_ready(self) -> None:
        """Does nothing; see `prepare_member_bootstrap_ready`."""
