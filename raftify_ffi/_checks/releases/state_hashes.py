"""The hashes that a node has computed of its own state, and their file (S47, checked replay).

Only the last complete pass and the one after it are kept. They show whether a replay leads to the
same state, and older ones could describe a state that a restart has corrected since.
"""

import os
import zlib
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ..._apply.digest_slice import FINER_PREFIX
from ..._machine.base import Machine
from ..._model.digests import StateDigest
from .hashing.code_hashes import Fingerprint
from .release import Release
from .source_digests import SourceDigests

STATE_HASHES_FILE: Final = "state-hashes"
#: The file is rewritten once it has this many bytes of outdated passes.
_MAX_OUTDATED_BYTES: Final = 64 << 10


class ReleaseIds(msgspec.Struct, frozen=True):
    """The ids of a release, of its fingerprint, and of its source if that is known."""

    id: str
    code: str
    source: str

    @classmethod
    def of(cls, release: Release) -> ReleaseIds:
        return cls(release.id, release.code.id, release.source.id)

    def release(self) -> Release:
        return Release(Fingerprint("", [], self.code), source=SourceDigests(self.source), id=self.id)


class HashedSlice(msgspec.Struct, frozen=True):
    release: ReleaseIds
    digest_version: int
    #: The last entry that the state included. Its time tells it from a lost entry with that index.
    index: int
    time_us: int
    #: Empty in the first slice of a pass.
    cursor: bytes
    #: The label and the hash of each field.
    parts: list[tuple[str, bytes]]
    is_last: bool
    #: The last entry of another release that this one had replayed unchecked, or 0.
    unchecked_until: int = 0

    @classmethod
    def of(cls, release: ReleaseIds, machine: Machine, cursor: bytes, digest: StateDigest) -> HashedSlice | None:
        """Returns None unless the machine has just advanced a pass."""
        if digest.parts is None or cursor.startswith(FINER_PREFIX):
            return None
        parts = [(part.label, part.hash) for part in digest.parts]
        return cls(release, machine.digest_version, machine.index, machine.time_us, cursor, parts, not digest.next)


class FileUpdate(NamedTuple):
    data: bytes
    replaces_file: bool

    def write(self, path: Path) -> None:
        """Blocks on disk I/O."""
        target = path.with_suffix(".new") if self.replaces_file else path
        flags = os.O_CREAT | os.O_TRUNC if self.replaces_file else os.O_APPEND
        with open(os.open(target, os.O_WRONLY | flags, 0o600), "wb") as file:
            file.write(self.data)
            file.flush()
            os.fsync(file.fileno())
        if self.replaces_file:
            target.replace(path)


class StateHashes:
    """The recorded passes, and what their file lacks."""

    def __init__(self, data: bytes = b"") -> None:
        """Reads the file's contents up to the first damaged line."""
        self._complete: list[HashedSlice] = []
        self._running: list[HashedSlice] = []
        self._unwritten: list[HashedSlice] = []
        self._outdated_bytes = 0
        #: Whether lines can be appended. Otherwise the file may be missing, or end in a torn line.
        self._is_file_intact = False

        for line in data.splitlines():
            hashed = _decoded(line)
            if hashed is None:
                break
            self.add(hashed)
        self.has_update = False

    @classmethod
    def read(cls, path: Path) -> StateHashes:
        try:
            return cls(path.read_bytes())
        except OSError:
            return cls()

    def add(self, hashed: HashedSlice) -> None:
        if not hashed.cursor:
            self._drop(self._running)
        elif not self._running:
            return  # the beginning of this pass was not recorded

        self._running.append(hashed)
        if hashed.is_last:
            self._drop(self._complete)
            self._complete, self._running = self._running, []

        if self._is_file_intact:
            self._unwritten.append(hashed)
        self.has_update = True

    def abandon_pass(self) -> None:
        """Drops the incomplete pass, so that the slices of an unrecorded one cannot continue it."""
        self._drop(self._running)

    def clear(self) -> None:
        self.has_update = True
        self._complete, self._running = [], []
        self.rewrite_file()

    def _drop(self, slices: list[HashedSlice]) -> None:
        self._outdated_bytes += sum(len(_encoded(one)) for one in slices)
        slices.clear()
        if self._outdated_bytes > _MAX_OUTDATED_BYTES:
            self.rewrite_file()

    def passes(self) -> list[list[HashedSlice]]:
        return [slices for slices in (self._complete, self._running) if slices]

    def take_compared_pass(self, started_index: int, finished_index: int) -> list[HashedSlice]:
        """Removes and returns the complete pass, if the comparison between these indexes has covered its states."""
        slices = self._complete
        if not slices or slices[0].index > started_index or slices[-1].index > finished_index:
            return []
        self._complete = []
        return slices

    def rewrite_file(self) -> None:
        """Makes the next update replace the file. This must follow a failed write."""
        self._is_file_intact = False
        self._unwritten = []

    def take_update(self) -> FileUpdate:
        replaces_file = not self._is_file_intact
        slices = self._unwritten
        if replaces_file:
            slices = self._complete + self._running
            self._outdated_bytes = 0

        self._unwritten = []
        self._is_file_intact = True
        self.has_update = False
        return FileUpdate(b"".join(map(_encoded, slices)), replaces_file)


def _encoded(hashed: HashedSlice) -> bytes:
    text = msgspec.json.encode(hashed)
    return b"%08x %s\n" % (zlib.crc32(text), text)


def _decoded(line: bytes) -> HashedSlice | None:
    checksum, _, text = line.partition(b" ")
    if checksum != b"%08x" % zlib.crc32(text):
        return None
    try:
        return msgspec.json.decode(text, type=HashedSlice)
    except msgspec.MsgspecError:  # a later release has changed the format
        return None
