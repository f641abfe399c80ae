"""The engine's requests to a node's store: apply, snapshot, restore and digest.

An apply request holds a table with one `raftify_entry` per entry, followed by the payloads. The table is read in place,
because creating a Python object for each entry would often cost more than `apply` itself.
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
_ENTRY_POSITION: Final = struct.Struct("=QQQ24x")
#: Iterates over these fields for each entry of a table.
positions_of: Final = _ENTRY_POSITION.iter_unpack


class ApplyRequest(NamedTuple):
    request: int
    #: The number of entries.
    entries: int
    #: The table of the entries, followed by their payloads.
    data: bytes
    #: The store version that applies the entries, or 0 if the store declares none. A request without entries activates
    #: this version.
    version: int = 0
    #: The index that the store has reached afterwards.
    at: int = 0
    #: The library format in which the entries are applied.
    format: int = 1


class PrepareRequest(NamedTuple):
    request: int
    #: The number of commands to judge. A request without any discards the store's uncommitted work.
    commands: int
    #: The data of the PREPARE record.
    data: bytes
    version: int
    #: The `time.monotonic()` at which the record arrived. Its timeouts count from then.
    received: float


class SnapshotRequest(NamedTuple):
    request: int
    #: The index of the newest applied entry.
    at: int


class RestoreRequest(NamedTuple):
    request: int
    #: The index of the newest entry that is in the snapshot.
    at: int


class DigestRequest(NamedTuple):
    request: int
    #: The index at which the state is hashed.
    at: int
    #: Names the slice of the state. Empty at the start of a pass.
    cursor: bytes


Request = ApplyRequest | PrepareRequest | SnapshotRequest | RestoreRequest | DigestRequest


def with_places(
    apply: Callable[..., Any], table: bytes, held_index: int, version: int, format: int
) -> Callable[[bytes], Any]:
    """Returns a function that calls `apply` with a command and its `Applied`. Call it once for each entry of the table,
    in order. Entries up to `held_index` count as replayed.
    """
    places = _places(table, held_index, version, format)
    return lambda command: apply(command, next(places))


def commands_of(table: bytes, data: bytes, held_index: int, version: int, format: int) -> list[tuple[bytes, Applied]]:
    """Returns the commands of this table with their `Applied`. `data` has their payloads."""
    payloads = (data[offset : offset + size] for _, offset, size, _, _ in ENTRY.iter_unpack(table))
    return list(zip(payloads, _places(table, held_index, version, format), strict=True))


def _places(table: bytes, held_index: int, version: int, format: int) -> Iterator[Applied]:
    if _ENTRY_POSITION.unpack_from(table)[0] > held_index:
        # Equivalent to `Applied(…)`, but saves one call.
        new, kind = tuple.__new__, placed(version, False, format)
        return (new(kind, (index, term, time_us / 1e6)) for index, term, time_us in _ENTRY_POSITION.iter_unpack(table))
    return (
        placed(version, index <= held_index, format)(index, term, time_us / 1e6)
        for index, term, time_us in _ENTRY_POSITION.iter_unpack(table)
    )


def term_of(index: int, table: bytes) -> int | None:
    """Returns the term of the entry with this index in the table, or None if the table does not
    have it."""
    rows = range(len(table) // _ENTRY_POSITION.size)
    at = bisect_left(rows, index, key=lambda row: _ENTRY_POSITION.unpack_from(table, row * _ENTRY_POSITION.size)[0])
    return int(_ENTRY_POSITION.unpack_from(table, at * _ENTRY_POSITION.size)[1]) if at < len(rows) else None
