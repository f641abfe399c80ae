"""Adds up the memory that a state uses, in small steps between which commands may change it.

Every value is visited, because a sample would miss a few large values among many small ones. Containers are sized by
their length and not by their capacity, so that deleting entries makes room immediately.
"""

from __future__ import annotations

import enum
import gc
from collections import deque
from collections.abc import Iterator
from sys import getsizeof
from typing import Any, Final, cast

from .._util.collector import untracked
from .codec.compare import field_names
from .context import RESERVED_ATTRIBUTE
from .replicated import Replicated

#: The number of objects that one step visits.
OBJECTS_PER_STEP: Final = 1000
#: Larger containers are copied, and visited in blocks of this many items.
_BLOCK_ITEMS: Final = 128
#: A shared value of this size is counted once in the whole state. A smaller one is counted once in each step.
_LARGE_VALUE_BYTES: Final = 2048
#: Only a value that contains itself makes this many objects wait. The walk then ends early.
_MAX_PENDING_OBJECTS: Final = 1 << 20
#: The average space that the allocator adds to an object.
_PADDING_BYTES: Final = 8
#: The typical size of a container without its items, and of the slot for each item.
_DICT_BYTES: Final = 140, 42
_COLLECTION_BYTES: Final[dict[type, tuple[int, int]]] = {
    tuple: (48, 8),
    list: (64, 9),
    deque: (624, 9),
    set: (216, 40),
    frozenset: (216, 40),
}


class _Rest:
    """The items of a large container that have not been visited. For a dict, it has the keys and the values."""

    __slots__ = ("columns",)

    def __init__(self) -> None:
        self.columns: list[list[Any]] = []

    def next_block(self) -> list[Any]:
        block: list[Any] = [self] if any(len(column) > _BLOCK_ITEMS for column in self.columns) else []
        for column in self.columns:
            block += column[-_BLOCK_ITEMS:]
            del column[-_BLOCK_ITEMS:]
        return block


def walk(state: Replicated) -> Iterator[int]:
    """Yields the bytes found in each step."""
    stack: list[Any] = [state]
    large: set[int] = set()
    entered: dict[int, Any] = {}
    while 0 < len(stack) < _MAX_PENDING_OBJECTS:
        size = 0
        # Holding the values keeps their ids unique.
        seen: dict[int, Any] = {}
        for _ in range(OBJECTS_PER_STEP):
            if not stack:
                break
            value = stack.pop()
            kind = type(value)
            if kind is _Rest:
                stack += value.next_block()
                continue
            if (identity := id(value)) in seen:
                continue
            seen[identity] = value
            if kind is str or kind is bytes:
                own = value.__sizeof__() + _PADDING_BYTES
                if own < _LARGE_VALUE_BYTES:
                    size += own
                elif identity not in large:
                    large.add(identity)
                    size += own
            elif kind is int or kind is float:
                size += 32
            elif isinstance(value, tuple) and len(value) <= _BLOCK_ITEMS:
                size += 48 + 8 * len(value)
                stack += value
            elif value is not None:
                own, columns = _contents(value)
                size += own
                if not columns or len(columns[0]) <= _BLOCK_ITEMS:
                    for column in columns:
                        stack += column
                elif identity not in entered:
                    entered[identity] = value
                    stack.append(rest := _Rest())
                    for column in columns:
                        rest.columns.append(cast("list[Any]", untracked(column)))
                        if len(column) > 100 * OBJECTS_PER_STEP:
                            yield 0  # the copy took as long as many steps
        yield size


def _contents(value: Any) -> tuple[int, tuple[Any, ...]]:
    """Returns the size of an object without the values that it holds, and the collections of those values."""
    if isinstance(value, dict):
        return _DICT_BYTES[0] + _DICT_BYTES[1] * len(value), (value.keys(), value.values())
    kind = type(value)
    if (sizes := _COLLECTION_BYTES.get(kind)) is not None:
        return sizes[0] + sizes[1] * len(value), (value,)
    if isinstance(value, Replicated):
        skipped = (RESERVED_ATTRIBUTE, *getattr(kind, "_UNMEASURED", ()))
        fields = [one for name, one in list(value.__dict__.items()) if name not in skipped]
        return getsizeof(value) + _DICT_BYTES[0], (fields,)
    if isinstance(value, (enum.Enum, type, bool)):
        return 0, ()
    if field_names(kind) is None:
        return getsizeof(value) + _PADDING_BYTES, ()
    # Unlike `vars`, this does not make Python create a dict for each object.
    fields = gc.get_referents(value)
    return getsizeof(value) + 8 * len(fields) + 2 * _PADDING_BYTES, (fields,)
