"""Passes the members of a cluster to the native library."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from .library import ffi


@contextmanager
def peer_table(peers: Mapping[int, str]) -> Iterator[Any]:
    """Yields a `raftify_peer` array. The addresses that it points to are valid only inside the block."""
    addrs = [ffi.from_buffer("char[]", addr.encode()) for addr in peers.values()]
    table = ffi.new("raftify_peer[]", len(peers))
    for slot, node_id, addr in zip(table, peers, addrs, strict=True):
        slot.id, slot.addr, slot.addr_len = node_id, addr, len(addr)
    yield table
