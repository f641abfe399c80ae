"""A read-only look into a node's directory: the Python side of `raftify_inspect`. No node is started and nothing is
written, so it may be used beside the running node. Blocking: call it from a thread if a loop must go on meanwhile."""

from __future__ import annotations

import os
from typing import Any

from .library import call, ffi, lib, taken_json


def inspect(directory: str | os.PathLike[str], start: int = 0, limit: int = 1000) -> dict[str, Any]:
    """Returns what the directory holds, with up to `limit` entries from index `start` on. With
    `start` 0 they begin with the first entry that there is. `directory` is that of a node, or a
    `log_dir` that holds exactly one.

    The keys are `identity`, `hard_state {term, vote, commit}`, `snapshot` (None if there is none),
    `membership`, `first_index`, `last_index`, `entries` (payloads in hex) and `next_index` (the
    index to go on with, or None at the end).

    Raises a `StorageError`: `WrongDirectory` if the directory is not that of a node, `CorruptData`
    if it is damaged, `FormatTooNew` if a newer version wrote it.
    """
    path = os.fsencode(directory)
    out = ffi.new("char **")
    size = ffi.new("size_t *")
    call(lib.raftify_inspect, path, len(path), start, limit, out, size)
    return taken_json(out, size)
