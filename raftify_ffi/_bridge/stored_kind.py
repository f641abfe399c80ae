"""Finds out which kind of store wrote a node's directory, before a node opens it.

This goes by the data alone, so it also works for restored backups and for the directories of earlier releases. A
directory without any evidence suits every store.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from .._errors import StorageError, WrongDirectory
from .._ffi.offline import check, inspect
from .._model.call_format import is_call
from .._model.store_kind import (
    BYTE_STORE,
    CLASS_PREFIX,
    KIT_STORE,
    SQL_PAGES_NAME,
    SQL_STORE,
    sqlite_release_of,
    sqlite_version_hash,
)

#: The number of entries in the first read. A class normally has its initial state among them.
_FIRST_PAGE_ENTRIES: Final = 8
#: How many entries are searched for an initial state: by a byte-level store, which never has one, and by other stores.
_QUICK_SEARCH_ENTRIES: Final = 16
_FULL_SEARCH_ENTRIES: Final = 100_000


def check_directory(directory: Path, kind: str) -> None:
    """Raises `WrongDirectory` if another kind of store wrote the directory. Blocks on disk I/O."""
    if (found := other_kind(directory, kind)) is None:
        return
    text = (
        f"{directory} holds the data of {found}, but this node's store is {kind}; give this node its own directory "
        "with Config(log_dir=…), or pass the `store` that wrote the data"
    )
    if KIT_STORE not in (found, kind) and found.startswith(CLASS_PREFIX) and kind.startswith(CLASS_PREFIX):
        old, new = found.removeprefix(CLASS_PREFIX), kind.removeprefix(CLASS_PREFIX)
        text += f". If you renamed the class, keep its name in the log: `class {new}(…, name={old!r})`"
    raise WrongDirectory(text, path=str(directory))


def other_kind(directory: Path, kind: str) -> str | None:
    """Returns the kind of store that wrote the directory, if it is certainly not `kind`."""
    try:
        found = _stored_kind(directory, kind)
        # Damage can look like the data of another store.
        return found if found not in (None, kind) and check(directory)["whole"] else None
    except OSError, StorageError:
        return None  # the directory is new, or the node reports what is wrong with it


def _stored_kind(directory: Path, kind: str) -> str | None:
    report = inspect(directory, limit=0)
    if "version_hash" not in report:
        return None  # raftify-py wrote the directory, and the node explains how to import it
    has_version_hash = int(report["version_hash"], 16) != 0
    if has_version_hash and _is_sql_version(report["version_hash"]):
        return SQL_STORE
    # The hash may also stand for a release of SQLite that is too new to be recognised.
    byte_store = None if kind == SQL_STORE and has_version_hash else BYTE_STORE
    snapshot = report["snapshot"]
    if snapshot is not None and snapshot["has_file"] and snapshot["size"]:
        start = _start_of_state(directory, snapshot["index"])
        return _class_of(start) if _is_class_state(start) else byte_store
    # Any client can send bytes to a new cluster, so they may precede the initial state of a class.
    has_raw_commands = False
    limit = _QUICK_SEARCH_ENTRIES if kind == BYTE_STORE else _FULL_SEARCH_ENTRIES
    for command in _commands(directory, report["first_index"], limit):
        if _is_class_state(command) and (found := _class_of(command)):
            return found
        has_raw_commands = has_raw_commands or not is_call(command)
    if report["last_index"] >= report["first_index"] + limit:
        return None
    # An SQL cluster has a version hash from its bootstrap entry on.
    is_bootstrapped = report["membership"]["index"] > 1
    return byte_store if (is_bootstrapped if kind == SQL_STORE else has_raw_commands) else None


def _is_sql_version(version_hash: str) -> bool:
    return version_hash == sqlite_version_hash(SQL_PAGES_NAME) or sqlite_release_of(version_hash) is not None


def _start_of_state(directory: Path, index: int) -> bytes:
    """Returns the first chunk of a snapshot file (docs/internals/disk-format.md)."""
    for path in directory.glob("snapshots/*.snapshot"):
        if path.name.partition("-")[0].lstrip("0") == str(index):
            with path.open("rb") as file:
                file.seek(int.from_bytes(file.read(16)[12:], "little") + 4, os.SEEK_CUR)
                return file.read(min(int.from_bytes(file.read(8)[:4], "little"), 1 << 20))
    raise FileNotFoundError(f"{directory} lacks the snapshot at index {index}")


def _commands(directory: Path, first: int, limit: int) -> Iterator[bytes]:
    """Yields the commands among `limit` entries."""
    start: int | None = first
    while start is not None and start < first + limit:
        page = inspect(directory, start, max(_FIRST_PAGE_ENTRIES, start - first))
        yield from (bytes.fromhex(entry["data"]) for entry in page["entries"] if entry["kind"] == "command")
        start = page["next_index"]


def _is_class_state(data: bytes) -> bool:
    """A state starts with a binary value that holds `["raftify", format, head]` (docs/internals/objects-format.md)."""
    return data[:1] == b"\xc6" and data[6:14] == b"\xa7raftify"


def _class_of(state: bytes) -> str | None:
    try:
        row = state[5 : 5 + int.from_bytes(state[1:5], "big")]
        _, _, head = msgspec.msgpack.decode(row, type=tuple[str, int, dict[str, Any]])
        return f"{CLASS_PREFIX}{head['class']}"
    except KeyError, ValueError, RecursionError, msgspec.MsgspecError:
        return None
