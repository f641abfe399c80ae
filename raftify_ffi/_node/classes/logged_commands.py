"""Finds the commands in a node's log that its snapshot does not cover (S29, changed code)."""

from pathlib import Path
from typing import Final

from ..._errors import StorageError
from ..._ffi.offline import inspect

#: The kinds of entries whose result depends on the application's code.
_COMMAND_KINDS: Final = ("command", "fragment", "set_version")
_ENTRIES_PER_READ: Final = 256


def has_uncovered_commands(directory: Path, after: int, until: int | None) -> bool:
    """Looks at the entries after one index, up to another or to the end. Blocks on disk I/O.

    A log that cannot be read may have such commands.
    """
    start: int | None = after + 1
    while start is not None and (until is None or start <= until):
        try:
            report = inspect(directory, start, _ENTRIES_PER_READ)
        except OSError, StorageError:
            return True

        snapshot_index = (report["snapshot"] or {}).get("index", 0)
        last_index = report["last_index"] if until is None else until
        for entry in report["entries"]:
            if entry["kind"] in _COMMAND_KINDS and snapshot_index < entry["index"] <= last_index:
                return True
        start = report["next_index"]
    return False
