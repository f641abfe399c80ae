"""A node's history of deployments with downtime, which says which release has applied which entries. It does no I/O."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

_MAX_REMEMBERED: Final = 4


class Switch(NamedTuple):
    """A release was replaced with downtime. It had applied the entries since the previous switch."""

    #: The last index that it applied.
    until: int
    #: Its id, or "" if several releases have applied these entries.
    release: str = ""


def with_switch(switches: Sequence[Switch], until: int, release: str) -> list[Switch]:
    """Adds a switch, and merges the oldest ones."""
    if until <= switched_until(switches):
        return list(switches)  # that release has applied nothing

    added = [*switches, Switch(until, release)]
    if len(added) <= _MAX_REMEMBERED:
        return added
    return [Switch(added[1].until), *added[2:]]


def switched_until(switches: Sequence[Switch]) -> int:
    """Returns the last index that a replaced release has applied, or 0."""
    return switches[-1].until if switches else 0


def applied_by_others(switches: Sequence[Switch], release: str) -> Iterator[tuple[int, int]]:
    """Yields the ranges of entries that other releases have applied: the index before each, and its last one."""
    after = 0
    for switch in switches:
        if switch.release != release:
            yield after, switch.until
        after = switch.until
