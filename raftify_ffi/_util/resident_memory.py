"""The physical memory that this process uses, and how much the machine gives it."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def resident_limit() -> int:
    """Returns the memory at which the system kills this process, instead of failing an allocation."""
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *cgroup_limits()])


def resident_memory() -> int | None:
    """Returns the memory that this process uses now. None if the system does not tell."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return None


def cgroup_limits(root: Path = Path("/")) -> Iterator[int]:
    """Yields the memory limits of this process's cgroup and its ancestors, in cgroup v1 and v2."""
    try:
        lines = os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines()
    except OSError:
        return
    for line in lines:
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers:
            mount, files = "sys/fs/cgroup", {"memory.max": "", "memory.high": ""}
        elif "memory" in controllers.split(","):
            # Only the statistics show the limit of a parent that the container cannot see.
            mount = "sys/fs/cgroup/memory"
            files = {"memory.limit_in_bytes": "", "memory.stat": "hierarchical_memory_limit "}
        else:
            continue
        # A container may see its own cgroup at the mount point, under a path that only exists on the host.
        group = Path(path.lstrip("/"))
        for directory in (group, *group.parents):
            for name, label in files.items():
                with suppress(OSError, ValueError):  # no such file, or "max"
                    rows = (root / mount / directory / name).read_text().splitlines()
                    yield from (int(row.removeprefix(label)) for row in rows if row.startswith(label))
