"""The default state quota, which follows from the memory or the disk space of a node, and the warning about it."""

from __future__ import annotations

import os
import resource
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

#: `health` and the log warn once the state has reached this fraction of the quota.
WARNING_FRACTION: Final = 0.8
#: The commands that ask for headroom may exceed a quota by this fraction of it.
HEADROOM_FRACTION: Final = 1 / 8
#: The memory that a small node needs besides its state: the interpreter, thread stacks, buffers and the kit's change
#: history. `tests/faults/test_small_nodes.py` measures this figure and the next.
_NODE_OVERHEAD_BYTES: Final = 160 << 20
#: A follower that installs a snapshot holds two states, each with its headroom. The rest covers fragmentation, and the
#: buffers that grow with the memory.
_MEMORY_PER_STATE_BYTE: Final = 3
#: With very little memory, the state still gets this fraction of it.
_MIN_STATE_FRACTION: Final = 1 / 16
#: With less memory than this, `serve` saves memory on its threads.
SMALL_NODE_BYTES: Final = 2 << 30
#: Every node can run a call that needs this much memory, however small its quota is.
MIN_AFFORDABLE_BYTES: Final = 64 << 20
#: A call may use the memory that a node reserves for installing a snapshot, as a multiple of the quota.
_AFFORDABLE_PER_QUOTA_BYTE: Final = 1.5
#: The leader holds many copies of its largest commands: in its connections, its log, and the state machine.
#: The minimum fits a channel's largest message.
_QUOTA_PER_COMMAND_BYTE: Final = 5
_MIN_PROPOSAL_BYTES: Final = 2 << 20
#: A member that receives a database holds up to four copies of it. The fifth share is for its log and its WAL.
_DISK_PER_STATE_BYTE: Final = 5


def node_memory(local_members: int = 1) -> int:
    """Returns the memory that this process may use, if that many members share its machine."""
    rlimits = (resource.getrlimit(which)[0] for which in (resource.RLIMIT_DATA, resource.RLIMIT_AS))
    return min([_resident_limit() // local_members, *(limit for limit in rlimits if limit > 0)])


def _resident_limit() -> int:
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *cgroup_limits()])


def memory_in_use() -> tuple[int, int] | None:
    """Returns what this process uses of its tightest memory limit, and that limit. None if the system does not tell."""
    try:
        pages = Path("/proc/self/statm").read_bytes().split()
    except OSError:
        return None
    mapped, resident, of_files, _, _, data = (int(count) * os.sysconf("SC_PAGE_SIZE") for count in pages[:6])
    usages = [
        (resident - of_files, _resident_limit()),
        (data, resource.getrlimit(resource.RLIMIT_DATA)[0]),
        (mapped, resource.getrlimit(resource.RLIMIT_AS)[0]),
    ]
    return min((usage for usage in usages if usage[1] > 0), key=lambda usage: usage[1] - usage[0])


def default_quota(local_members: int = 1) -> int:
    """Returns the size of state that this process can hold, if that many members share its machine."""
    return quota_for_memory(node_memory(local_members))


def quota_for_memory(memory: int) -> int:
    return max((memory - _NODE_OVERHEAD_BYTES) // _MEMORY_PER_STATE_BYTE, int(memory * _MIN_STATE_FRACTION))


def affordable_memory(quota: int) -> int:
    """Returns the memory that one call may need on a node that can hold this quota."""
    return max(MIN_AFFORDABLE_BYTES, int(quota * _AFFORDABLE_PER_QUOTA_BYTE))


def affordable_proposal_size(quota: int) -> int:
    """Returns the size of the commands that a node of the kit can handle, however many of them clients send."""
    return max(_MIN_PROPOSAL_BYTES, quota // _QUOTA_PER_COMMAND_BYTE)


def default_disk_quota(directories: Sequence[Path], local_members: int = 1) -> int:
    """Returns the size of database that a node can hold. Its own files are in `directories`, of which the first exists."""
    used = 0
    for file in (file for directory in directories for file in directory.rglob("*")):
        with suppress(OSError):
            used += file.lstat().st_blocks * 512
    return max(1, (used + shutil.disk_usage(directories[0]).free // local_members) // _DISK_PER_STATE_BYTE)


def cgroup_limits(root: Path = Path("/")) -> Iterator[int]:
    """Yields the memory limits of this process's cgroup and its ancestors, in cgroup v1 and v2."""
    try:
        lines = os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines()
    except OSError:
        return
    for line in lines:
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers:
            mount, files = "sys/fs/cgroup", ["memory.max", "memory.high"]
        elif "memory" in controllers.split(","):
            mount, files = "sys/fs/cgroup/memory", ["memory.limit_in_bytes"]
        else:
            continue
        # A container may see its own cgroup at the mount point, under a path that only exists on the host.
        group = Path(path.lstrip("/"))
        for directory in (group, *group.parents):
            for name in files:
                with suppress(OSError, ValueError):  # no such file, or "max"
                    yield int((root / mount / directory / name).read_text())


def format_size(size: int) -> str:
    """Returns a size such as `1.5 GiB`."""
    for unit, shift in (("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size >> shift:
            return f"{size / (1 << shift):.1f} {unit}"
    return f"{size} B"


def quota_usage(size: int, limit: int | None, enforced: bool) -> str:
    """Describes how much of the quota is in use."""
    if limit is None:
        return f"the state uses {format_size(size)} and has no quota"
    note = "" if enforced else ", not enforced"
    return f"the state uses {format_size(size)} of its {format_size(limit)} quota ({100 * size // limit}%{note})"


def quota_warning(size: int, limit: int | None, enforced: bool, addr: str) -> str:
    """Returns a warning if the state is close to its quota or above it, and otherwise an empty string."""
    if limit is None or size < limit * WARNING_FRACTION:
        return ""
    effect = ", so commands that add data are rejected" if enforced and size >= limit else ""
    return (
        f"{quota_usage(size, limit, enforced)}{effect}; delete data, or if the members have enough room, run: "
        f"raftify_cli quota set {addr} SIZE"
    )
