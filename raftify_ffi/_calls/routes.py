"""`Route`: the class name and version under which a command of a `Replicated` class is sent."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from msgspec import msgpack

from .._classes.definition.interface import Interface
from .._classes.definition.methods import Method
from .._classes.definition.part_paths import Recent
from .._classes.definition.signature import Signature
from .._classes.versions.results import result_reader
from .calls import Path

#: The routes of recent commands, by method, or by method and encoded path. Clients that 0.2.0 pickled name this class.
Routes = Recent
#: Encodes positional and named arguments.
type Write = Callable[[tuple[Any, ...], dict[str, Any]], bytes]


def call_prefix(cls: str, version: int, name: str, path: Path | None) -> bytes:
    """Returns the encoded prefix of a call, up to its arguments. A call to a part has its path as a fifth value."""
    return (b"\x94" if path is None else b"\x95") + b"".join(map(msgpack.encode, (cls, version, name)))


@dataclass(frozen=True, slots=True)
class Route:
    """Encodes the calls of one command as `prefix + write(arguments, named) + suffix`, and decodes their results."""

    method: Method[Any, Any, Any]
    path: Path | None
    #: The version of the root class that this route assumes to be active, if it assumes one.
    interface: Interface | None
    prefix: bytes
    #: Raises `InvalidArgument` for invalid arguments.
    write: Write
    suffix: bytes
    result: Callable[[bytes], Any]


def suffix_of(path: Path | None) -> bytes:
    """Returns what follows the arguments of a call."""
    return b"" if path is None else path.data


def guessed_route(
    method: Method[Any, Any, Any],
    signature: Signature,
    cls: str,
    version: int,
    path: Path | None,
    interface: Interface | None = None,
) -> Route:
    """Returns a route for a client, which cannot be sure of the active version. Each call names the oldest version
    that can express it, from `version` on."""
    declared = signature.declared
    prefix, write = oldest_encoding(declared, cls, version, method.name, path)
    return Route(method, path, interface, prefix, write, suffix_of(path), result_reader(method, declared, version))


def oldest_encoding(declared: Signature, cls: str, version: int, name: str, path: Path | None) -> tuple[bytes, Write]:
    """Returns a `prefix` and a `write` as in `Route`, for the oldest version that can express each call."""
    if not (declared.additions or declared.added_values):
        return call_prefix(cls, version, name, path), declared.write

    def write(arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        oldest, written = declared.write_oldest(arguments, named, version)
        return call_prefix(cls, oldest, name, path) + written

    return b"", write


def root_route(method: Method[Any, Any, Any], interface: Interface) -> Route:
    """Returns a client's route to the root of the state, in this version of the method's own class."""
    return guessed_route(method, interface.commands[method.name], interface.name, interface.version, None, interface)
