"""Decides under which class name and version a client sends a command of a `Replicated` class."""

from __future__ import annotations

from typing import Any

from msgspec import msgpack

from .._errors import InvalidArgument
from .._replicated.calls import Path, check_method, owner_of
from .._replicated.methods import Command, Method
from .._replicated.part_paths import Recent
from .._replicated.replicated import Interface, interface_of, layout_of, signature_of, versions_of
from .._replicated.signature import Signature


def call_prefix(cls: str, version: int, name: str, path: bytes) -> bytes:
    """Returns the encoded prefix of a call, up to its arguments. A call to a part has its path as a fifth value."""
    return (b"\x95" if path else b"\x94") + b"".join(map(msgpack.encode, (cls, version, name)))


class Route:
    """Encodes the calls of one command, and decodes their results."""

    __slots__ = ("_prefix", "_signature", "cls", "interface", "method", "path", "reported", "result", "version")

    def __init__(
        self, method: Command[Any, Any, Any], signature: Signature, cls: str, version: int, path: bytes
    ) -> None:
        self.method, self.cls, self.version, self.path = method, cls, version, path
        self._signature = signature.declared
        self._prefix = call_prefix(cls, version, method.name, path)
        self.result = signature.result
        #: The class version, if the command is sent to the root of the state under its own class's name.
        self.interface: Interface | None = None
        #: The active version of that class that the cluster had last reported when this route was chosen.
        self.reported: int | None = None

    @classmethod
    def to_root(cls, method: Command[Any, Any, Any], interface: Interface) -> Route:
        route = cls(method, interface.commands[method.name], interface.name, interface.version, b"")
        route.interface = interface
        return route

    def encode(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        """Encodes a call in the oldest version that can express it. Raises `InvalidArgument` for invalid arguments."""
        signature = self._signature
        if not signature.additions:
            return self._prefix + signature.write(arguments, named) + self.path
        version, written = signature.write_oldest(arguments, named, self.version)
        return call_prefix(self.cls, version, self.method.name, self.path) + written + self.path


class Routes:
    """The routes of a client's recent commands. Other threads than that of its event loop may only call `known`."""

    __slots__ = ("_recent", "_versions")

    def __init__(self, versions: dict[str, int]) -> None:
        """`versions` has the last known active version of each class, by name."""
        self._versions = versions
        self._recent = Recent()

    def known(self, method: Method[Any, Any, Any], path: Path | None) -> Route | None:
        """Returns the route of an earlier call, unless the cluster has reported another version since."""
        try:
            route: Route | None = self._recent.get(method if path is None else (method, path.data))
        except TypeError:
            return None  # unhashable, such as the result of calling the method by mistake
        if route is not None and route.interface is not None and route.reported != self._versions.get(route.cls):
            return None
        return route

    def choose(self, method: Method[Any, Any, Any], path: Path | None) -> Route:
        """Returns the route for a first call, and keeps it. Raises `InvalidArgument` if the method is not a command."""
        self.keep(route := self._choose(method, path))
        return route

    def keep(self, route: Route) -> None:
        """Makes this the route of later calls."""
        self._recent.keep((route.method, route.path) if route.path else route.method, route, len(route.path))

    def _choose(self, method: Method[Any, Any, Any], path: Path | None) -> Route:
        if path is None:
            check_method(method, "Accounts.")
        else:
            owner_of(method)
        if not isinstance(method, Command):
            raise InvalidArgument(f"{method!r}: a client can only call @command or @query methods")
        signature = signature_of(method)  # raises for a method outside of a class
        owner = method.owner
        assert owner is not None
        if path is not None:
            # A part's command only gains optional arguments unless it changes its name, so any version since its first
            # one will do.
            return Route(
                method, signature, owner.__raftify__.name, layout_of(owner).since.get(method.name, 1), path.data
            )
        newest = interface_of(owner)
        reported = self._versions.get(newest.name)
        interface = versions_of(owner).get(reported or newest.version, newest)
        # The cluster may have been upgraded since it last replied. If not, it reports which version is active.
        route = Route.to_root(method, interface if method.name in interface.commands else newest)
        route.reported = reported
        return route
