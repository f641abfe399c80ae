"""Offline operations on data directories and backups. They all block on disk I/O."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from .library import call, ffi, lib, taken_json
from .peer_table import peer_table


def check(path: str | os.PathLike[str]) -> dict[str, Any]:
    """Verifies a node's entire data directory, or a backup, and returns a report.

    The report has `kind` ("directory" or "backup"), `whole`, `problems`, and the fields listed in the C header.

    The check is read-only, and works while the node is running. Raises a `StorageError`: `WrongDirectory` if the path
    is neither, or `FormatTooNew` if a newer version wrote it.
    """
    text = os.fsencode(path)
    out = ffi.new("char **")
    size = ffi.new("size_t *")
    call(lib.raftify_check, text, len(text), out, size)
    return taken_json(out, size)


def extract_state(backup: str | os.PathLike[str], into: str | os.PathLike[str]) -> None:
    """Verifies a backup, and writes the store's own snapshot from it to a new file. Raises a `StorageError`."""
    source, target = os.fsencode(backup), os.fsencode(into)
    call(lib.raftify_extract_state, source, len(source), target, len(target))


def rebuild(
    source: str | os.PathLike[str],
    into: str | os.PathLike[str],
    peers: Mapping[int, str],
    *,
    node_id: int = 0,
    token: str = "",
    skip: int = 0,
) -> dict[str, Any]:
    """Creates the directories `<into>/node-<id>` of a new cluster of `peers`, from a backup or a stopped node.

    If `node_id` is given, only that node's directory is created. Pass the `token` from an earlier report to create
    another directory for the same cluster. The command at index `skip` is omitted.

    Returns a report: `directories`, `token`, `last_index`, … On failure, raises a `StorageError` or `InvalidConfig` and
    leaves nothing behind.
    """
    texts = [os.fsencode(source), os.fsencode(into), token.encode()]
    out = ffi.new("char **")
    size = ffi.new("size_t *")
    (from_text, into_text, token_text) = texts
    with peer_table(peers) as table:
        call(
            lib.raftify_rebuild,
            *(from_text, len(from_text), into_text, len(into_text), table, len(table)),
            *(node_id, token_text, len(token_text), skip, out, size),
        )
    return taken_json(out, size)
