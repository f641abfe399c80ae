"""The hashes of a release's commands, and their comparison (S29, changed code). `fingerprint.py` computes them.

Members exchange fingerprints, and nodes and archives store them. So fields can only be appended, and the way in which an
existing hash is computed must never change: an upgrade of this library would look like a change of the application.
"""

import hashlib
from typing import Any, Final

import msgspec
from msgspec.structs import replace

#: How the name of a default begins, and how that of a migration ends.
DEFAULT_PREFIX: Final = "the default of "
UPGRADE: Final = "upgrade()"
#: How the name of the commands begins that share an entry in a long announcement.
GROUP_PREFIX: Final = "one of the "
_HOOK: Final = "on_activation("
#: Marks a hash in `Body.by_version` that is of bytecode.
BYTECODE_PREFIX: Final = "~"
#: Stands for a hash that could not be computed.
UNKNOWN_HASH: Final = "?"


class Body(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The hashes of one command."""

    #: Of a default's value. For a command it is empty, and what older records have there is ignored.
    value: str = ""
    #: Compared only if `by_version` cannot be: in a long announcement, or if only one release has its source.
    bytecode: str = ""
    #: The newest class version whose additions the command uses, or that it declares with `changed=`.
    uses: int = 0
    #: Keeps its place in the array, which older records have filled.
    unused: tuple[str, ...] = ()
    #: The versions that `changed=` names.
    changed: tuple[int, ...] = ()
    #: Each hash applies from a class version on, and the newest comes first.
    by_version: tuple[tuple[int, str], ...] = ()
    #: If this is not a command: the version whose activation runs it, or stores it as a default.
    activation: int = 0
    #: The version that added the command, or its part.
    since: int = 0
    #: The hashes that older Pythons compute, if they differ because the command reaches an import statement.
    before_python_3_15: Body | None = None

    @property
    def is_unknown(self) -> bool:
        """Whether the command could not be inspected completely."""
        return any(text.startswith(UNKNOWN_HASH) for _, text in self.by_version)

    @property
    def has_bytecode_hash(self) -> bool:
        return any(text.startswith(BYTECODE_PREFIX) for _, text in self.by_version)

    def differs(self, other: Body, version: int, *, compares_bytecode: bool) -> bool:
        if not self._differs(other, version, compares_bytecode):
            return False
        mine, theirs = self.before_python_3_15 or self, other.before_python_3_15 or other
        return mine._differs(theirs, version, compares_bytecode)

    def _differs(self, other: Body, version: int, compares_bytecode: bool) -> bool:
        mine, theirs = (next((text for since, text in one.by_version if since <= version), "") for one in (self, other))
        of_bytecode = [text.startswith(BYTECODE_PREFIX) for text in (mine, theirs)]
        if mine and theirs and (not any(of_bytecode) or (all(of_bytecode) and compares_bytecode)):
            return mine != theirs
        if self.value and other.value:
            return self.value != other.value
        return compares_bytecode and self.bytecode != other.bytecode

    def with_older_python(self, older: Body | None) -> Body:
        return replace(self, before_python_3_15=None if older == self else older)


class Fingerprint(msgspec.Struct, frozen=True, array_like=True):
    """The commands of all versions that an application supports."""

    python: str
    #: The oldest and newest version of each class, with its commands.
    classes: list[tuple[int, int, dict[str, Body]]]
    #: A hash of all that, which survives `within`. Empty in the oldest records, which also lack `Body.by_version`.
    release: str = ""
    #: The member's `accept_code`, in the fingerprint that it announces.
    accepted: str = ""

    @property
    def id(self) -> str:
        """Identifies the release. With source, it is the same on every Python, unless a command has an import."""
        return self.release or short_hash(
            [
                repr((oldest, newest, name, one.changed, one.by_version or one.value or one.bytecode))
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

    def compares_bytecode_with(self, other: Fingerprint) -> bool:
        """The oldest records have no source digests, which would tell an edit from a value of the environment."""
        return self.python == other.python and bool(self.release and other.release)

    def bodies(self, version: int) -> dict[str, Body]:
        return next((bodies for oldest, newest, bodies in self.classes if oldest <= version <= newest), {})

    def _differing(self, other: Fingerprint, mine: dict[str, Body], version: int) -> dict[str, tuple[Body, Body]]:
        theirs = other.bodies(version)
        return {
            name: (mine[name], theirs[name])
            for name in sorted(mine.keys() & theirs.keys())
            if mine[name].differs(theirs[name], version, compares_bytecode=self.compares_bytecode_with(other))
        }

    def has_bytecode_hashes(self) -> bool:
        return any(body.has_bytecode_hash for _, _, bodies in self.classes for body in bodies.values())

    def shared_commands(self, other: Fingerprint, version: int) -> dict[str, tuple[Body, Body]]:
        """Returns the hashes of the commands that both have. This one's oldest class stands for older versions."""
        oldest = self.classes[0][0] if self.classes else 0
        mine = self.bodies(max(version, oldest))
        theirs = other.bodies(version)
        # The oldest records do not say which version has added a default, so there it counts like a command.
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

    @property
    def announced_bytes(self) -> int:
        return len(msgspec.json.encode(self))

    def within(self, max_bytes: int) -> Fingerprint:
        """Returns a fingerprint with at most these `announced_bytes`.

        It first omits all but the hashes of bytecode, and then lets the commands that do not fit share one entry.
        """
        if self.announced_bytes <= max_bytes:
            return self

        fingerprint = self._with_each_body(by_version=(), before_python_3_15=None)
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
    merged = Body(bytecode=short_hash([one.bytecode for one in rest]), uses=max(one.uses for one in rest))
    label = f"{GROUP_PREFIX}{len(rest)} commands from {names[kept][:50]} on ({short_hash(names[kept:])[:6]})"
    return {**{name: bodies[name] for name in names[:kept]}, label: merged}


def hook_name(version: int) -> str:
    """Returns the name under which a class's `on_activation` methods of one version are compared."""
    return f"{_HOOK}{version})"


def shown_name(name: str) -> str:
    """The library's command `pass_time` stands for the application's method that it calls."""
    return name.removesuffix("pass_time") + "on_alarm" if name.endswith(".pass_time") else name


def short_hash(texts: list[str]) -> str:
    return hashlib.sha256("\n".join(texts).encode("utf-8", "backslashreplace")).hexdigest()[:12]
