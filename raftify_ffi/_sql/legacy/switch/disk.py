"""Checks that a member's disk has room for the switch.

A member saves its own state as a backup, and receives the leader's as a snapshot. It then deletes its older snapshots,
and restores the new one in one transaction, so that the write-ahead log holds a third copy. The only member of a
cluster just takes a snapshot.
"""

import contextlib
import sqlite3
from pathlib import Path

from ...._capacity.host import free_disk
from ...._capacity.plan import NodePlan
from ...._model.quota import format_size
from ...._model.store_interface import SwitchRequest


def check_disk(db: sqlite3.Connection, path: Path, request: SwitchRequest, plan: NodePlan) -> str:
    """Returns what to fix, or an empty string."""
    ((pages,),), ((page_bytes,),) = db.execute("PRAGMA page_count"), db.execute("PRAGMA page_size")
    size, directory = pages * page_bytes, request.directory
    snapshot_bytes, wal_bytes = (2 * size, size) if len(request.members) > 1 else (size, 0)
    file_directory = path.resolve().parent
    if _device(file_directory) == _device(directory):
        needs = [(directory, snapshot_bytes + max(0, wal_bytes - _snapshots_size(directory)))]
    else:
        needs = [(directory, snapshot_bytes), (file_directory, wal_bytes)]
    for place, needed in needs:
        sharers = sum(_device(directory.with_name(f"node-{member}")) == _device(place) for member in request.members)
        needed = needed * max(1, sharers) + plan.disk(place).reserve
        if (free := free_disk(place)) is not None and free < needed:
            return (
                f"the disk of {place} has {format_size(free)} free, and the switch needs {format_size(needed)} for "
                "copies of the database; free some disk space, or enlarge the disk"
            )
    return ""


def _device(path: Path) -> int | None:
    try:
        return path.stat().st_dev
    except OSError:  # another member's directory is usually on another machine
        return None


def _snapshots_size(directory: Path) -> int:
    size = 0
    for file in directory.glob("snapshots/*.snapshot"):
        with contextlib.suppress(FileNotFoundError):
            size += file.stat().st_size
    return size
