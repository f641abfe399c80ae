"""Chunks of committed log entries, which continuous backup stores. Only the library decodes them."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .library import call_for_json, ffi, lib


class LogEntry(NamedTuple):
    index: int  # type: ignore[assignment]
    term: int
    #: The leader's clock in microseconds since 1970, or 0 if the entry has no time.
    time_us: int
    #: Such as "command", "fragment" or "membership".
    kind: str
    data: bytes
    #: 0 outside a session. A retried command may be logged again with the same two numbers, and is applied once.
    session: int
    sequence: int


@dataclass(frozen=True)
class Chunk:
    """A run of entries, which may be empty. The disk format describes the fields."""

    data: bytes = field(repr=False)
    incarnation: str
    cluster_id: str
    store_kind: str
    code: str = field(repr=False)
    term: int
    first_index: int
    last_index: int
    commit_index: int
    repair_index: int
    first_time_us: int
    last_time_us: int
    covered_us: int
    has_erasure: bool = False
    #: Whether the client had to connect to a member to read it. This is not stored.
    is_from_new_stream: bool = False

    @property
    def origin(self) -> str:
        """The part of the incarnation that a cluster shares with those that are restored or recovered from it."""
        return self.incarnation[-16:]

    @property
    def has_more(self) -> bool:
        """Whether the member already had later entries."""
        return self.last_index < self.commit_index

    def entries(self) -> Iterator[LogEntry]:
        """Verifies and decodes the entries. Raises `CorruptData` or `FormatTooNew`."""
        for entry in _inspect(self.data, 0, with_entries=True)["entries"]:
            data, session = self.data[entry["offset"] : entry["offset"] + entry["size"]], entry["session"]
            place = (int(session["number"], 16), session["sequence"]) if session else (0, 0)
            yield LogEntry(entry["index"], entry["term"], entry["time_us"] or 0, entry["kind"], data, *place)


def read_chunks(data: bytes) -> Iterator[Chunk]:
    """Splits concatenated chunks, and verifies their checksums. Raises `CorruptData` or `FormatTooNew`."""
    start = 0
    while start < len(data):
        fields = _inspect(data, start, with_entries=False)
        del fields["entries"]
        end = start + fields.pop("size")
        yield Chunk(data[start:end], **fields)
        start = end


def _inspect(data: bytes, start: int, *, with_entries: bool) -> dict[str, Any]:
    rest = ffi.from_buffer("uint8_t[]", memoryview(data)[start:])
    return call_for_json(lib.raftify_inspect_chunk, rest, len(rest), with_entries)
