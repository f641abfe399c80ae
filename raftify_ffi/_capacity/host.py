"""The memory and the disk space that the machine gives this process."""

import os
import resource
from collections.abc import Mapping
from pathlib import Path

from .._util.resident_memory import resident_limit


def local_members(nodes: Mapping[int, str], node_id: int) -> int:
    """Returns how many members run on this node's host, and therefore share its memory and disk."""
    hosts = {member: str(addr).rpartition(":")[0] for member, addr in nodes.items()}
    return max(1, list(hosts.values()).count(hosts.get(node_id, "")))


def node_memory(local_members: int) -> int:
    """Returns the memory that this process may use, if that many members share its machine."""
    return min([resident_limit() // local_members, *mapped_limits()])


def mapped_limits() -> list[int]:
    """Returns the limits that count mapped memory, such as the unused part of a thread's stack."""
    rlimits = (resource.getrlimit(which)[0] for which in (resource.RLIMIT_DATA, resource.RLIMIT_AS))
    # "Unlimited" is negative on Linux, and positive on macOS.
    return [limit for limit in rlimits if limit > 0 and limit != resource.RLIM_INFINITY]


def _existing(path: Path) -> Path:
    """Returns the path, or the nearest directory above it that exists."""
    path = Path(os.path.realpath(path))
    return next((one for one in (path, *path.parents) if os.path.exists(one)), path)


def _disk_space(path: Path) -> tuple[int, int] | None:
    """Returns the size and the free space of a path's file system. None if it does not tell, like an unlimited tmpfs."""
    try:
        disk = os.statvfs(path)
    except OSError:
        return None
    block_bytes, blocks_for_root = disk.f_frsize or disk.f_bsize, disk.f_bfree - disk.f_bavail
    return ((disk.f_blocks - blocks_for_root) * block_bytes, disk.f_bavail * block_bytes) if disk.f_blocks else None


def disk_size(path: Path) -> int:
    """Returns the size of the disk that has this path. It does not depend on how full the disk is, so a database that
    has fitted once always fits."""
    space = _disk_space(_existing(path))
    return 1 << 60 if space is None else space[0]


def free_disk(path: Path) -> int | None:
    """Returns the free space on the disk of a path that exists."""
    space = _disk_space(path)
    return None if space is None else space[1]


def is_same_disk(one: Path, other: Path) -> bool:
    return _existing(one).stat().st_dev == _existing(other).stat().st_dev
