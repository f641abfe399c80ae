"""Read-only inspection of a node's data directory. Wraps `raftify_inspect`.

It starts no node and writes nothing, so it is safe to use while the node is running. It blocks, so call it from a
thread if an event loop must stay responsive.
"""

from __future__ import annotations

import os
from typing import Any

from .library import call_for_json, lib


def inspect(directory: str | os.PathLike[str], start: int = 0, limit: int = 1000) -> dict[str, Any]:
    """Returns the contents of a data directory, with up to `limit` entries from index `start`.

    A `start` of 0 means the first available entry. `directory` is a node's data directory, or a `log_dir` that contains
    exactly one.

    The keys are `identity`, `hard_state {term, vote, commit}`, `snapshot` (None if there is none), `membership`,
    `first_index`, `last_index`, `entries` (payloads in hex) and `next_index` (the `start` of the next page, or None at
    the end).

    Raises a `StorageError`: `WrongDirectory` if it is not a node's directory, `CorruptData` if it is damaged, or
    `FormatTooNew` if a newer version wrote it.
    """
    path = os.fsencode(directory)
    return call_for_json(lib.raftify_inspect, path, len(path), start, limit)
