"""Work on directories and backups without a node: the Python side of `raftify_check` and
`raftify_rebuild`. The functions block."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from .library import call, ffi, lib, taken_json


def check(path: str | os.PathLike[str]) -> dict[str, Any]:
    """Reads all of a node's directory, or of a backup, and returns what it is: `kind` ("directory" or
    "backup"), `whole`, `problems`, and the facts that the header lists.

    Only reads, also while the node runs. Raises a `StorageError`: `WrongDirectory` if it is something
    else, `FormatTooNew` if a newer version wrote it.
    """
    text = os.fsencode(path)
    out = ffi.new("char **")
    size = ffi.new("size_t *")
    call(lib.raftify_check, text, len(text), out, size)
    return taken_json(out, size)


def rebuild(
    source: str | os.PathLike[str],
    into: str | os.PathLike[str],
    peers: Mapping[int, str],
    *,
    node_id: int = 0,
    token: str = "",
    skip: int = 0,
) -> dict[str, Any]:
    """Makes the directories `<into>/node-<id>` of a new cluster with these `peers`, from a backup or from
    the directory of a stopped node. With a `node_id` only that one is made. The `token` of an earlier
    report makes another directory of the same cluster. The command at the index `skip` is left out.

    Returns a report: `directories`, `token`, `last_index`, … Raises a `StorageError` or `InvalidConfig`;
    nothing is left behind then.
    """
    texts = [os.fsencode(source), os.fsencode(into), token.encode()]
    addrs = [ffi.from_buffer("char[]", addr.encode()) for addr in peers.values()]
    table = ffi.new("raftify_peer[]", len(peers))
    for slot, member, addr in zip(table, peers, addrs, strict=True):
        slot.id, slot.addr, slot.addr_len = member, addr, len(addr)
    out = ffi.new("char **")
    size = ffi.new("size_t *")
    (from_text, into_text, token_text) = texts
    call(
        lib.raftify_rebuild,
        *(from_text, len(from_text), into_text, len(into_text), table, len(peers)),
        *(node_id, token_text, len(token_text), skip, out, size),
    )
    return taken_json(out, size)
