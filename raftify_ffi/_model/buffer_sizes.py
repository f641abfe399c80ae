"""The memory that a node may use, and how the default settings share it out."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

DEFAULT_MAX_PROPOSAL_BYTES: Final = 16 << 20
#: For each buffer: how many of them fit into the node's memory, and its largest default.
_BUFFERS: Final = {
    "log_cache_size": (64, 64 << 20),
    "max_inflight_bytes": (16, 64 << 20),
    "max_pending_bytes": (8, 256 << 20),
    "max_reply_bytes": (8, 256 << 20),
    "max_uncommitted_size": (8, 256 << 20),
}


def local_members(nodes: Mapping[int, str], node_id: int) -> int:
    """Returns how many members run on this node's host, and therefore share its memory and disk."""
    hosts = {member: str(addr).rpartition(":")[0] for member, addr in nodes.items()}
    return max(1, list(hosts.values()).count(hosts.get(node_id, "")))


def default_buffers(memory: int, max_proposal_size: int) -> dict[str, int]:
    """Returns the sizes of the engine's buffers. Those that limit commands always have room for the largest one."""
    return {
        name: max(min(memory // share, largest), 0 if name == "log_cache_size" else max_proposal_size)
        for name, (share, largest) in _BUFFERS.items()
    }
