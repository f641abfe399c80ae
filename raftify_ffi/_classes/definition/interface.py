"""`Interface`: one version of a class, as the log and snapshots see it."""

from collections.abc import Iterator
from typing import Any, Final

from msgspec import msgpack

from ..._formats import NEWEST_FORMAT
from .layout import Field, Layout, Part, rows

#: The class name used by the library's own calls. No user class may have this name in the log.
LIBRARY: Final = "raftify"
ALARM_HANDLER: Final = "on_alarm"


class Interface:
    """One version of a class as the log and snapshots see it: its name, fields and commands.

    If the newest versions of a class only added things (`Since`, `since=`), each version has its own interface, and they
    share the class.

    An interface without a `format` is the caller's view: it has the commands of all library formats. A node uses
    `in_format`.

    `@command` above `on_alarm` may only mark a change to it. `private_handlers` names the handlers that are therefore no
    commands in this cluster (`_classes/definition/alarm_handlers.py`).
    """

    def __init__(
        self,
        cls: type[Any],
        name: str,
        version: int,
        layout: Layout,
        format: int | None = None,
        private_handlers: frozenset[str] = frozenset(),
    ) -> None:
        self.private_handlers = private_handlers
        self.cls = cls
        self.name = name
        self.version = version
        self.layout = layout
        self.format = format or NEWEST_FORMAT
        self.is_atomic = layout.is_atomic_in(version)
        #: The names of the object's attributes.
        self.attributes = layout.attributes
        places = {one.name: one for one in rows(name, layout, self.format)}
        #: All fields, including those of parts, and all parts, by their names in the state.
        self.fields = {name: one for name, one in places.items() if isinstance(one, Field)}
        self.parts = {name: one for name, one in places.items() if isinstance(one, Part)}
        #: The signatures of the commands, by their names in the log.
        self.commands = layout.commands_in(version, format)
        #: The signatures of the parts' commands, by names such as `locks.acquire`.
        self.part_commands = {
            f"{part.name}.{name}": signature
            for part in self.parts.values()
            for name, signature in part.layout.commands_in(version, format).items()
        }
        layouts = {"": layout} | {f"{part.name}.": part.layout for part in self.parts.values()}
        #: The alarm handlers with `@command`, by their names as commands, each with its first `changed=`, or 0.
        self.alarm_handlers = {
            prefix + ALARM_HANDLER: min(one.changes[ALARM_HANDLER], default=0)
            for prefix, one in layouts.items()
            if one.marks_alarm_handler
        }
        if format is not None:
            for handler in private_handlers:
                self.commands.pop(handler, None)
                self.part_commands.pop(handler, None)
        self._in_format: dict[int, Interface] = {} if format is None else {format: self}

    def in_format(self, format: int) -> Interface:
        """Returns this version with the fields and commands of one library format."""
        if format not in self._in_format:
            self._in_format[format] = Interface(
                self.cls, self.name, self.version, self.layout, format, self.private_handlers
            )
        return self._in_format[format]

    def with_private_handlers(self, names: frozenset[str]) -> Interface:
        """Returns this version for a cluster in which these alarm handlers are no commands."""
        if names == self.private_handlers:
            return self
        return Interface(self.cls, self.name, self.version, self.layout, None, names)

    def owners(self) -> Iterator[tuple[tuple[Part, ...], type[Any], Layout]]:
        """Yields the path, class and layout of each part, inner ones first, and finally those of the class itself."""
        for name in sorted(self.parts, key=lambda name: (-name.count("."), name)):
            steps = name.split(".")
            path = tuple(self.parts[".".join(steps[:end])] for end in range(1, len(steps) + 1))
            yield path, path[-1].cls, path[-1].layout
        yield (), self.cls, self.layout

    @property
    def has_hooks(self) -> bool:
        """Whether methods run at the activation of this version."""
        return any(self.version in layout.hooks for _, _, layout in self.owners())

    def beginning(self, command: str, version: int | None = None) -> bytes:
        """Returns the prefix of every encoded call of the command: a four-element array, up to the arguments."""
        return b"\x94" + b"".join(map(msgpack.encode, (self.name, version or self.version, command)))

    def heartbeats(self) -> Iterator[tuple[str, str]]:
        """Yields the class name and the command name of each heartbeat of the parts."""
        for part in self.parts.values():
            for name in part.layout.commands_in(self.version, None):
                if getattr(getattr(part.cls, name, None), "is_heartbeat", False):
                    yield part.kind, name

    def places(self) -> Iterator[tuple[str, str]]:
        """Yields the name of each field and part, with the name of its parent part, or `""` at the top level."""
        for name in (*self.fields, *self.parts):
            yield name, name.rpartition(".")[0]

    def described(self) -> dict[str, Any]:
        """Returns the description stored in a state's head, which other nodes compare with their own."""
        fields = {name: field.kind.text for name, field in self.fields.items()}
        fields |= {name: part.text for name, part in self.parts.items()}
        commands = self.commands | self.part_commands
        description: dict[str, Any] = {
            "class": self.name,
            "version": self.version,
            "fields": dict(sorted(fields.items())),
            "commands": {name: signature.text for name, signature in sorted(commands.items())},
        }
        if self.is_atomic:  # other classes keep their hashes
            description["atomic"] = True
        return description


def in_format(interfaces: dict[int, Interface], format: int) -> dict[int, Interface]:
    """Returns the same versions with the fields and commands of one library format."""
    return {version: one.in_format(format) for version, one in interfaces.items()}


def heartbeat_prefixes(interfaces: dict[int, Interface]) -> tuple[bytes, ...]:
    """Returns how the encoded calls of all heartbeats begin. A client's call names version 1."""
    prefixes = {
        b"\x95" + b"".join(map(msgpack.encode, (kind, version, name)))
        for interface in interfaces.values()
        for kind, name in interface.heartbeats()
        for version in (1, interface.version)
    }
    return tuple(sorted(prefixes))
