"""The state quota's thresholds, and the text that describes its use."""

from typing import Final

#: `health` and the log warn once the state has reached this fraction of the quota.
WARNING_FRACTION: Final = 0.8
#: The commands that ask for headroom may exceed a quota by this fraction of it.
HEADROOM_FRACTION: Final = 1 / 8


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
