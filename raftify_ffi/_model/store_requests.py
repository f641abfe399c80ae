"""The library's requests to the store of a node: apply, snapshot and restore.

An apply request has a table of its entries, one `raftify_entry` for each, with the payloads behind
it. The table is read in place, because a Python object for each entry would cost more than many an
`apply`.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from .store import Applied, placed

#: The fields of a `raftify_entry` that every `apply` needs: index, offset, len, wanted, token.
ENTRY: Final = struct.Struct("=Q16xQIIQ")
#: The fields of a `raftify_entry` that an `Applied` needs: index, term, time_us.
_PLACE: Final = struct.Struct("=QQQ24x")


class ApplyRequest(NamedTuple):
    request: int
    #: The number of entries.
    entries: int
    #: The table of the entries, followed by their payloads.
    data: bytes
    #: The version of the store in which they are applied. 0 if the store names none. Without entries,
    #: this version comes into force.
    version: int = 0
    #: The index that the store has reached afterwards.
    at: int = 0
    #: The library format in which the entries are applied.
    format: int = 1


class SnapshotRequest(NamedTuple):
    request: int
    #: The index of the newest applied entry.
    at: int


class RestoreRequest(NamedTuple):
    request: int
    #: The index of the newest entry that is in the snapshot.
    at: int


Request = ApplyRequest | SnapshotRequest | RestoreRequest


def with_places(
    apply: Callable[..., Any], table: bytes, held_index: int, version: int, format: int
) -> Callable[[bytes], Any]:
    """Returns a function that calls `apply` with a command and its `Applied`. It has to be called
    for the entries of this table in their order. Entries up to `held_index` count as replayed."""
    places = _places(table, held_index, version, format)
    return lambda command: apply(command, next(places))


def commands_of(table: bytes, data: bytes, held_index: int, version: int, format: int) -> list[tuple[bytes, Applied]]:
    """Returns the commands of this table with their `Applied`. `data` has their payloads."""
    payloads = (data[offset : offset + size] for _, offset, size, _, _ in ENTRY.iter_unpack(table))
    return list(zip(payloads, _places(table, held_index, version, format), strict=True))


def _places(table: bytes, held_index: int, version: int, format: int) -> Iterator[Applied]:
    if _PLACE.unpack_from(table)[0] > held_index:
        # `Applied(…)` does the same with one more call.
        new, kind = tuple.__new__, placed(version, False, format)
        return (new(kind, (index, term, time_us / 1e6)) for index, term, time_us in _PLACE.iter_unpack(table))
    return (
        placed(version, index <= held_index, format)(index, term, time_us / 1e6)
        for index, term, time_us in _PLACE.iter_unpack(table)
    )


def term_of(index: int, table: bytes) -> int | None:
    """Returns the term of the entry with this index in the table, or None if the table does not
    have it."""
    rows = range(len(table) // _PLACE.size)
    at = bisect_left(rows, index, key=lambda row: _PLACE.unpack_from(table, row * _PLACE.size)[0])
    return int(_PLACE.unpack_from(table, at * _PLACE.size)[1]) if at < len(rows) else None
