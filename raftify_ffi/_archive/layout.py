"""The keys of an archive's objects. They are its only index, so each has the facts that a reader needs to choose it."""

import re
import zlib
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

#: The top folder, which is named after the version of the layout.
ROOT: Final = "v1"

_HISTORY: Final = r"([0-9a-z]+)_([0-9a-z]+)(?:-([2-9]|[1-9]\d{1,8}))?"
_PERIOD: Final = re.compile(rf"{ROOT}/{_HISTORY}/(\d{{20}})-([a-z]+)", re.ASCII)
_BASE: Final = re.compile(r".*/base/(\d{20})-(\d+)-([0-9a-f]{8})-(\d+)\.[0-9a-f]{8}", re.ASCII)
_CHUNK: Final = re.compile(r".*/log/\d{12}/\d{4}/(\d{20})-(\d+)-(\d+)-(\d+)\.[0-9a-f]{8}", re.ASCII)
_MARK: Final = re.compile(r".*/mark/(?:d\d+/)?(\d{20})-(\d+)\.[0-9a-f]{8}", re.ASCII)
_SKEW: Final = re.compile(r".*/skew/\d{12}/\d{4}/(\d{20})-(\d+)-(\d+)-(\d+)-(\d+)\.[0-9a-f]{8}", re.ASCII)
_DAY_US: Final = 86_400_000_000
#: How many characters of a cluster's incarnation name its history.
_HISTORY_CHARS: Final = 8
#: Clocks that differ by no more than this count as equal.
CLOCK_TOLERANCE_US: Final = 2_000_000


@dataclass(frozen=True, order=True)
class Period:
    """A folder with an unbroken part of one cluster's log, and the base backups that belong to it."""

    #: The index after which its log began. Retention may have deleted the oldest part since.
    start: int
    #: The part of the incarnation that a restore keeps.
    origin: str
    incarnation: str
    #: Why it does not continue an earlier period: `start`, `gap`, `repair`, `damage` or `rollback`.
    reason: str
    #: It increases when the cluster's indexes repeat. Periods with the same incarnation and branch form a history.
    branch: int = 1

    @property
    def folder(self) -> str:
        return f"{ROOT}/{self.origin}_{self.incarnation}{self._branch_suffix}/{self.start:020}-{self.reason}"

    @property
    def history(self) -> str:
        """The name of its history on the command line."""
        return self.incarnation[:_HISTORY_CHARS] + self._branch_suffix

    @property
    def _branch_suffix(self) -> str:
        return f"-{self.branch}" if self.branch > 1 else ""

    def follows(self, other: Period) -> bool:
        """Returns whether it began after another period of the same cluster."""
        return (self.branch, self) > (other.branch, other)

    @classmethod
    def parse(cls, folder: str) -> Period | None:
        found = _PERIOD.fullmatch(folder)
        return cls(int(found[4]), found[1], found[2], found[5], int(found[3] or 1)) if found else None

    def base_stem(self, index: int, time_us: int, code: str, size: int) -> str:
        return f"{self.folder}/base/{index:020}-{time_us}-{code_digest(code)}-{size}"

    def chunk_stem(self, first: int, last: int, time_us: int, size: int) -> str:
        return f"{self.log_position(last)}-{first}-{time_us}-{size}"

    def mark_stem(self, index: int, time_us: int) -> str:
        return f"{self.folder}/mark/d{time_us // _DAY_US:06}/{index:020}-{time_us}"

    def skew_stem(self, last: int, logged_us: tuple[int, int], observed_us: tuple[int, int]) -> str:
        return "-".join([self.log_position(last, "skew"), *map(str, (*logged_us, *observed_us))])

    def log_position(self, last: int, folder: str = "log") -> str:
        """Returns how the key of a chunk that ends at this index begins. No folder gets more than 10,000 indexes."""
        digits = f"{last:020}"
        return f"{self.folder}/{folder}/{digits[:12]}/{digits[12:16]}/{digits}"


@dataclass(frozen=True, order=True)
class Base:
    """A backup with everything up to `index`, which is the state at `time_us`."""

    index: int
    time_us: int
    #: The `code_digest` of the cluster's code.
    code: str
    size: int
    key: str
    #: Whether the stored object has the size that its key states.
    is_whole: bool = True

    @classmethod
    def parse(cls, key: str, size: int) -> Base | None:
        found = _BASE.fullmatch(key)
        return cls(int(found[1]), int(found[2]), found[3], int(found[4]), key, size == int(found[4])) if found else None


@dataclass(frozen=True, order=True)
class Chunk:
    """The entries from `first` to `last`. `time_us` is the newest time among them, or 0 if none has a time."""

    last: int
    first: int
    time_us: int
    size: int
    key: str
    #: Whether the stored object has the size that its key states.
    is_whole: bool = True

    @classmethod
    def parse(cls, key: str, size: int) -> Chunk | None:
        found = _CHUNK.fullmatch(key)
        return (
            cls(int(found[1]), int(found[2]), int(found[3]), int(found[4]), key, size == int(found[4]))
            if found
            else None
        )


@dataclass(frozen=True, order=True)
class Mark:
    """An empty object which states that nothing after `index` had been committed at `time_us`."""

    index: int
    time_us: int
    key: str

    @classmethod
    def parse(cls, key: str) -> Mark | None:
        found = _MARK.fullmatch(key)
        return cls(int(found[1]), int(found[2]), key) if found else None


@dataclass(frozen=True)
class Skew:
    """An empty object which states that the log's time and the archiver's clock disagreed about entries up to `last`."""

    last: int
    #: The first and the last time of those entries, and when they were committed by the archiver's clock.
    logged_us: tuple[int, int]
    observed_us: tuple[int, int]
    key: str

    @classmethod
    def parse(cls, key: str) -> Skew | None:
        if (found := _SKEW.fullmatch(key)) is None:
            return None
        last, first_us, last_us, since_us, until_us = map(int, found.groups())
        return cls(last, (first_us, last_us), (since_us, until_us), key)


def code_digest(code: str) -> str:
    return f"{zlib.crc32(code.encode()):08x}"


def key_of(stem: str, pieces: Iterable[bytes]) -> str:
    """Returns the key of an object: its stem, and a checksum of both the stem and the content."""
    checksum = zlib.crc32(stem.encode())
    for piece in pieces:
        checksum = zlib.crc32(piece, checksum)
    return f"{stem}.{checksum:08x}"
