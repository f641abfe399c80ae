"""Reads an archive: its periods, their objects, and the times that they can restore."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from importlib.util import find_spec
from typing import BinaryIO

from .._errors import CorruptData, FormatTooNew, InvalidConfig
from .._model.paths import expand_path, unquoted
from .destination import Destination
from .directory import Directory
from .layout import ROOT, Base, Chunk, Mark, Period, key_of


def open_destination(location: str | os.PathLike[str]) -> Destination:
    """Returns the destination for a path or an `s3://` URL, without contacting it."""
    text = unquoted(os.fspath(location))
    if not text:
        raise InvalidConfig("the archive's location is empty; name a directory or s3://bucket/prefix")
    # A mistyped S3 URL must not become a local directory.
    if (scheme := re.match(r"(?i)(s3(?=:)|\w[\w+.-]*(?=://))", text)) is None:
        return Directory(expand_path("archive", location, holding=ROOT))
    if scheme[1].lower() != "s3":  # the rest of the URL may have credentials
        raise InvalidConfig(f"an archive cannot be at a {scheme[1]}:// URL; use a directory or s3://bucket/prefix")
    if find_spec("obstore") is None:
        raise InvalidConfig("an archive in S3 needs obstore; install it with: pip install 'raftify_ffi[s3]'")
    from .s3 import S3

    return S3(text)


@dataclass(frozen=True)
class Extent:
    """What a period holds. It can restore every index and time from its first base to `last_index` and `until_us`."""

    period: Period
    #: Oldest first. If there is none, the archiver has not finished its first one, and nothing can be restored.
    bases: list[Base]
    last_index: int
    until_us: int
    #: The bytes in the chunks after the newest base.
    log_bytes: int
    #: Whether entries after the newest base are missing. `Catalog.chain` names them.
    is_broken: bool


class Catalog:
    """A read-only view of an archive. It caches nothing, and ignores objects with keys of another form."""

    def __init__(self, destination: Destination) -> None:
        self.destination = destination

    def periods(self) -> list[Period]:
        """Returns the periods of all histories, oldest first. A restored cluster's indexes exceed all earlier ones."""
        folders = self.destination.folders
        if newer := [name for name in folders("") if re.fullmatch(r"v\d+", name) and name != ROOT]:
            raise FormatTooNew(
                f"{self.destination.name}: a newer release wrote the folder {newer[0]}; upgrade raftify_ffi",
                path=self.destination.name,
            )
        paths = (f"{ROOT}/{history}/{name}" for history in folders(ROOT) for name in folders(f"{ROOT}/{history}"))
        return sorted(filter(None, map(Period.parse, paths)))

    def bases(self, period: Period) -> list[Base]:
        return sorted(filter(None, map(Base.parse, self.destination.keys(f"{period.folder}/base"))))

    def marks(self, period: Period) -> list[Mark]:
        return sorted(filter(None, map(Mark.parse, self.destination.keys(f"{period.folder}/mark"))))

    def chunks(self, period: Period, after: int = 0) -> Iterator[Chunk]:
        """Yields every chunk that ends after an index, in the order of their ends. Chunks may overlap."""
        keys = self.destination.keys(f"{period.folder}/log", period.log_position(after + 1))
        return filter(None, map(Chunk.parse, keys))

    def chain(self, period: Period, after: int, through: int = 0) -> Iterator[Chunk]:
        """Yields chunks with all entries after an index, in order. Each may begin with entries that came before.

        Raises `CorruptData` when it reaches missing entries, or if the log ends before the index `through`.
        """
        beyond: Chunk | None = None
        for chunk in self.chunks(period, after):
            if chunk.first <= after + 1 <= chunk.last:
                after, beyond = chunk.last, None
                yield chunk
            elif chunk.last > after and (beyond is None or chunk.first < beyond.first):
                beyond = chunk  # a longer chunk of another archiver may still fill the hole
        if beyond is not None or after < through:
            raise self.missing(period, after + 1, through if beyond is None else beyond.first - 1)

    def missing(self, period: Period, first: int, last: int) -> CorruptData:
        """Returns the error for a hole in a period's log."""
        return CorruptData(
            f"{self.destination.name}: the entries {first} to {last} are missing, and so is the object "
            f"{period.log_position(last)}-*; put it back, or restore to index {first - 1} or earlier",
            path=self.destination.name,
            index=first,
        )

    def extent(self, period: Period) -> Extent:
        """Lists only the chunks after the newest base. So it does not notice older objects that are missing."""
        # Bases and marks are written after the log that leads to them, so they must be listed before it.
        bases, marks = self.bases(period), self.marks(period)
        last, until_us = (bases[-1].index, bases[-1].time_us) if bases else (period.start, 0)
        reached, log_bytes = last, 0
        for chunk in self.chunks(period, last):
            last, until_us, log_bytes = chunk.last, max(until_us, chunk.time_us), log_bytes + chunk.size
            if chunk.first <= reached + 1:
                reached = last
        if marks:
            last, until_us = max(last, marks[-1].index), max(until_us, marks[-1].time_us)
        return Extent(period, bases, last, until_us, log_bytes, reached < last)

    def read_chunk(self, chunk: Chunk) -> bytes:
        """Returns a chunk in the engine's encoding. Raises `CorruptData` if it is missing or damaged."""
        pieces: list[bytes] = []
        self._read(chunk.key, pieces.append)
        return b"".join(pieces)

    def read_base(self, base: Base, into: BinaryIO) -> None:
        """Writes a base backup to a file. Raises `CorruptData` if it is missing or damaged."""
        self._read(base.key, into.write)
        into.flush()

    def _read(self, key: str, take: Callable[[bytes], object]) -> None:
        def pieces() -> Iterator[bytes]:
            for piece in self.destination.get(key):
                take(piece)
                yield piece

        try:
            if key_of(key.rpartition(".")[0], pieces()) == key:
                return
            problem = "does not match its checksum"
        except FileNotFoundError:
            problem = "is missing, perhaps because it has just expired"
        raise CorruptData(
            f"{self.destination.name}: the object {key} {problem}; put back a copy of it, or restore to another time",
            path=f"{self.destination.name}/{key}",
        )
