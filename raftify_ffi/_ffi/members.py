"""The arrays in which the library takes a cluster's members, and changes to them."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from .library import ffi

#: The kind of a change, the member's id, and its address or "".
MemberChange = tuple[int, int, str]


@contextmanager
def peer_table(peers: Mapping[int, str]) -> Iterator[Any]:
    """Yields a `raftify_peer` array. The addresses that it points to are valid only inside the block."""
    addrs = [ffi.from_buffer("char[]", addr.encode()) for addr in peers.values()]
    rows = [{"id": node_id, "addr": addr, "addr_len": len(addr)} for node_id, addr in zip(peers, addrs)]
    yield ffi.new("raftify_peer[]", rows)


@contextmanager
def change_table(changes: Sequence[MemberChange]) -> Iterator[Any]:
    """Yields a `raftify_member_change` array. The addresses that it points to are valid only inside the block."""
    rows = []
    for kind, node_id, addr in changes:
        text = ffi.from_buffer("char[]", addr.encode())
        rows.append({"kind": kind, "id": node_id, "addr": text, "addr_len": len(text)})
    yield ffi.new("raftify_member_change[]", rows)
