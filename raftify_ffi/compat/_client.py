"""`RaftServiceClient` with the return values and accepted command types of raftify-py."""

import json

from .._client import client as _client
from .._ffi.timeouts import DEFAULT, Timeout
from .._model.ticket import ClusterJoinTicket
from .._raftify_py.aliases import also
from ._enums import InitialRole
from ._messages import Bytes, as_bytes
from ._peers import as_ticket


class RaftServiceClient(_client.RaftServiceClient):
    """A client of a cluster, as in raftify-py: `client = await
    RaftServiceClient.build("host:port")`."""

    @also(proposal="data")
    def prepare_propose(self, data: Bytes) -> None:
        super().prepare_propose(as_bytes(data))

    @also(proposal="data")
    async def propose(self, data: Bytes | None = None, *, timeout: Timeout = DEFAULT) -> bytes:
        """Replicates a command to the cluster and returns what `apply` returned for it on the
        leader."""
        return await super().propose(as_bytes(data), timeout=timeout)

    async def get_peers(self, *, timeout: Timeout = DEFAULT) -> str:
        """Returns the members as JSON text: `{"1": {"addr": "host:port", "role": "Voter"}, …}`."""
        status = await self._caller.joined_status(timeout)
        addrs = {**{node_id: peer.addr for node_id, peer in status.peers.items()}, status.node_id: status.addr}
        roles = dict.fromkeys(status.voters, InitialRole.VOTER) | dict.fromkeys(status.learners, InitialRole.LEARNER)
        return json.dumps({node_id: {"addr": addrs[node_id], "role": str(roles[node_id])} for node_id in sorted(roles)})

    async def reserve_id(self, raft_addr: str = "", *, timeout: Timeout = DEFAULT) -> ClusterJoinTicket:
        """Reserves an id for a new node at `raft_addr` and returns its ticket; see
        `Raft.request_id`."""
        return as_ticket(await super().reserve_id(raft_addr, timeout=timeout))
