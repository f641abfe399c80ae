"""Helpers that the `test_state_size.py` files share."""

from collections import deque

from raftify_ffi import Replicated, command
from raftify_ffi._classes.size.size_walk import SizeWalk


class Cache(Replicated):
    items: dict[str, bytes]

    def __init__(self) -> None:
        self.items = {}

    @command(frees_space=lambda self, key, *, size: size < len(self.items.get(key, b"")))
    def allocate(self, key: str, *, size: int) -> None:
        self.items[key] = bytes(size)

    @command(frees_space=True)
    def clear(self) -> None:
        self.items.clear()


def size_of(state: Replicated) -> int:
    walk = SizeWalk(state)
    deque(walk.steps, maxlen=0)
    return walk.size
