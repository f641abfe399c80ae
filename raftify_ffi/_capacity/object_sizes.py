"""The memory of Python's objects, and from that, what an encoded call will cost before it is decoded."""

from collections import deque
from math import inf
from typing import Final, NamedTuple

from msgspec import Raw


class ContainerSize(NamedTuple):
    """The typical bytes of a container in CPython, apart from its items."""

    own: int
    #: For each item of one that has grown over time, and of one that has just been decoded.
    slot: int
    decoded_slot: int


CONTAINER_BYTES: Final[dict[type, ContainerSize]] = {
    dict: ContainerSize(140, 42, 32),
    tuple: ContainerSize(48, 8, 8),
    list: ContainerSize(64, 9, 8),
    deque: ContainerSize(624, 9, 8),
    set: ContainerSize(216, 40, 56),
    frozenset: ContainerSize(216, 40, 56),
}
NUMBER_BYTES: Final = 32
#: The average space that the allocator adds to an object.
PADDING_BYTES: Final = 8
_TEXT_BYTES: Final = 48 + PADDING_BYTES
_BINARY_BYTES: Final = 32 + PADDING_BYTES
#: The most memory that one encoded byte can need: an empty set in a set.
MAX_EXPANSION: Final = CONTAINER_BYTES[set].own + CONTAINER_BYTES[set].decoded_slot
#: What a call allocates for each value while it runs: results, changes, and TTLs that have not started.
_WORKING_VALUE_BYTES: Final = 128
#: An encoded command is in its batch and in a slice of that, and its data is copied once more on its way into the state.
_ENTRY_COPIES: Final = 3


class Contents(NamedTuple):
    """What an encoded call contains."""

    #: The length of the longest list, set or dict.
    items: int
    #: The number of values at any depth, including dict keys.
    values: int
    #: The memory that the decoded call needs, in bytes.
    memory: int

    @property
    def working_memory(self) -> int:
        return self.memory + self.values * _WORKING_VALUE_BYTES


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


def _formats(sequence: type) -> list[_Format]:
    """A set is encoded like a list, so `sequence` says which of them to expect."""
    (list_bytes, _, item_bytes), (dict_bytes, _, entry_bytes) = CONTAINER_BYTES[sequence], CONTAINER_BYTES[dict]
    formats = [_Format(1, 0, 0, 0)] * 256  # small integers, None and booleans, which are shared objects
    for length in range(16):
        formats[0x80 + length] = _Format(1, 0, length, dict_bytes, entry_bytes)
        formats[0x90 + length] = _Format(1, 0, length, list_bytes, item_bytes)
    for length in range(32):
        formats[0xA0 + length] = _Format(1, 0, length, _TEXT_BYTES)
        formats[0xE0 + length] = _Format(1, 0, 0, NUMBER_BYTES)
    for step, size in enumerate((1, 2, 4)):
        formats[0xC4 + step] = _Format(1 + size, size, 0, _BINARY_BYTES)
        formats[0xC7 + step] = _Format(2 + size, size, 0, _TEXT_BYTES)  # extensions, such as times
        formats[0xD9 + step] = _Format(1 + size, size, 0, _TEXT_BYTES)
    for step, size in enumerate((2, 4)):
        formats[0xCA + step] = _Format(1 + 2 * size, 0, 0, NUMBER_BYTES)
        formats[0xDC + step] = _Format(1 + size, size, 0, list_bytes, item_bytes)
        formats[0xDE + step] = _Format(1 + size, size, 0, dict_bytes, entry_bytes)
    for step, size in enumerate((1, 2, 4, 8)):
        formats[0xCC + step] = formats[0xD0 + step] = _Format(1 + size, 0, 0, NUMBER_BYTES)
    for step, size in enumerate((1, 2, 4, 8, 16)):
        formats[0xD4 + step] = _Format(2 + size, 0, 0, _TEXT_BYTES)
    return formats


FORMATS: Final = _formats(list)
FORMATS_WITH_SETS: Final = _formats(set)


def contents_of(
    entry: bytes | memoryview, max_items: float = inf, max_memory: float = inf, has_sets: bool = False
) -> Contents:
    """Reads the headers of the encoded values. It stops as soon as they exceed one of the limits."""
    formats = FORMATS_WITH_SETS if has_sets else FORMATS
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
    return Contents(items, values, memory)


def command_memory(contents: Contents, length: int, stored: int) -> int:
    """Returns the memory that a command of that length needs while it runs, if it copies `stored` bytes of the state."""
    return contents.working_memory + _ENTRY_COPIES * length + stored


def query_memory(arguments: bytes | Raw, limit: int) -> int:
    """Returns the memory for the arguments of a query. It only reads them if they could exceed `limit`."""
    most = len(arguments) * (MAX_EXPANSION + _WORKING_VALUE_BYTES)
    return most if most <= limit else contents_of(memoryview(arguments), max_memory=limit).working_memory
