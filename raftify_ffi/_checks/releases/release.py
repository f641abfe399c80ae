"""What identifies a release of an application, and how a member announces its own (S29)."""

import enum
from collections.abc import Collection
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from ..._classes.definition.interface import Interface
from ..._classes.versions.differences import Schema, schema_of
from .hashing.code_hashes import Fingerprint, short_hash, shown_name
from .source_digests import SourceDigests
from .switches import Switch

#: The engine's limit on an announcement, which is enough for about 250 commands.
MAX_ANNOUNCED_BYTES: Final = 16 << 10
#: The room that a fingerprint leaves for the ids of the release and of its source.
_MIN_DETAILS_BYTES: Final = 200
_MAX_ANNOUNCED_CODE_BYTES: Final = MAX_ANNOUNCED_BYTES - _MIN_DETAILS_BYTES
#: Every chunk of an archive repeats the announcement.
_MAX_ANNOUNCED_SOURCE_BYTES: Final = 4 << 10


class Step(msgspec.Struct, frozen=True):
    """What a node saw when it went from its previous release to this one.

    A hash can depend on the environment. So this tells more about the edits than a comparison of two nodes.
    """

    previous_source: str
    #: The commands whose hashes have changed, in any version.
    changed: tuple[str, ...]


class Release(msgspec.Struct):
    code: Fingerprint
    #: By version. Empty if only the fingerprint is known.
    schemas: dict[int, Schema] = {}
    #: Also unknown in older records and archives.
    source: SourceDigests = SourceDigests()
    #: Covers the fingerprint and the source, and is the same at every start.
    id: str = ""
    #: Stands for the fingerprint's id if a hash may differ in each process, as that of generated code does.
    stable_code: str = ""
    step: Step | None = None

    def __post_init__(self) -> None:
        if not self.id:
            code = self.stable_code or self.code.id
            self.id = short_hash([code, self.source.id]) if self.source.id else code

    def has_other_python(self, other: Release) -> bool:
        """The same code can have other results there, although its id is the same."""
        return other.code.python not in ("", self.code.python)

    def after(self, previous: Release | None) -> Release:
        """Returns this release on a node that ran `previous` before."""
        if previous is None or not previous.source.id:
            return self

        compares_bytecode = self.code.compares_bytecode_with(previous.code)
        changed = set()
        for version in self.schemas:
            before = previous.code.bodies(version)
            for name, body in self.code.bodies(version).items():
                if name in before and body.differs(before[name], version, compares_bytecode=compares_bytecode):
                    changed.add(name)
        return replace(self, step=Step(previous.source.id, tuple(sorted(changed))))

    def with_unstable(self, names: Collection[str]) -> Release:
        """Returns this release on a node that has seen the hashes of these commands change without an edit."""
        return replace(self, stable_code=_stable_code(self.code, self.source, names))

    def shortened(self, max_source_bytes: int) -> Release:
        return Release(self.code, {}, self.source.within(max_source_bytes), self.id, self.stable_code)


def release_of(interfaces: dict[int, Interface], code: Fingerprint, source: SourceDigests | None = None) -> Release:
    schemas = {version: schema_of(one.in_format(1)) for version, one in interfaces.items()}
    source = source or SourceDigests()
    has_generated_code = bool(source.id) and code.has_bytecode_hashes()
    return Release(code, schemas, source, stable_code=_stable_code(code, source) if has_generated_code else "")


def _stable_code(code: Fingerprint, source: SourceDigests, unstable: Collection[str] = ()) -> str:
    """Replaces each unstable hash, and each of bytecode, by the digests of the methods with that command's name.

    It cannot cover the whole source, because `accept_code` depends on it, and may be written there.
    """
    texts = []
    methods = set()
    for _, _, bodies in code.classes:
        for name, body in bodies.items():
            if body.has_bytecode_hash or name in unstable:
                methods.add(shown_name(name).rpartition(".")[2])
            else:
                texts.append(repr((name, body.by_version or body.value)))

    for module in source.modules.values():
        statements = module.statements or {}
        texts += [digest for name, digest in statements.items() if name.rpartition(".")[2] in methods]
    return short_hash(sorted(texts))


class Start(enum.Enum):
    """How a node has started."""

    #: It only reports changed code, and never gives way.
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
    stable_code: str = ""
    step: Step | None = None
    switches: list[Switch] = []


class _Announced(Fingerprint, frozen=True):
    """Older archives have only the fingerprint."""

    details: _Details = _Details()


class Announcement(msgspec.Struct):
    """What a member tells the others in the handshake."""

    release: Release
    start: Start = Start.UNCHECKED
    switches: list[Switch] = []

    def encode(self, accept_code: str) -> str:
        text = self._shortened(accept_code)
        if self.switches and len(text.encode()) > MAX_ANNOUNCED_BYTES:
            return replace(self, switches=[Switch(self.switches[-1].until)])._shortened(accept_code)
        return text

    def _shortened(self, accept_code: str) -> str:
        code = replace(self.release.code, accepted=accept_code).within(_MAX_ANNOUNCED_CODE_BYTES)

        room = _MAX_ANNOUNCED_CODE_BYTES - code.announced_bytes
        step = self.release.step
        step_bytes = len(msgspec.json.encode({"step": step}))
        if step_bytes <= room:
            room -= step_bytes
        else:
            step = None

        source = self.release.source.within(min(room, _MAX_ANNOUNCED_SOURCE_BYTES))
        details = _Details(self.release.id, self.start, source, self.release.stable_code, step, self.switches)
        return msgspec.json.encode(_Announced(**asdict(code), details=details)).decode()

    @classmethod
    def decode(cls, text: str) -> Announcement | None:
        """Returns None if the text is empty, or from an application in another language."""
        try:
            announced = msgspec.json.decode(text, type=_Announced)
        except msgspec.MsgspecError:
            return None

        code = Fingerprint(announced.python, announced.classes, announced.release, announced.accepted)
        details = announced.details
        release = Release(code, {}, details.source, details.id, details.stable_code, details.step)
        return cls(release, details.start, details.switches)
