"""`SortedNames`: the index behind the paged listings of queues and timers."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain
from operator import itemgetter
from typing import Final

_MAX_BLOCK_NAMES: Final = 1024
_BYTES_PER_NAME: Final = 10

_last: Final = itemgetter(-1)


class SortedNames:
    """A sorted set of strings, in blocks that are never empty."""

    def __init__(self) -> None:
        self._blocks: list[list[str]] = []
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[str]:
        return chain.from_iterable(self._blocks)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SortedNames) and list(self) == list(other)

    def __sizeof__(self) -> int:
        return _BYTES_PER_NAME * self._count

    def add(self, name: str) -> None:
        blocks = self._blocks
        if not blocks:
            blocks.append([name])
            self._count = 1
            return
        index = min(bisect_left(blocks, name, key=_last), len(blocks) - 1)
        block = blocks[index]
        at = bisect_left(block, name)
        if at == len(block) or block[at] != name:
            block.insert(at, name)
            self._count += 1
            if len(block) > _MAX_BLOCK_NAMES:
                blocks[index : index + 1] = block[: len(block) // 2], block[len(block) // 2 :]

    def discard(self, name: str) -> None:
        blocks = self._blocks
        index = bisect_left(blocks, name, key=_last)
        if index < len(blocks) and (block := blocks[index])[at := bisect_left(block, name)] == name:
            del block[at]
            self._count -= 1
            if not block:
                del blocks[index]

    def scan(self, prefix: str, after: str | None) -> Iterator[str]:
        """Yields the names that start with `prefix` and come after `after`."""
        start, find = (prefix, bisect_left) if after is None or after < prefix else (after, bisect_right)
        for index in range(find(self._blocks, start, key=_last), len(self._blocks)):
            block = self._blocks[index]
            for name in block[find(block, start) :]:
                if not name.startswith(prefix):
                    return
                yield name
