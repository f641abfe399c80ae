"""Offline operations on data directories and backups. They all block on disk I/O."""

import os
from collections.abc import Mapping, Sized
from typing import Any, Final

from .library import call, call_for_json, ffi, lib
from .members import peer_table

_NO_LIMIT: Final = 2**64 - 1


class CancelFlag:
    """Lets another thread end a blocking call."""

    def __init__(self) -> None:
        self.raw = ffi.new("uint8_t *")

    def set(self) -> None:
        self.raw[0] = 1


def _sized(data: Sized) -> tuple[Sized, int]:
    """Returns the two arguments in which the library takes a string or an array."""
    return data, len(data)


def check(path: str | os.PathLike[str]) -> dict[str, Any]:
    """Verifies a node's entire data directory, or a backup, and returns a report.

    The report has `kind` ("directory" or "backup"), `whole`, `problems`, and the fields listed in the C header.

    The check is read-only, and works while the node is running. Raises a `StorageError`: `WrongDirectory` if the path
    is neither, or `FormatTooNew` if a newer version wrote it.
    """
    return call_for_json(lib.raftify_check, *_sized(os.fsencode(path)))


def extract_state(backup: str | os.PathLike[str], into: str | os.PathLike[str]) -> None:
    """Verifies a backup, and writes the store's own snapshot from it to a new file. Raises a `StorageError`."""
    call(lib.raftify_extract_state, *_sized(os.fsencode(backup)), *_sized(os.fsencode(into)))


def extract_replay(
    directory: str | os.PathLike[str], state_fd: int, commands_fd: int, *, from_newest: bool
) -> dict[str, Any]:
    """Copies a snapshot's state and the commands that take effect after it to two open files, and
    returns a report. See `raftify_extract_replay` in the C header.
    """
    path = _sized(os.fsencode(directory))
    return call_for_json(lib.raftify_extract_replay, *path, from_newest, state_fd, commands_fd)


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
    paths = *_sized(os.fsencode(source)), *_sized(os.fsencode(into))
    with peer_table(peers) as table:
        return call_for_json(lib.raftify_rebuild, *paths, *_sized(table), node_id, *_sized(token.encode()), skip)


def rebuild_with_log(
    base: str | os.PathLike[str],
    log: str | os.PathLike[str],
    into: str | os.PathLike[str],
    peers: Mapping[int, str],
    *,
    node_id: int,
    token: str,
    target: tuple[int | None, int | None],
    newest: tuple[int, int],
    cancel: CancelFlag | None = None,
) -> dict[str, Any]:
    """Like `rebuild`, from a backup and a file of chunks. `target` is the last index and time. See
    `raftify_restore_log` in the C header.
    """
    paths = [argument for path in (base, log, into) for argument in _sized(os.fsencode(path))]
    limits = [_NO_LIMIT if limit is None else max(0, min(limit, _NO_LIMIT - 1)) for limit in target]
    flag = ffi.NULL if cancel is None else cancel.raw
    with peer_table(peers) as table:
        members = *_sized(table), node_id, *_sized(token.encode())
        return call_for_json(lib.raftify_restore_log, *paths, *members, *limits, *newest, flag)


def import_directory(
    old: str | os.PathLike[str],
    log_dir: str | os.PathLike[str],
    *,
    node_id: int,
    raft_addr: str,
    peers: Mapping[int, str] | None = None,
    cluster_id: str = "",
) -> dict[str, Any]:
    """Creates `<log_dir>/node-<node_id>` from the directory `old`, which the raftify 0.1.x crate wrote.

    `old` is not modified, and must not be in use. Its snapshot and all its entries are imported and treated as
    committed. The other `peers` join with empty directories once this node has started.

    Returns a report: `directory`, `snapshot`, `first_index`, `last_index`, `commands`, `newly_committed`, … On failure,
    raises a `StorageError` or `InvalidConfig` and leaves nothing behind.
    """
    paths = *_sized(os.fsencode(old)), *_sized(os.fsencode(log_dir))
    identity = node_id, *_sized(raft_addr.encode()), *_sized(cluster_id.encode())
    with peer_table(peers or {}) as table:
        return call_for_json(lib.raftify_import, *paths, *identity, *_sized(table))


def inspect(directory: str | os.PathLike[str], start: int = 0, limit: int = 1000) -> dict[str, Any]:
    """Returns the contents of a data directory, with up to `limit` entries from index `start`.

    A `start` of 0 means the first available entry. `directory` is a node's data directory, or a `log_dir` that contains
    exactly one. The call writes nothing, so it is safe while the node is running.

    The keys are `identity`, `hard_state {term, vote, commit}`, `snapshot` (None if there is none), `membership`,
    `first_index`, `last_index`, `entries` (payloads in hex) and `next_index` (the `start` of the next page, or None at
    the end).

    Raises a `StorageError`: `WrongDirectory` if it is not a node's directory, `CorruptData` if it is damaged, or
    `FormatTooNew` if a newer version wrote it.
    """
    path = os.fsencode(directory)
    return call_for_json(lib.raftify_inspect, path, len(path), start, limit)
