"""The paths of parts, and the checks that calls from members and clients share."""

import functools
import inspect
from typing import Any, Final

import msgspec
from msgspec import msgpack

from .._classes.definition.class_rules import rules_of
from .._classes.definition.description import query_at
from .._classes.definition.interface import Interface
from .._classes.definition.methods import Command, Method
from .._classes.definition.part_paths import PartMethod, ResolvedPath
from .._classes.definition.replicated import interface_of, signature_of
from .._classes.definition.signature import Signature, wrong_call
from .._classes.versions.history import refused
from .._classes.versions.result_fields import unchecked_fields
from .._errors import InvalidArgument, plain_copy
from .._formats import NEWEST_FORMAT
from .._util.numpy_numbers import encode_numpy
lazy from .._machine.base import Machine

#: The maximum number of characters of a path to quote in a message.
_MAX_PATH_CHARS: Final = 200


class Path:
    """The names and keys that lead to a part, as they were given to `at`."""

    __slots__ = ("_text", "data")

    def __init__(self, path: tuple[object, ...]) -> None:
        text = ", ".join(map(repr, path))
        self._text = f"at({text if len(text) <= _MAX_PATH_CHARS else f'{text[:_MAX_PATH_CHARS]}…'})"
        if not path:
            raise InvalidArgument(
                'at() requires the name of a part, as in at("locks"), followed by a key if the field is a dict of parts'
            )
        try:
            #: The encoded path, which follows the arguments in a log entry.
            self.data = msgpack.encode(path, enc_hook=encode_numpy)
        except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
            raise InvalidArgument(f"{self._text}: {error}") from None

    def __repr__(self) -> str:
        return self._text

    def look_up(
        self, interface: Interface, method: Method[Any, Any, Any]
    ) -> tuple[ResolvedPath, str, Signature | None]:
        """Returns the part, the method's name on that part, and its signature, or None if this version of the root
        class lacks the method.
        """
        owner = owner_of(method)
        try:
            target = ResolvedPath(interface, self.data)
        except ValueError as error:
            raise InvalidArgument(f"{self}: {error}") from None
        part = target.part
        if not issubclass(part.cls, owner) and owner.__raftify__.name != part.kind:
            raise InvalidArgument(f"{self} is a {part.kind}, but {method!r} belongs to another class")
        mine = getattr(part.cls, method.__name__, None)
        if isinstance(method, Command):
            name = mine.name if isinstance(mine, Command) else method.name
            return target, name, interface.part_commands.get(f"{target.name}.{name}")
        return target, method.__name__, query_at(mine, interface.version)

    def method_on(self, machine: Machine, method: Method[Any, Any, Any]) -> tuple[PartMethod, bytes | None]:
        """Returns the part's method in the active version, and the prefix of its encoded calls (None for a query)."""
        known: tuple[PartMethod, bytes | None] | None = machine.part_methods.get((self.data, method))
        if known is not None:
            return known
        found = self._look_up_on(machine, method)
        machine.part_methods.keep((self.data, method), found, len(self.data))
        return found

    def _look_up_on(self, machine: Machine, method: Method[Any, Any, Any]) -> tuple[PartMethod, bytes | None]:
        interface = machine.interface
        if interface.format < NEWEST_FORMAT:
            interface = self._interface_for(machine, method)
        target, name, signature = self.look_up(interface, method)
        if signature is None:
            raise refused(
                f"{method!r} does not exist in version {interface.version} of {interface.name}, which is the active "
                "version",
                interface.version,
            ).of_the_library()
        if isinstance(method, Command):
            beginning = beginning_of(target.part.kind, interface.version, name)
            return machine.of_part(target, signature, self.data), beginning
        if machine.versions.lost_fields:
            expected = unchecked_fields(signature_of(method))
            machine.versions.check_result_fields(f"{target.name}.{name}", signature, expected)
        return machine.of_part(target, signature, None), None

    def _interface_for(self, machine: Machine, method: Method[Any, Any, Any]) -> Interface:
        """Returns the newest library format's interface for a command that the active one lacks.

        A state enters a new format only with its next command. So a member sends such a command as a client would, and
        the log decides whether it exists.
        """
        active = machine.interface
        newest = machine.declared[active.version].in_format(NEWEST_FORMAT)
        target, _, signature = self.look_up(newest, method)
        if isinstance(method, Command):
            return active if signature is None else newest
        if target.name and target.name not in active.parts:
            text = f"{active.name} has no part {target.name!a} in library format {active.format}"
            raise wrong_call(text).of_the_library()
        return active


def owner_of(method: object) -> type[Any]:
    if not isinstance(method, Method) or method.owner is None:
        raise InvalidArgument(
            f"call({method!r}): expected a @command or @query method of the part's class, such as Lock.acquire"
        )
    return method.owner


@functools.cache
def beginning_of(kind: str, version: int, command: str) -> bytes:
    """Returns the prefix of an encoded call to a part: a five-element array, up to the arguments."""
    return b"\x95" + b"".join(map(msgpack.encode, (kind, version, command)))


def check_method(method: object, of: str) -> None:
    if not isinstance(method, Method):
        name = method if isinstance(method, str) else getattr(method, "__name__", "")
        full = getattr(method, "__qualname__", "")
        if inspect.isfunction(inspect.unwrap(method) if callable(method) else None) and full.rpartition("<locals>.")[
            2
        ].count("."):
            raise InvalidArgument(
                f"call({full}): this is a plain method; decorate it with @command if it changes the state, or else @query"
            )
        one = full if full.count(".") == 1 else f"{of}{name or '…'}"
        raise InvalidArgument(
            f"call({method!r}): expected a @command or @query method, accessed on its class, such as {one}"
        )


def check_migrated_arguments(error: InvalidArgument, method: Method[Any, Any, Any], active: Interface) -> None:
    """Raises `Refused` if the arguments are rejected only because the caller's version is not active yet."""
    own = interface_of(owner_of(method))
    if own.version > active.version:
        rules_of(own.cls).check_early_call(error, method, active)


def with_active_version(error: InvalidArgument, interface: Interface, newest: int) -> InvalidArgument:
    """Adds the active version to an argument error if the application has a newer version, which may accept the
    arguments.
    """
    if interface.version == newest:
        return plain_copy(error)  # a frame that holds the error that it raises is a reference cycle
    return InvalidArgument(f"{error}; the active version of {interface.name} is {interface.version}, not {newest}")
