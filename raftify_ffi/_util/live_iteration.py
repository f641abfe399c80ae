"""Iterates over a large container in blocks, without a copy, while other code changes it between the blocks."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import islice
from typing import Any


def live_blocks(container: Any, block_length: int) -> Iterator[list[list[Any]]]:
    """Yields the columns of each block: the items, or a dict's keys and values. It visits at most as many items as
    the container has at the start. If the container changes, some may be skipped or repeated.
    """
    starts = range(0, length := len(container), block_length)
    if type(container) in (list, tuple):
        yield from ([list(container[at : min(at + block_length, length)])] for at in starts)
        return
    columns = (container, container.values()) if isinstance(container, dict) else (container,)
    iterators = list(map(iter, columns))
    lengths = [_expected_length(one, container) for one in iterators]
    if None in lengths:
        iterators, lengths = [iter(list(one)) for one in columns], []
    for at in starts:
        for expected in lengths:
            expected.value = len(container)
        count = min(block_length, length - at)
        yield [list(islice(one, count)) for one in iterators]


def _expected_length(iterator: Any, container: Any) -> Any:
    """Returns the C field in which CPython's iterator of a dict or a set remembers the container's length, or None if
    the iterator has another layout.

    The iterator raises `RuntimeError` unless that field equals the current length. Updating it is safe, because the
    iterator checks its position against the current table on every call. It has to: Python code can also resize the
    table, and then restore the length.
    """
    if sys.implementation.name != "cpython" or type(container) not in (dict, set, frozenset):
        return None
    try:
        import ctypes
    except ImportError:
        return None
    start = id(iterator) + object.__basicsize__
    field = ctypes.c_ssize_t.from_address(start + ctypes.sizeof(ctypes.c_void_p))
    return (
        field if (ctypes.c_void_p.from_address(start).value, field.value) == (id(container), len(container)) else None
    )
