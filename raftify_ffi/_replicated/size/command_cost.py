"""Estimates what an encoded call will cost a node, without decoding its arguments."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final, NamedTuple

from msgspec import Raw

# The memory of decoded values in CPython, apart from their data. Every value also has a slot in its container.
_SLOT_BYTES: Final = 8
_NUMBER_BYTES: Final = 32
_TEXT_BYTES: Final = 56
_BINARY_BYTES: Final = 40
_LIST_BYTES: Final = 64
_DICT_BYTES: Final = 192
_DICT_ENTRY_BYTES: Final = 24
#: A set is encoded like a list.
_SET_BYTES: Final = 224
_SET_ENTRY_BYTES: Final = 48
#: The most memory that one encoded byte can need: an empty set in a set.
MAX_EXPANSION: Final = _SLOT_BYTES + _SET_BYTES + _SET_ENTRY_BYTES


class Cost(NamedTuple):
    #: The length of the longest list, set or dict.
    items: int
    #: The number of values at any depth, including dict keys.
    values: int
    #: The memory that the decoded call needs, in bytes.
    memory: int


class _Format(NamedTuple):
    """The layout of a MessagePack value, by its first byte."""

    #: The bytes before its data or its items, and how many of them, after the first, hold its length.
    header: int
    length_bytes: int
    #: The length, if the first byte implies it.
    length: int
    memory: int
    #: The memory for each item of a container. It is 0 for other values, whose length counts bytes.
    item_memory: int = 0


def _formats(list_bytes: int, item_bytes: int) -> list[_Format]:
    formats = [_Format(1, 0, 0, 0)] * 256  # small integers, None and booleans, which are shared objects
    for length in range(16):
        formats[0x80 + length] = _Format(1, 0, length, _DICT_BYTES, _SLOT_BYTES + _DICT_ENTRY_BYTES)
        formats[0x90 + length] = _Format(1, 0, length, list_bytes, item_bytes)
    for length in range(32):
        formats[0xA0 + length] = _Format(1, 0, length, _TEXT_BYTES)
        formats[0xE0 + length] = _Format(1, 0, 0, _NUMBER_BYTES)
    for step, size in enumerate((1, 2, 4)):
        formats[0xC4 + step] = _Format(1 + size, size, 0, _BINARY_BYTES)
        formats[0xC7 + step] = _Format(2 + size, size, 0, _TEXT_BYTES)  # extensions, such as times
        formats[0xD9 + step] = _Format(1 + size, size, 0, _TEXT_BYTES)
    for step, size in enumerate((2, 4)):
        formats[0xCA + step] = _Format(1 + 2 * size, 0, 0, _NUMBER_BYTES)
        formats[0xDC + step] = _Format(1 + size, size, 0, list_bytes, item_bytes)
        formats[0xDE + step] = _Format(1 + size, size, 0, _DICT_BYTES, _SLOT_BYTES + _DICT_ENTRY_BYTES)
    for step, size in enumerate((1, 2, 4, 8)):
        formats[0xCC + step] = formats[0xD0 + step] = _Format(1 + size, 0, 0, _NUMBER_BYTES)
    for step, size in enumerate((1, 2, 4, 8, 16)):
        formats[0xD4 + step] = _Format(2 + size, 0, 0, _TEXT_BYTES)
    return formats


_FORMATS: Final = _formats(_LIST_BYTES, _SLOT_BYTES)
_FORMATS_WITH_SETS: Final = _formats(_SET_BYTES, _SLOT_BYTES + _SET_ENTRY_BYTES)


def cost_of(entry: bytes, max_items: float = inf, max_memory: float = inf, has_sets: bool = False) -> Cost:
    """Reads the headers of the encoded values. It stops as soon as the cost exceeds one of the limits."""
    formats = _FORMATS_WITH_SETS if has_sets else _FORMATS
    at = items = values = memory = 0
    end = len(entry)
    while at < end and items <= max_items and memory <= max_memory:
        header, length_bytes, length, own_memory, item_memory = formats[entry[at]]
        if length_bytes:
            length = int.from_bytes(entry[at + 1 : at + 1 + length_bytes], "big")
        values += 1
        if item_memory:
            at += header
            items = max(items, length)
            memory += own_memory + length * item_memory
        else:
            at += header + length
            memory += own_memory + length
    return Cost(items, values, memory)


def scalars_in(encoded: Raw) -> Iterator[memoryview]:
    """Yields the data of each value that is no container. It is empty for a number."""
    view, at = memoryview(encoded), 0
    while at < len(view):
        header, length_bytes, length, _, item_memory = _FORMATS[view[at]]
        if length_bytes:
            length = int.from_bytes(view[at + 1 : at + 1 + length_bytes], "big")
        at += header
        if not item_memory:
            yield view[at : at + length]
            at += length
