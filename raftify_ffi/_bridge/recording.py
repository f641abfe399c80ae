"""Extracts the snapshot and commands from a node's directory, for a replay without the node.

The directory is only read, so its node may be running. The engine copies the state and the commands to open,
unnamed files, which other processes can read through their descriptors.
"""

import mmap
import os
import struct
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from .._errors import DiskFull
from .._ffi.offline import check, extract_replay, extract_state
from .._model.store import Applied

#: The header of a command: index, term, microseconds since 1970, size.
_COMMAND_HEADER: Final = struct.Struct("<QQQQ")
_STATE_CHUNK_BYTES: Final = 1 << 20
#: How much of the commands' file stays in the process's resident memory after it has been read.
_MAPPED_BYTES: Final = 1 << 20


class Activation(msgspec.Struct, frozen=True):
    """An entry that sets the state machine version."""

    index: int
    number: int
    #: The hash of the version's definition, in hexadecimal.
    hash: str


class Recording(msgspec.Struct):
    """A snapshot and the log that follows it."""

    #: The index of the snapshot. 0 if the log is replayed from its beginning.
    index: int
    #: The descriptor of the file with the snapshot's state, or -1.
    snapshot: int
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

    def state(self) -> Iterator[bytes]:
        """Yields the snapshot's state in chunks."""
        offset = 0
        while chunk := os.pread(self.snapshot, _STATE_CHUNK_BYTES, offset):
            yield chunk
            offset += len(chunk)

    def entries(self) -> Iterator[tuple[bytes, Applied]]:
        """Yields the commands that are applied, in order."""
        if not self.count:
            return
        with mmap.mmap(self.commands, 0, access=mmap.ACCESS_READ) as data:
            at = released = 0
            for _ in range(self.count):
                index, term, micros, size = _COMMAND_HEADER.unpack_from(data, at)
                at += _COMMAND_HEADER.size
                yield data[at : at + size], Applied(index, term, micros / 1e6)
                at += size
                if at - released > _MAPPED_BYTES:
                    data.madvise(mmap.MADV_DONTNEED)
                    released = at


@contextmanager
def recorded(directory: Path, *, as_at_start: bool = False, copy_to: Path | None = None) -> Iterator[Recording]:
    """Reads the directory of a node, or a `log_dir` that holds exactly one. It includes as much of the log as possible,
    or with `as_at_start` only what the node would replay. `copy_to` replaces the temporary directory.
    """
    with tempfile.TemporaryFile(dir=copy_to) as state, tempfile.TemporaryFile(dir=copy_to) as commands:
        try:
            report = extract_replay(directory, state.fileno(), commands.fileno(), from_newest=as_at_start)
        except DiskFull as error:
            if copy_to is not None:
                raise
            raise DiskFull(
                f"{tempfile.gettempdir()} has no room for a copy of the snapshot and log in {directory}; "
                "set TMPDIR to a directory with more free space",
                path=tempfile.gettempdir(),
            ) from error

        has_snapshot = report["snapshot_index"] > 0
        recording = Recording(
            index=report["snapshot_index"],
            snapshot=state.fileno() if has_snapshot else -1,
            commands=commands.fileno(),
            count=report["commands"],
            version=report["version"],
            changes=msgspec.convert(report["activations"], list[Activation]),
            formats=[(format["index"], format["number"]) for format in report["formats"]],
        )
        if not has_snapshot:  # a cluster may start with any version
            recording.version = _version_of_first_command(recording)
        yield recording


@contextmanager
def recorded_backup(backup: Path) -> Iterator[Recording]:
    """Reads a backup, as a snapshot that no log follows."""
    with tempfile.TemporaryDirectory() as directory:
        extract_state(backup, path := Path(directory, "state"))
        report = check(backup)
        with path.open("rb") as state:
            yield Recording(
                index=report["index"], snapshot=state.fileno(), commands=-1, count=0, version=report["version"]
            )


def _version_of_first_command(recording: Recording) -> int:
    first = next((applied.index for _, applied in recording.entries()), sys.maxsize)
    earlier = [change.number for change in recording.changes if change.index < first]
    return max(earlier, default=recording.version)
