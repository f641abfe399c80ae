"""Resolves a path of names and keys to a part of the state, and runs commands and queries on that part."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import msgspec
from msgspec import msgpack

from ..._context.moment import Moment
from ..._errors import Refused
from ..._formats import EMPTY_PART_FORMAT
from .interface import Interface
from .layout import Part
from .signature import Signature

#: The maximum number of characters of a name to quote in a message.
_MAX_NAME_CHARS: Final = 60
#: The maximum number of methods that `Recent` caches, and the longest path that it caches, in bytes.
_MAX_CACHED_METHODS: Final = 4096
_MAX_CACHED_PATH_BYTES: Final = 100

_read_path: Final = msgpack.Decoder(list[msgspec.Raw]).decode


class ResolvedPath:
    """The parts that a path leads through. A path consists of field names, each followed by a key if the field is a dict of
    parts.
    """

    __slots__ = ("name", "named", "part", "steps")

    def __init__(self, interface: Interface, path: bytes | msgspec.Raw) -> None:
        """Raises `ValueError` if the path does not lead to a part."""
        try:
            left = iter(_read_path(path))
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise ValueError(f"a path must be an array of names and keys: {error}") from None
        #: The parts along the path, each with its key if it is stored in a dict.
        self.steps: list[tuple[Part, Any]] = []
        where, above = interface.name, ""
        for one in left:
            name = _name(where, one)
            part = interface.parts.get(f"{above}{name}")
            # A dotted name would skip the intermediate parts.
            if part is None or part.attribute != name:
                raise ValueError(_no_part(interface, where, above, name))
            key = None
            if part.key is not None:
                if (data := next(left, None)) is None:
                    raise ValueError(f"{part.where} is {part.text}, so its name must be followed by a key")
                key = part.read_key(data)
            self.steps.append((part, key))
            where, above = part.where, f"{part.name}."
        if not self.steps:
            raise ValueError(f"the path must not be empty; omit it to call {interface.name} itself")
        self.part = self.steps[-1][0]
        #: The full name of the part within the state, without keys: `shops.locks`.
        self.name = self.part.name
        #: The queries whose changes the part's commands report (`watch_index.py`). None if they report none, as in user
        #: classes. This is not inherited, because a subclass of a kit class may have other commands.
        self.named: frozenset[str] | None = self.part.cls.__dict__.get("_NAMED_CHANGES")
        if any(part.key is not None for part, _ in self.steps):
            self.named = None


def _name(where: str, data: msgspec.Raw) -> str:
    try:
        return msgpack.decode(data, type=str)
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise ValueError(f"expected the name of a part after {where}: {error}") from None


def _no_part(interface: Interface, where: str, above: str, name: str) -> str:
    if f"{above}{name}" in interface.fields:
        return f"{where}.{name} is a plain field, not a part with commands"
    there = [one for one, whose in interface.places() if one in interface.parts and whose == above.rstrip(".")]
    return (
        f"{where} has no part {name[:_MAX_NAME_CHARS]!a}; available parts: "
        f"{', '.join(sorted(there)) or 'none. A part is a field such as `locks: kit.Leases`'}"
    )


@dataclass(frozen=True, slots=True)
class PartMethod:
    """A command or query of a part. Like a method of the root class, it takes the whole state."""

    target: ResolvedPath
    signature: Signature
    moment: Moment
    #: The encoded path, which follows a command's arguments in the log. None for a query.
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
        #: The dicts along the path, each with the key and the part for that key.
        passed: list[tuple[Part, dict[Any, Any], Any, Any]] = []
        for part, key in self.target.steps:
            there = one.__dict__.get(part.attribute)
            if part.key is None and type(there) is part.cls:
                one = there
                continue
            there = part.of(one.__dict__)  # raises unless it is a dict of parts
            one = part.checked(there[key]) if key in there else self._first(part)
            if part.begins:
                passed.append((part, there, key, one))
        if self.path is None:
            return self.signature.ask(one, data, ended)
        answer = self.signature.run(one, data)
        # A command that raises never gets here, so it creates no part.
        for part, there, key, one in passed[::-1]:
            if one or (self.moment._format >= EMPTY_PART_FORMAT and part.keeps_data(one, self.moment)):
                there[key] = one
            else:
                there.pop(key, None)
        return answer

    ask = run

    def _first(self, part: Part) -> Any:
        if part.begins:
            return part.first(self.moment)
        raise Refused(
            f"{part.where} has no part with this key, and cannot create one because {part.kind}() requires arguments; "
            "create it in a command of the enclosing class",
            code="raftify.no_part",
        )


class Recent(dict[Any, Any]):
    """Caches lookups for calls to parts, by path and method. It is bounded, because the number of paths is not."""

    def keep(self, key: object, found: object, size: int) -> None:
        """Caches a result. `size` is the length of the path in bytes."""
        if size <= _MAX_CACHED_PATH_BYTES:
            if len(self) >= _MAX_CACHED_METHODS:
                self.clear()
            self[key] = found
