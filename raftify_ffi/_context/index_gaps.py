"""The ranges of log indexes that a restore or a recovery has skipped (S23, rebuilt clusters).

A rebuilt cluster continues far above every index that an earlier one has used. So the writes that it has undone had their
indexes in the gap after the last command that it has kept. A reader that presents such an index has seen undone writes.

A gap is only a range without commands, so one that has another cause is harmless. Each node notices the gaps itself, and
keeps them in the head of its snapshots. They are not replicated state, so commands must not use them.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

#: Shorter gaps are not recorded. A restore skips this many indexes for every 25 ms since the previous one.
MIN_GAP: Final = 100_000


class IndexGap(NamedTuple):
    """No command has an index above `after`, up to and including `until`."""

    after: int
    until: int

    def covers(self, index: int) -> bool:
        return self.after < index <= self.until


def merged(gaps: Iterable[IndexGap]) -> tuple[IndexGap, ...]:
    """Returns the gaps in order. If several follow the same command, only the longest is kept."""
    return tuple({gap.after: gap for gap in sorted(gaps)}.values())
