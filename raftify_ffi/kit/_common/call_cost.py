"""Estimates the memory that a large call to the kit needs, and the bytes that it adds if all its items are new.

The state can be several times larger than the call: tables escape the zero bytes of a key, and repeat the key beside a
large value and in the index of TTLs. `test_large_commands.py` compares each estimate with the real growth.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import Raw, msgpack

from ..._replicated.size.command_cost import Cost, scalars_in
from ..._replicated.table.byte_table import entry_size
from ..._replicated.table.ordered import group_overhead

#: What a command allocates for each value while it runs: results, changes, and TTLs that have not started.
_WORKING_VALUE_BYTES: Final = 128
#: What any other value takes in the kit's tables, apart from its encoding.
_STORED_VALUE_BYTES: Final = 16
#: The version and the deadline before a dict's value, and the fixed part of a key in the index of TTLs.
_RECORD_HEADER_BYTES: Final = 16
_TTL_HEADER_BYTES: Final = 10
#: A TTL waits in a plain dict until it starts.
_FRESH_TTL_BYTES: Final = 300
#: A job's delay and its TTL each have a copy of the queue's name.
_NAMES_PER_JOB: Final = 2


class _Arguments(msgspec.Struct):
    """The arguments that may take more space than their encoding. `Raw` refers to the call without copying it."""

    name: str = ""
    queue: str = ""
    members: Raw = Raw()
    values: Raw = Raw()
    ttls: Raw = Raw()
    data: Raw = Raw()
    value: Raw = Raw()


_read_arguments: Final = msgpack.Decoder(_Arguments).decode


def price(arguments: Raw, cost: Cost, max_memory: int) -> tuple[int, int]:
    """Returns the memory that a call needs while it runs, and its growth. It reads no call that exceeds `max_memory`."""
    memory = cost.memory + cost.values * _WORKING_VALUE_BYTES
    return memory, _growth(arguments, cost) if memory <= max_memory else memory


def _growth(encoded: Raw, cost: Cost) -> int:
    try:
        arguments = _read_arguments(encoded)
    except (ValueError, RecursionError, msgspec.MsgspecError):
        return len(encoded)
    name, queue, overhead = arguments.name.encode(), arguments.queue.encode(), group_overhead(arguments.name)
    if arguments.members:
        return sum(entry_size(overhead + _escaped_length(member), 0) for member in scalars_in(arguments.members))
    if arguments.values:
        return _items_growth(arguments.values, overhead) + _ttls_growth(arguments.ttls, _escaped_length(name))
    growth = len(encoded) + cost.values * _STORED_VALUE_BYTES + cost.items * _NAMES_PER_JOB * len(queue)
    if name and queue:
        return growth + len(arguments.data)  # a timer needs room for its job too
    # The value of a lease stays a string, which takes up to four bytes per character unless it is ASCII.
    return growth + sum(3 * len(text) for text in scalars_in(arguments.value) if not bytes(text).isascii())


def _items_growth(values: Raw, overhead: int) -> int:
    scalars = scalars_in(values)
    return sum(
        entry_size(overhead + _escaped_length(key), _RECORD_HEADER_BYTES + len(data))
        for key, data in zip(scalars, scalars)
    )


def _ttls_growth(ttls: Raw, name_length: int) -> int:
    scalars = scalars_in(ttls)
    return sum(
        max(_FRESH_TTL_BYTES, entry_size(_TTL_HEADER_BYTES + name_length + _escaped_length(key), 0))
        for key, _ in zip(scalars, scalars)
    )


def _escaped_length(key: bytes | memoryview) -> int:
    return len(key) + bytes(key).count(0)
