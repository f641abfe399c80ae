"""The engine's requests to a node's store: apply, snapshot, restore and digest.

An apply request holds a table with one `raftify_entry` per entry, followed by the payloads. The table is read in place,
because creating a Python object for each entry would often cost more than `apply` itself.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec import Struct

from .store import Applied

#: The fields of a `raftify_entry` that every `apply` needs: index, offset, len, wanted, token.
ENTRY: Final = struct.Struct("=Q16xQIIQ")
#: The fields of a `raftify_entry` that an `Applied` needs: index, term, time_us.
ENTRY_POSITION: Final = struct.Struct("=QQQ24x")
#: All its fields.
_WHOLE_ENTRY: Final = struct.Struct("=QQQQIIQ")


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


class PrepareRequest(Struct):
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


def table_of(commands: Iterable[tuple[bytes, Applied]]) -> bytes:
    """Returns the table for commands whose payloads are concatenated in a separate buffer."""
    rows, offset = [], 0
    for command, (index, term, time) in commands:
        rows.append(_WHOLE_ENTRY.pack(index, term, round(time * 1e6), offset, len(command), 0, 0))
        offset += len(command)
    return b"".join(rows)


def term_of(index: int, table: bytes) -> int | None:
    """Returns the term of the entry with this index in the table, or None if the table does not
    have it."""
    rows = range(len(table) // ENTRY_POSITION.size)
    at = bisect_left(rows, index, key=lambda row: ENTRY_POSITION.unpack_from(table, row * ENTRY_POSITION.size)[0])
    return int(ENTRY_POSITION.unpack_from(table, at * ENTRY_POSITION.size)[1]) if at < len(rows) else None
