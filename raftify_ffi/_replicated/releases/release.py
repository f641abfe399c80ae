"""What identifies a release of an application, and how a member announces its own (S29)."""

from __future__ import annotations

import enum
from typing import Final

import msgspec
from msgspec.structs import replace

from ..definition.interface import Interface
from ..versions.schema import Schema, schema_of
from .hashing.code_hashes import Fingerprint, short_hash
from .source_digests import SourceDigests

#: The engine's limit on an announcement, which is enough for about 250 commands.
MAX_ANNOUNCED_BYTES: Final = 16 << 10
#: The room that a fingerprint leaves for the ids of the release and of its source.
_MIN_DETAILS_BYTES: Final = 128
#: Every chunk of an archive repeats the announcement.
_MAX_ANNOUNCED_SOURCE_BYTES: Final = 4 << 10


class Release(msgspec.Struct):
    code: Fingerprint
    #: By version. Empty if only the fingerprint is known.
    schemas: dict[int, Schema] = {}
    #: Unknown in the records and announcements of raftify_ffi up to 0.6.0.
    source: SourceDigests = SourceDigests()
    #: Covers the fingerprint and the source, and is the same at every start.
    id: str = ""

    def __post_init__(self) -> None:
        if self.id:
            return
        if not self.source.id:
            self.id = self.code.id
        elif self.has_generated_code():
            self.id = self.source.id
        else:
            self.id = short_hash([self.code.id, self.source.id])

    def has_generated_code(self) -> bool:
        """Returns whether a command reaches code that is in no file. Its hash may differ in each process."""
        return bool(self.source.id) and self.code.has_bytecode_hashes()

    def shortened(self, max_source_bytes: int) -> Release:
        return Release(self.code, {}, self.source.within(max_source_bytes), self.id)


def release_of(interfaces: dict[int, Interface], code: Fingerprint, source: SourceDigests | None = None) -> Release:
    schemas = {version: schema_of(one.in_format(1)) for version, one in interfaces.items()}
    return Release(code, schemas, source or SourceDigests())


class Start(enum.Enum):
    """How a node has started."""

    #: Without `changed_code="refuse"`, or with raftify_ffi up to 0.6.0. It never gives way.
    UNCHECKED = "unchecked"
    #: With a release that may run beside its previous one.
    ORDINARY = "ordinary"
    #: After a change of its release that needs downtime, which the cluster has not confirmed yet.
    SWITCHED = "switched"
    #: With a directory that has no entries and no record.
    EMPTY = "empty"
    #: Again, after such a start has ended before it passed the comparison with the cluster.
    EMPTY_AGAIN = "empty again"

    @property
    def is_empty(self) -> bool:
        return self in (Start.EMPTY, Start.EMPTY_AGAIN)


class _Details(msgspec.Struct, frozen=True, omit_defaults=True):
    id: str = ""
    start: Start = Start.UNCHECKED
    source: SourceDigests = SourceDigests()


class _Announced(Fingerprint, frozen=True):
    """Releases up to 0.6.0 read this as a fingerprint."""

    details: _Details = _Details()


class Announcement(msgspec.Struct):
    """What a member tells the others in the handshake."""

    release: Release
    start: Start = Start.UNCHECKED

    def encode(self, accept_code: str) -> str:
        code = replace(self.release.code, accepted=accept_code)
        code = code.within(MAX_ANNOUNCED_BYTES - _MIN_DETAILS_BYTES)

        room = MAX_ANNOUNCED_BYTES - _MIN_DETAILS_BYTES - len(msgspec.json.encode(code))
        source = self.release.source.within(min(room, _MAX_ANNOUNCED_SOURCE_BYTES))
        details = _Details(self.release.id, self.start, source)
        announced = _Announced(code.python, code.classes, code.release, code.accepted, details)
        return msgspec.json.encode(announced).decode()

    @classmethod
    def decode(cls, text: str) -> Announcement | None:
        """Returns None if the text is empty, or from an application in another language."""
        try:
            announced = msgspec.json.decode(text, type=_Announced)
        except msgspec.MsgspecError:
            return None

        code = Fingerprint(announced.python, announced.classes, announced.release, announced.accepted)
        details = announced.details
        return cls(Release(code, {}, details.source, details.id), details.start)
