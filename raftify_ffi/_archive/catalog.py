"""Reads an archive: its periods, their objects, and the times that they can restore."""

import math
import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from importlib.util import find_spec
from itertools import starmap
from typing import BinaryIO, Final

from .._errors import CorruptData, FormatTooNew, InvalidConfig
from .._model.paths import expand_path, unquoted
from .destination import Destination
from .directory import Directory
from .layout import ROOT, Base, Chunk, Mark, Period, Skew, key_of
lazy from .s3 import S3

#: The forms of scp, rclone and Windows shares. A colon between two digits is part of a time.
_REMOTE: Final = re.compile(r"[^/]*?(?:(?<!\d):|:(?!\d))|\\\\")
_VARIABLE: Final = re.compile(r"\$[A-Za-z_({][^/]*|%[A-Za-z_]{2}\w*%")


def open_destination(location: str | os.PathLike[str]) -> Destination:
    """Returns the destination for a path or an `s3://` URL, without contacting it."""
    text = unquoted(os.fspath(location))
    if not text:
        raise InvalidConfig("the archive's location is empty; name a directory or s3://bucket/prefix")
    # A mistyped S3 URL must not become a local directory.
    if (scheme := re.match(r"(?i)(s3(?=:)|\w[\w+.-]*(?=://))", text)) is None:
        return _open_directory(expand_path("archive", location, holding=ROOT))
    if scheme[1].lower() != "s3":  # the rest of the URL may have credentials
        raise InvalidConfig(f"an archive cannot be at a {scheme[1]}:// URL; use a directory or s3://bucket/prefix")
    if find_spec("obstore") is None:
        raise InvalidConfig("an archive in S3 needs obstore; install it with: pip install obstore")
    return S3(text)


def _open_directory(path: str) -> Directory:
    if not os.path.isdir(path):
        advice = "If you mean a local directory of that name, create it first"
        if _REMOTE.match(path):  # it may have a password, so the error does not repeat it
            raise InvalidConfig(
                "the archive's location names another machine, in the style of scp, rclone or Windows; mount it and "
                f"name the directory, or use s3://bucket/prefix. {advice}"
            )
        if variable := _VARIABLE.search(path):
            raise InvalidConfig(f"{variable[0]} in the archive's location was not expanded; write its value. {advice}")
    return Directory(path)


@dataclass(frozen=True)
class Extent:
    """What a period holds. It can restore every index and time from its first base to `last_index` and `until_us`."""

    period: Period
    #: Oldest first. If there is none, the archiver has not finished its first one, and nothing can be restored.
    bases: list[Base]
    last_index: int
    until_us: int = 0
    #: The number of chunks after the newest base, and their bytes.
    log_chunks: int = 0
    log_bytes: int = 0
    #: Whether the newest base or the entries after it are missing or truncated. `Catalog.chain` names the entries.
    is_broken: bool = False
    last_mark: Mark | None = None


class Catalog:
    """A read-only view of an archive. It caches nothing, and ignores objects with keys of another form."""

    def __init__(self, destination: Destination) -> None:
        self.destination = destination

    def periods(self) -> list[Period]:
        """Returns the periods of all histories, oldest first. A restored cluster's indexes exceed all earlier ones."""
        folders = self.destination.folders
        for name in folders(""):
            is_version = re.fullmatch(r"v\d+", name) and name != ROOT
            if is_version and any(re.match("[0-9a-f]{16}_[0-9a-f]{32}", history) for history in folders(name)):
                raise FormatTooNew(
                    f"{self.destination.name}: a newer release wrote the folder {name}; upgrade raftify_ffi",
                    path=self.destination.name,
                )
        periods = sorted(period for history in folders(ROOT) for period in self._periods_in(history))
        starts = {period.incarnation: period.start for period in reversed(periods)}
        return sorted(periods, key=lambda period: (starts[period.incarnation], period.branch))

    def has_later_period(self, period: Period) -> bool:
        """Returns whether the same cluster has a later period, which a restore of the latest state would prefer."""
        histories = (name for name in self.destination.folders(ROOT) if period.incarnation in name)
        return any(other.follows(period) for history in histories for other in self._periods_in(history))

    def _periods_in(self, history: str) -> Iterator[Period]:
        folder = f"{ROOT}/{history}"
        return filter(None, (Period.parse(f"{folder}/{name}") for name in self.destination.folders(folder)))

    def bases(self, period: Period, since: Base | None = None) -> list[Base]:
        objects = self.destination.objects(f"{period.folder}/base", since.key[:-1] if since else "")
        return sorted(filter(None, starmap(Base.parse, objects)))

    def marks(self, period: Period, after: str = "") -> list[Mark]:
        objects = self.destination.objects(f"{period.folder}/mark", after)
        return sorted(filter(None, (Mark.parse(key) for key, _ in objects)))

    def _last_mark(self, period: Period, known: Mark | None) -> Mark | None:
        if known is not None:
            return max(self.marks(period, known.key[:-1]), default=None)
        # A killed writer may leave the last day's folder empty.
        days = [name for name in self.destination.folders(f"{period.folder}/mark") if re.fullmatch(r"d\d+", name)]
        return max(self.marks(period, f"{period.folder}/mark/{days[-2]}" if len(days) > 1 else ""), default=None)

    def chunks(self, period: Period, after: int = 0) -> Iterator[Chunk]:
        """Yields every chunk that ends after an index, in the order of their ends. Chunks may overlap."""
        objects = self.destination.objects(f"{period.folder}/log", period.log_position(after + 1))
        return filter(None, starmap(Chunk.parse, objects))

    def skews(self, period: Period, first: int = 0) -> Iterator[Skew]:
        """Yields the disagreements about the times of entries from an index on."""
        objects = self.destination.objects(f"{period.folder}/skew", period.log_position(first, "skew"))
        return filter(None, (Skew.parse(key) for key, _ in objects))

    def chain(self, period: Period, after: int, through: int = 0) -> Iterator[Chunk]:
        """Yields chunks with all entries after an index, in order. Each may begin with entries that came before.

        Raises `CorruptData` when it reaches missing entries, or if the log ends before the index `through`.
        """
        beyond: Chunk | None = None
        for chunk in (chunk for chunk in self.chunks(period, after) if chunk.is_whole):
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
            f"{self.destination.name}: the entries {first} to {last} are missing, because the object "
            f"{period.log_position(last)}-* is lost or truncated; put it back, or restore to index {first - 1} or earlier",
            path=self.destination.name,
            index=first,
        )

    def extent(
        self, period: Period, known: Extent | None = None, *, trusts_known: bool = False, through: float = math.inf
    ) -> Extent:
        """Lists only the chunks after the newest base. So it does not notice older objects that are missing.

        With an intact earlier result in `known`, it omits the bases before that result's newest one. With
        `trusts_known`, it also lists none of that result's chunks again, except for the last. It ignores
        the objects beyond the index `through`.
        """
        # Bases and marks are written after the log that leads to them, so they must be listed before it.
        bases = self.bases(period, known.bases[-1] if known and known.bases else None)
        bases = [base for base in bases if base.index <= through]
        known_mark = known.last_mark if known else None
        mark = self._last_mark(period, known_mark)
        if mark and mark.index > through:
            mark = known_mark

        last, until_us = (bases[-1].index, bases[-1].time_us) if bases else (period.start, 0)
        reached, count, size = last, 0, 0
        if known and trusts_known and known.bases[-1:] == bases[-1:] and known.last_index > last:
            last, until_us, count, size = known.last_index, known.until_us, known.log_chunks, known.log_bytes
            reached = last - 1
        for chunk in self.chunks(period, reached):
            if chunk.last > through:
                break
            if chunk.last > last:
                last, count, size = chunk.last, count + 1, size + chunk.size
            until_us = max(until_us, chunk.time_us)
            if chunk.is_whole and chunk.first <= reached + 1:
                reached = last
        if mark:
            last, until_us = max(last, mark.index), max(until_us, mark.time_us)
        is_broken = reached < last or bool(bases and not bases[-1].is_whole)
        return Extent(period, bases, last, until_us, count, size, is_broken, mark)

    def is_unlisted(self, key: str) -> bool:
        """Returns whether an object can be read, although listings do not show it yet."""
        if key in dict(self.destination.objects(key.rpartition("/")[0], key[:-1])):
            return False
        try:
            next(self.destination.get(key), None)
        except FileNotFoundError:
            return False
        return True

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
