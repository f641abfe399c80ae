"""Imports a data directory written by the raftify 0.1.x crate. A blocking wrapper for `raftify_import`."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from .library import call, ffi, lib, taken_json
from .peer_table import peer_table


def import_directory(
    old: str | os.PathLike[str],
    log_dir: str | os.PathLike[str],
    *,
    node_id: int,
    raft_addr: str,
    peers: Mapping[int, str] | None = None,
    cluster_id: str = "",
) -> dict[str, Any]:
    """Creates `<log_dir>/node-<node_id>` from the directory `old`.

    `old` is not modified, and must not be in use. Its snapshot and all its entries are imported and treated as
    committed. The other `peers` join with empty directories once this node has started.

    Returns a report: `directory`, `snapshot`, `first_index`, `last_index`, `commands`, `newly_committed`, … On failure,
    raises a `StorageError` or `InvalidConfig` and leaves nothing behind.
    """
    texts = [os.fsencode(old), os.fsencode(log_dir), raft_addr.encode(), cluster_id.encode()]
    out = ffi.new("char **")
    size = ffi.new("size_t *")
    (old_text, dir_text, addr_text, cluster_text) = texts
    with peer_table(dict(peers or {})) as table:
        call(
            lib.raftify_import,
            *(old_text, len(old_text), dir_text, len(dir_text), node_id, addr_text, len(addr_text)),
            *(cluster_text, len(cluster_text), table, len(table), out, size),
        )
    return taken_json(out, size)
