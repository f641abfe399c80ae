"""Helpers that the `test_watch.py` files share."""

from raftify_ffi import (
    Replicated,
    command,
    query,
)


class Counter(Replicated):
    count: int

    def __init__(self) -> None:
        self.count = 0

    @command
    def add(self, number: int = 1) -> int:
        self.count += number
        return self.count

    @query
    def value(self, above: int = -1) -> int:
        if self.count < 0:
            raise ValueError("below zero")
        return max(self.count, above)
