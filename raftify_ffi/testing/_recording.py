"""Extracts the snapshot and commands from a node's directory, for replay in other processes.

The directory is only read, so its node may be running. Anything that the node might delete meanwhile is kept in open,
unnamed files, which the other processes read through their descriptors.
"""

from __future__ import annotations

import mmap
import struct
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Any, Final

import msgspec

from .._errors import FormatTooNew, InvalidArgument
from .._ffi.offline import inspect
from .._model.store import Applied
from ._session_table import SessionTable, fields_of

#: The header of a command: index, term, microseconds since 1970, size.
_COMMAND_HEADER: Final = struct.Struct("<QQQI")
#: The newest supported snapshot file format.
_NEWEST_SNAPSHOT_FORMAT: Final = 4
#: The fields of `ClusterState` with the changes of the state machine version and of the library format.
_VERSIONS_FIELD: Final = 15
_FORMATS_FIELD: Final = 19
#: The number of entries that are read at a time.
_ENTRIES_PER_READ: Final = 20_000
#: The number of attempts to read a directory while its node is compacting the log.
_MAX_ATTEMPTS: Final = 5


class Activation(msgspec.Struct, frozen=True):
    """An entry that sets the state machine version or the library format."""

    index: int
    number: int
    #: The hash of the version's definition, in hexadecimal.
    hash: str


class Recording(msgspec.Struct):
    """A snapshot and the log that follows it."""

    #: The index of the snapshot. 0 if the log is replayed from its beginning.
    index: int
    #: The descriptor of the snapshot's file, or -1, and the size of the state in it.
    snapshot: int
    state_size: int
    #: The descriptor of the file with the commands, and their number.
    commands: int
    count: int
    #: The initial state machine version, and its later changes.
    version: int = 1
    changes: list[Activation] = []
    #: The library formats, each with the index after which it is active.
    formats: list[tuple[int, int]] = []

    def format_at(self, index: int) -> int:
        """Returns the library format of the entry at this index."""
        return max((format for since, format in self.formats if since < index), default=1)

    async def activated_hash(self, index: int) -> str:
        """Returns the hash of the version that the entry at this index activates, or `""`."""
        return next((change.hash for change in self.changes if change.index == index), "")

    def state(self) -> Iterator[bytes]:
        """Yields the snapshot's state in chunks."""
        with _mapped(self.snapshot) as data:
            yield from _content(data, 0, self.state_size)

    def entries(self) -> Iterator[tuple[bytes, Applied]]:
        """Yields the commands that are applied, in order."""
        if not self.count:
            return
        with _mapped(self.commands) as data:
            at = 0
            for _ in range(self.count):
                index, term, micros, size = _COMMAND_HEADER.unpack_from(data, at)
                at += _COMMAND_HEADER.size
                yield data[at : at + size], Applied(index, term, micros / 1e6)
                at += size


def _mapped(descriptor: int) -> mmap.mmap:
    return mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ)


def _content(data: mmap.mmap, first: int, end: int) -> Iterator[bytes]:
    """Yields a byte range of a snapshot file's content (docs/internals/disk-format.md)."""
    at, place = 20 + int.from_bytes(data[12:16], "little"), 0
    while place < end:
        size = int.from_bytes(data[at : at + 4], "little")
        if piece := data[at + 8 : at + 8 + size][max(0, first - place) : end - place]:
            yield piece
        at, place = at + 8 + size, place + size


def _sessions_size(data: mmap.mmap) -> int:
    """Returns how many bytes at the end of the content are the table of client sessions."""
    if (written := int.from_bytes(data[8:12], "little")) > _NEWEST_SNAPSHOT_FORMAT:
        raise FormatTooNew(
            f"the snapshot has format {written}, but this release only supports up to {_NEWEST_SNAPSHOT_FORMAT}; "
            "upgrade raftify_ffi"
        )
    return int.from_bytes(data[-16:-8], "little") if data[-32:-24] == b"RFYSEND2" else 0


@contextmanager
def recorded(directory: Path, *, as_at_start: bool = False) -> Iterator[Recording]:
    """Reads the directory of a node, or a `log_dir` that holds exactly one. It includes as much of the log as possible,
    or with `as_at_start` only what the node would replay.
    """
    for _ in range(_MAX_ATTEMPTS):
        with ExitStack() as stack:
            recording = _read(stack, directory, as_at_start)
            if recording is not None:
                yield recording
                return
    raise InvalidArgument(
        f"{directory}: the running node compacts its log faster than it can be read; stop the node, or use a copy of "
        "the directory"
    )


def _read(stack: ExitStack, directory: Path, as_at_start: bool) -> Recording | None:
    """Reads the directory. Returns None if the node deleted something before it could be read."""
    report = inspect(directory, 0, 1)
    path = _snapshot_of(directory, report, as_at_start)
    if path is None and report["first_index"] > 2:
        return None
    index = state_size = 0
    snapshot, table, version, format = -1, b"", 1, 1
    if path is not None:
        try:
            file = stack.enter_context(path.open("rb"))
        except FileNotFoundError:
            return None
        index, size, snapshot = int(path.name.split("-")[0]), int(path.name.split("-")[2]), file.fileno()
        with _mapped(snapshot) as data:
            state_size = size - _sessions_size(data)
            table = b"".join(_content(data, state_size, size))
            version, format = _newest_in_header(data, _VERSIONS_FIELD), _newest_in_header(data, _FORMATS_FIELD)
    commands = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
    changes: list[Activation] = []
    formats = [(index, format)]
    count = _copy(directory, max(index + 1, 2), commands, SessionTable(table), version, changes, formats)
    if count is None:
        return None
    recording = Recording(index, snapshot, state_size, commands.fileno(), count, version, changes, formats)
    if path is None:  # a cluster may start with any version
        first = next((applied.index for _, applied in recording.entries()), sys.maxsize)
        recording.version = max((change.number for change in changes if change.index < first), default=version)
    return recording


def _newest_in_header(data: mmap.mmap, field: int) -> int:
    """Returns the state machine version or the library format that the header of a snapshot names."""
    body = dict(fields_of(data[16 : 16 + int.from_bytes(data[12:16], "little")]))
    numbers = [dict(fields_of(value)).get(1, 0) for tag, value in fields_of(body.get(3, b"")) if tag == field]
    return max(numbers, default=1)


def _snapshot_of(directory: Path, report: dict[str, Any], newest: bool) -> Path | None:
    """Returns the oldest or newest snapshot that the log continues from, or None if the log is complete."""
    node = directory if (directory / "log").is_dir() else directory / f"node-{report['identity']['node_id']}"
    files = sorted((node / "snapshots").glob("*.snapshot"))
    first = report["first_index"]
    fitting = [path for path in files if int(path.name.split("-")[0]) + 1 >= first]
    if newest and fitting:
        return fitting[-1]
    if first <= 2 and not (fitting and int(fitting[0].name.split("-")[0]) + 1 == first):
        return None
    return fitting[0] if fitting else None


def _copy(
    directory: Path,
    start: int | None,
    commands: IO[bytes],
    sessions: SessionTable,
    version: int,
    changes: list[Activation],
    formats: list[tuple[int, int]],
) -> int | None:
    """Writes the applied commands to a file, and records changes of the version and library format. Returns the number
    of commands, or None if some have been compacted."""
    count = 0
    while start is not None:
        part = inspect(directory, start, _ENTRIES_PER_READ)
        entries = part["entries"]
        if entries and entries[0]["index"] != start:
            return None
        for entry in entries:
            if sessions.applies(entry):
                data = bytes.fromhex(entry["data"])
                commands.write(
                    _COMMAND_HEADER.pack(entry["index"], entry["term"], entry["time_us"] or 0, len(data)) + data
                )
                count += 1
            elif entry["kind"] == "set_format":
                formats.append((entry["index"], _activation(entry).number))
            elif entry["kind"] in ("founding", "set_version"):
                change = _activation(entry)
                if change.number and (entry["kind"] == "founding" or change.number - version in (0, 1)):
                    version = change.number
                    changes.append(change)
        start = part["next_index"]
    commands.flush()
    return count


def _activation(entry: dict[str, Any]) -> Activation:
    """Decodes an entry's `MachineVersion` (docs/internals/disk-format.md). The number is 0 if it has none."""
    fields = dict(fields_of(bytes.fromhex(entry["data"])))
    if entry["kind"] == "founding":
        fields = dict(fields_of(fields.get(5, b"")))

    number = fields.get(1)
    if not isinstance(number, int):
        return Activation(entry["index"], 0, "")
    hash = int.from_bytes(fields.get(2, b""), "little")
    return Activation(entry["index"], number, f"{hash:016x}")
