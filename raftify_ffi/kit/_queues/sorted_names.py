"""`SortedNames`: the index behind the paged listings of queues and timers."""

from __future__ import annotations

from collections.abc import Iterator

from ..._util.sorted_rows import SortedRows


class SortedNames(SortedRows):
    """A sorted set of strings."""

    __slots__ = ()

    def __init__(self) -> None:
        super().__init__(str)

    def include(self, name: str) -> None:
        if not self._has(name):
            self.add(name)

    def discard(self, name: str) -> None:
        if self._has(name):
            self.remove(name)

    def _has(self, name: str) -> bool:
        return next(self.starting_at(name), None) == (name,)

    def scan(self, prefix: str = "", after: str | None = None) -> Iterator[str]:
        """Yields the names that start with `prefix` and come after `after`."""
        for (name,) in self.starting_at(max(prefix, after or "")):
            if not name.startswith(prefix):
                return
            if name != after:
                yield name
