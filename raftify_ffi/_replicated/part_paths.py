"""The way to a part of a state by names and keys, and commands and queries that run there."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import msgpack

from .._errors import Refused
from .context import Moment
from .layout import Part
from .replicated import Interface
from .signature import Signature

#: The characters of a name that a message repeats.
_SHOWN: Final = 60
#: The number of methods that `Recent` keeps, and the longest path among them, in bytes.
_KEPT: Final = 4096
_KEPT_SIZE: Final = 100

_read_path: Final = msgpack.Decoder(list[msgspec.Raw]).decode


class Place:
    """The part to which a path leads. The path alternates as the fields do: a name, and behind a field
    that is a dict of parts the key of one."""

    __slots__ = ("name", "named", "part", "steps")

    def __init__(self, interface: Interface, path: bytes | msgspec.Raw) -> None:
        """Raises `ValueError` for a path that leads to no part."""
        try:
            left = iter(_read_path(path))
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise ValueError(f"a path is an array of names and keys: {error}") from None
        #: The parts on the way, each with its key if it stands in a dict.
        self.steps: list[tuple[Part, Any]] = []
        where, above = interface.name, ""
        for one in left:
            name = _name(where, one)
            part = interface.parts.get(f"{above}{name}")
            # With a dot it would lead past the parts on the way.
            if part is None or part.attribute != name:
                raise ValueError(_no_part(interface, where, above, name))
            key = None
            if part.key is not None:
                if (data := next(left, None)) is None:
                    raise ValueError(f"{part.where} is {part.text}; its name and a key lead to one of them")
                key = part.read_key(data)
            self.steps.append((part, key))
            where, above = part.where, f"{part.name}."
        if not self.steps:
            raise ValueError(f"an empty path leads to no part; {interface.name} itself is called without one")
        self.part = self.steps[-1][0]
        #: The name of the part among all of the state, without keys: `shops.locks`.
        self.name = self.part.name
        #: The queries whose changes the commands of the part name (`watch_index.py`). None if they name none, as
        #: the classes of users. One that derives from a ready part may have other commands.
        self.named: frozenset[str] | None = self.part.cls.__dict__.get("_NAMED_CHANGES")
        if any(part.key is not None for part, _ in self.steps):
            self.named = None


def _name(where: str, data: msgspec.Raw) -> str:
    try:
        return msgpack.decode(data, type=str)
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise ValueError(f"behind {where} stands the name of a part: {error}") from None


def _no_part(interface: Interface, where: str, above: str, name: str) -> str:
    if f"{above}{name}" in interface.fields:
        return f"{where}.{name} is a plain field, and no part that has commands"
    there = [one for one, whose in interface.places() if one in interface.parts and whose == above.rstrip(".")]
    return f"{where} has no part {name[:_SHOWN]!a}; it has {', '.join(sorted(there)) or 'none. A part is a field such as `locks: kit.Leases`'}"


class PartMethod(NamedTuple):
    """A command or a query of a part. It runs on the whole state, as one of the whole does."""

    place: Place
    signature: Signature
    moment: Moment
    #: The path as it stands in the log behind the arguments of a command. None for a query.
    path: bytes | None

    @property
    def where(self) -> str:
        return self.signature.where

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        return self.signature.write(arguments, named) + (self.path or b"")

    def result(self, data: bytes) -> Any:
        return self.signature.result(data)

    def run(self, state: Any, data: bytes | memoryview | msgspec.Raw, ended: Callable[[], None] | None = None) -> bytes:
        one = state
        #: The dicts on the way, each with its key and the part there.
        passed: list[tuple[Part, dict[Any, Any], Any, Any]] = []
        for part, key in self.place.steps:
            there = part.of(one.__dict__)
            if part.key is None:
                one = there
                continue
            one = part.checked(there[key]) if key in there else self._first(part)
            if part.begins:
                passed.append((part, there, key, one))
        if self.path is None:
            return self.signature.ask(one, data, ended)
        answer = self.signature.run(one, data)
        # What a command raised before this line has made no part.
        for part, there, key, one in reversed(passed):
            if one or (self.moment._format >= 2 and part.keeps_data(one, self.moment)):
                there[key] = one
            else:
                there.pop(key, None)
        return answer

    def ask(self, state: Any, data: bytes | memoryview | msgspec.Raw, ended: Callable[[], None] | None = None) -> bytes:
        """Runs a query."""
        return self.run(state, data, ended)

    def _first(self, part: Part) -> Any:
        if part.begins:
            return part.first(self.moment)
        raise Refused(
            f"{part.where} has no part for this key, and {part.kind}() needs arguments; a command of the class around it makes one",
            code="raftify.no_part",
        )


class Recent(dict[Any, Any]):
    """What was found out about calls of parts, by path and method. Any number of paths may come, so not
    all of them are kept."""

    def keep(self, key: object, found: object, size: int) -> None:
        """`size` is that of the path in bytes."""
        if size <= _KEPT_SIZE:
            if len(self) >= _KEPT:
                self.clear()
            self[key] = found
