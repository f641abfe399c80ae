"""The hashes of a release's commands, and their comparison (S29, changed code). `fingerprint.py` computes them.

Members exchange fingerprints, and nodes and archives store them. So fields can only be appended, and the way in which an
existing hash is computed must never change: an upgrade of this library would look like a change of the application.
"""

import hashlib
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from msgspec.structs import astuple, replace

from .python_quirks import ALL_QUIRKS

#: How the name of a default begins, and how that of a migration ends.
DEFAULT_PREFIX: Final = "the default of "
UPGRADE: Final = "upgrade()"
_HOOK: Final = "on_activation("
#: Marks a hash in `Body.by_version` that is of bytecode.
BYTECODE_PREFIX: Final = "~"
#: Stands for a hash that could not be computed.
UNKNOWN_HASH: Final = "?"


class Body(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The hashes of one command."""

    #: Empty if some of the source is unavailable.
    source: str
    bytecode: str
    #: The newest class version whose additions the command uses, or that it declares with `changed=`.
    uses: int = 0
    #: The value of `source` for each of `ALL_QUIRKS`. Empty if they are all the same, and in release 0.2.0.
    variants: tuple[str, ...] = ()
    #: The versions that `changed=` names. Releases up to 0.5.0 lack this and the following fields.
    changed: tuple[int, ...] = ()
    #: More precise hashes, which replace those above. Each applies from a class version on, and the newest comes first.
    by_version: tuple[tuple[int, str], ...] = ()
    #: If this is not a command: the version whose activation runs it, or stores it as a default.
    activation: int = 0
    #: The version that added the command, or its part.
    since: int = 0
    #: The hashes that older Pythons compute, if they differ because the command reaches an import statement. The other
    #: fields must stay as releases up to 0.8.0 compute them on Python 3.15.
    before_python_3_15: Body | None = None

    @property
    def is_unknown(self) -> bool:
        """Whether the command could not be inspected completely."""
        return any(text.startswith(UNKNOWN_HASH) for _, text in self.by_version)

    @property
    def has_bytecode_hash(self) -> bool:
        return any(text.startswith(BYTECODE_PREFIX) for _, text in self.by_version)

    def differs(self, other: Body, version: int, *, is_same_python: bool) -> bool:
        mine, theirs = self.before_python_3_15 or self, other.before_python_3_15 or other
        return self._differs(other, version, is_same_python) and mine._differs(theirs, version, is_same_python)

    def _differs(self, other: Body, version: int, is_same_python: bool) -> bool:
        mine, theirs = (next((text for since, text in one.by_version if since <= version), "") for one in (self, other))
        of_bytecode = [text.startswith(BYTECODE_PREFIX) for text in (mine, theirs)]
        if mine and theirs and (not any(of_bytecode) or (all(of_bytecode) and is_same_python)):
            return mine != theirs
        if self.source and other.source:
            return not self.has_same_source(other)
        return is_same_python and self.bytecode != other.bytecode

    def with_older_python(self, older: Body | None) -> Body:
        return replace(self, before_python_3_15=None if older == self else older)

    def to_array(self) -> tuple[Any, ...]:
        """Omits the last field if it is None. msgspec would write `null`."""
        fields = astuple(self)
        return fields[:-1] if self.before_python_3_15 is None else fields

    def has_same_source(self, other: Body) -> bool:
        if self.variants and other.variants:
            return self.variants == other.variants
        return self.source in (other.source, *other.variants) or other.source in self.variants


class Fingerprint(msgspec.Struct, frozen=True, array_like=True):
    """The commands of all versions that an application supports."""

    python: str
    #: The oldest and newest version of each class, with its commands.
    classes: list[tuple[int, int, dict[str, Body]]]
    #: A hash of all that, which survives `within`. Empty in releases up to 0.5.0.
    release: str = ""
    #: The member's `accept_code`, in the fingerprint that it announces.
    accepted: str = ""

    @property
    def id(self) -> str:
        """Identifies the release. With source, it is the same on every Python, unless a command has an import."""
        return self.release or short_hash(
            [
                repr((oldest, newest, name, one.changed, one.by_version or one.variants or one.source or one.bytecode))
                for oldest, newest, bodies in self.classes
                for name, one in sorted(bodies.items())
            ]
        )

    @property
    def newest(self) -> int:
        return self.classes[-1][1] if self.classes else 0

    def pair_hash(self, other: Fingerprint) -> str:
        """Returns the value of `accept_code` that allows going from either release to the other."""
        return short_hash(sorted((self.id, other.id)))

    def bodies(self, version: int) -> dict[str, Body]:
        return next((bodies for oldest, newest, bodies in self.classes if oldest <= version <= newest), {})

    def _differing(self, other: Fingerprint, mine: dict[str, Body], version: int) -> dict[str, tuple[Body, Body]]:
        theirs = other.bodies(version)
        return {
            name: (mine[name], theirs[name])
            for name in sorted(mine.keys() & theirs.keys())
            if mine[name].differs(theirs[name], version, is_same_python=self.python == other.python)
        }

    def has_bytecode_hashes(self) -> bool:
        return any(body.has_bytecode_hash for _, _, bodies in self.classes for body in bodies.values())

    def shared_commands(self, other: Fingerprint, version: int) -> dict[str, tuple[Body, Body]]:
        """Returns the hashes of the commands that both have. This one's oldest class stands for older versions."""
        oldest = self.classes[0][0] if self.classes else 0
        mine = self.bodies(max(version, oldest))
        theirs = other.bodies(version)
        # The hashes of releases up to 0.5.0 omit the defaults of added fields, so there these count like commands.
        return {
            name: (mine[name], theirs[name])
            for name in sorted(mine.keys() & theirs.keys())
            if not (mine[name].activation and other.release)
        }

    def activation_changes(self, other: Fingerprint, version: int) -> list[str]:
        """Returns the methods and defaults in which the two releases would activate this version differently."""
        if not all(one.bodies(version - 1) and one.bodies(version) for one in (self, other)):
            return []
        mine, theirs = (
            {name: body for name, body in one.bodies(version).items() if body.activation == version}
            for one in (self, other)
        )
        one_sided = [name for name in sorted(mine.keys() ^ theirs.keys()) if name.endswith(hook_name(version))]
        return [*self._differing(other, mine, version), *one_sided]

    def has_upgrade(self) -> bool:
        """Returns whether the newest class has a migration, or an `upgrade` that nothing calls."""
        return any(name.endswith(UPGRADE) for name in self.bodies(self.newest))

    def adds_unused_upgrade(self, old: Fingerprint) -> bool:
        """Returns whether this release brings a new version and a new `upgrade`, but no `before=`."""
        is_new = bool(old.release) and self.has_upgrade() and not old.has_upgrade()
        return is_new and old.newest < self.newest and self.classes[-1][0] <= old.newest

    def to_array(self) -> list[Any]:
        """Returns the form for an announcement, in which each command must take no more room than in release 0.8.0."""
        classes = [
            (oldest, newest, {name: body.to_array() for name, body in bodies.items()})
            for oldest, newest, bodies in self.classes
        ]
        return [self.python, classes, self.release, self.accepted]

    @property
    def announced_bytes(self) -> int:
        return len(msgspec.json.encode(self.to_array()))

    def within(self, max_bytes: int) -> Fingerprint:
        """Returns a fingerprint with at most these `announced_bytes`, and without the hashes for older Pythons. It first
        omits the more precise hashes, and then lets the commands that do not fit share one entry.
        """
        fingerprint = self._with_each_body(before_python_3_15=None)
        if fingerprint.announced_bytes > max_bytes:
            fingerprint = fingerprint._with_each_body(by_version=())

        classes = fingerprint.classes
        kept = max((len(bodies) for _, _, bodies in classes), default=0)
        while fingerprint.announced_bytes > max_bytes and kept:
            kept = kept * 7 // 8
            fingerprint = replace(self, classes=[(*one[:2], _merged(one[2], kept)) for one in classes])
        return fingerprint

    def _with_each_body(self, **changes: Any) -> Fingerprint:
        classes = [
            (oldest, newest, {name: replace(body, **changes) for name, body in bodies.items()})
            for oldest, newest, bodies in self.classes
        ]
        return replace(self, classes=classes)


def _merged(bodies: dict[str, Body], kept: int) -> dict[str, Body]:
    """Merges all but the first commands. Only nodes that have merged the same names compare the result."""
    names = sorted(bodies, key=lambda name: (_HOOK not in name, name))  # a missing hook would count as a change
    if not (rest := [bodies[name] for name in names[kept:]]):
        return bodies
    source = short_hash([one.source for one in rest]) if all(one.source for one in rest) else ""
    columns = zip(*(one.variants or (one.source,) * len(ALL_QUIRKS) for one in rest))
    variants = if_distinct(short_hash(list(column)) for column in columns) if source else ()
    merged = Body(source, short_hash([one.bytecode for one in rest]), max(one.uses for one in rest), variants)
    label = f"one of the {len(rest)} commands from {names[kept][:50]} on ({short_hash(names[kept:])[:6]})"
    return {**{name: bodies[name] for name in names[:kept]}, label: merged}


def if_distinct(hashes: Iterable[str]) -> tuple[str, ...]:
    variants = tuple(hashes)
    return variants if len(set(variants)) > 1 else ()


def hook_name(version: int) -> str:
    """Returns the name under which a class's `on_activation` methods of one version are compared."""
    return f"{_HOOK}{version})"


def shown_name(name: str) -> str:
    """The library's command `pass_time` stands for the application's method that it calls."""
    return name.removesuffix("pass_time") + "on_alarm" if name.endswith(".pass_time") else name


def short_hash(texts: list[str]) -> str:
    return hashlib.sha256("\n".join(texts).encode("utf-8", "backslashreplace")).hexdigest()[:12]
