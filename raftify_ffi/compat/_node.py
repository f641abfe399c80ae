"""`RaftNode` with the return values and accepted command types of raftify-py."""

from .._ffi.timeouts import DEFAULT, Timeout
from .._raftify_py import node_handle as _handle
from .._raftify_py.aliases import also
from ._enums import InitialRole
from ._messages import Bytes, as_bytes
from ._peers import Peer, Peers


class RaftNode(_handle.RaftNode):
    """raftify-py's handle for a node. Each call of `raft.get_raft_node()` returns a new one."""

    @also(proposal="data")
    def prepare_proposal(self, data: Bytes) -> None:
        super().prepare_proposal(as_bytes(data))

    @also(proposal="data")
    async def propose(self, data: Bytes | None = None, *, timeout: Timeout = DEFAULT) -> bytes:
        """Replicates a command to the cluster and returns what `apply` returned for it on this
        node."""
        return await super().propose(as_bytes(data), timeout=timeout)

    async def get_peers(self) -> Peers:
        """Returns all members with their roles, including this node if it is one."""
        learners = self._raft.status.learners
        members = await super().get_peers()
        role = {True: InitialRole.LEARNER, False: InitialRole.VOTER}
        return Peers({node_id: Peer(addr, role[node_id in learners]) for node_id, addr in members.items()})
