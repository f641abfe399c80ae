"""The nodes' statuses, which `plugin.py` adds to the report of a failed test."""

from typing import Protocol

from raftify_ffi import Status


class Describable(Protocol):
    def describe(self) -> str:
        """Returns a line for each node."""


open_clusters: list[Describable] = []
#: The last descriptions of the clusters that the current test has closed.
closed_clusters: list[str] = []


def describe_status(status: Status) -> str:
    connected = [peer_id for peer_id, peer in status.peers.items() if peer.connected]
    return (
        f"node {status.node_id} at {status.addr}: {status.role} in term {status.term}, leader {status.leader_id}; "
        f"last index {status.last_index}, committed {status.commit_index}, applied {status.applied_index}, "
        f"snapshot {status.snapshot_index}; voters {list(status.voters)}, connected to {connected}; "
        f"error: {status.error}"
    )
