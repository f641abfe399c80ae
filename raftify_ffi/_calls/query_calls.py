"""The caller's side of a query to a `Replicated` class. Queries are encoded for the last known active version."""

from collections.abc import Callable
from functools import cached_property, lru_cache
from typing import Any, Final

import msgspec

from .._apply.query_ticket import LATE_QUERY_ADVICE
from .._classes.definition.class_rules import rules_of
from .._classes.definition.methods import Command, Query
from .._classes.definition.replicated import interface_of, signature_of, versions_of
from .._classes.definition.signature import Signature
from .._classes.versions.result_fields import unchecked_fields
from .._classes.versions.results import check_no_defaults, result_reader
from .._errors import InvalidArgument, RaftError, RaftTimeout, Refused
from .._model.call_format import expecting
from .._model.store import command_bytes
from .._model.watch import Plain, Question
from .calls import Path, beginning_of, check_migrated_arguments
from .routes import oldest_encoding


def question_of(
    what: object,
    arguments: tuple[Any, ...],
    named: dict[str, Any],
    versions: dict[str, int] | None = None,
    path: Path | None = None,
) -> Question[Any]:
    """Builds a `Question` from a query method and its arguments, or from bytes.

    `versions` maps each class to the active version that a client last saw, and is updated when the client sees
    another. `path` selects the part to query, if any.
    """
    if isinstance(what, Query) and path is not None:
        return OfPart(what, arguments, named, path)
    if isinstance(what, Query):
        return Called(what, arguments, named, {} if versions is None else versions)
    if isinstance(what, Command):
        raise InvalidArgument(f"{what!r} is a command and cannot be watched; pass a @query method")
    if arguments or named:
        raise InvalidArgument(
            f"{what!r} does not accept arguments; pass a @query method such as Accounts.total, or bytes without "
            "arguments"
        )
    return Plain(command_bytes(what))


class _QueryRoute:
    """What the calls of one query have in common while the caller assumes one active version."""

    def __init__(self, method: Query[Any, Any, Any], version: int | None) -> None:
        """Without `version`, it assumes the newest one."""
        signature_of(method)  # raises for a method outside of a class
        assert method.owner is not None
        newest = interface_of(method.owner)
        self.method = method
        self.class_name = newest.name
        self.version = newest.version if version is None else version
        self._is_outdated = self.version > newest.version

        # If this process does not know the version, the query is assumed to be unchanged: the node validates the
        # arguments, and `read` validates the result.
        self._interface = versions_of(method.owner).get(self.version, newest)
        name = method.__name__
        there = getattr(self._interface.cls, name, None)
        self._signature = signature_of(there if isinstance(there, Query) else getattr(newest.cls, name))

        oldest = max(self.version, method.since or 1)
        self._prefix, self._write = oldest_encoding(self._signature.declared, newest.name, oldest, name, None)
        # Within one version, a decoder that converts results checks for renames itself.
        self._checks_renames = self._is_outdated or not rules_of(self._interface.cls).converts_calls

    @cached_property
    def is_readable(self) -> bool:
        """Whether the result can be trusted. Records that are encoded by position do not show what a later version has
        changed.
        """
        if not self._is_outdated:
            return True
        classes = [cls for _, cls in signature_of(self.method).result_kind.classes]
        return not any(
            issubclass(cls, tuple) or (issubclass(cls, msgspec.Struct) and cls.__struct_config__.array_like)
            for cls in classes
        )

    @cached_property
    def _decode(self) -> Callable[[bytes], Any]:
        return result_reader(self.method, self._signature, self.version)

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        try:
            return self._prefix + self._write(arguments, named)
        except InvalidArgument as error:
            check_migrated_arguments(error, self.method, self._interface)
            raise

    def read(self, answer: bytes) -> Any:
        return _read(
            self._signature, self._decode, answer, checks_renames=self._checks_renames, is_outdated=self._is_outdated
        )


_route_of: Final = lru_cache(maxsize=1024)(_QueryRoute)


class Called:
    """A query of a class with its arguments. They are encoded once, unless another version turns out to be active."""

    __slots__ = ("_arguments", "_data", "_named", "_route", "_versions")

    def __init__(
        self, method: Query[Any, Any, Any], arguments: tuple[Any, ...], named: dict[str, Any], versions: dict[str, int]
    ) -> None:
        self._arguments = arguments
        self._named = named
        self._versions = versions

        self._route = newest = _route_of(method, None)
        version = versions.get(newest.class_name)
        if version is not None and (known := _route_of(method, version)).is_readable:
            self._route = known

        # This raises for invalid arguments before anything is sent.
        try:
            self._data = self._route.write(arguments, named)
        except Refused:
            self._route = newest  # it may have been activated since
            self._data = newest.write(arguments, named)

    def write(self) -> bytes:
        if not self._data:
            self._data = self._route.write(self._arguments, self._named)
        return self._data

    def read(self, answer: bytes) -> Any:
        return self._route.read(answer)

    def asks_again(self, error: Refused) -> bool:
        if error.code == "raftify.version" and isinstance(error.data, dict):
            in_force = error.data.get("version")
            is_other = type(in_force) is int and in_force != self._route.version
            if is_other and (route := _route_of(self._route.method, in_force)).is_readable:
                self._versions[route.class_name] = route.version
                self._route, self._data = route, b""
                return True
        return error.code == "raftify.no_state"


class OfPart:
    """A query of a part with its arguments. The caller knows only the part's class."""

    def __init__(
        self, method: Query[Any, Any, Any], arguments: tuple[Any, ...], named: dict[str, Any], path: Path
    ) -> None:
        self.method = method
        self._signature = signature_of(method)  # raises for a method outside of a class
        assert method.owner is not None
        version, written = self._signature.write_oldest(arguments, named, method.since or 1)
        self._data = beginning_of(method.owner.__raftify__.name, version, method.__name__) + written + path.data
        self._expected = unchecked_fields(self._signature) if self._signature.result_kind.classes else None

    def write(self) -> bytes:
        return expecting(self._expected, self._data) if self._expected else self._data

    def read(self, answer: bytes) -> Any:
        return _read(self._signature, self._signature.result, answer, checks_renames=True, is_outdated=False)

    def asks_again(self, error: Refused) -> bool:
        return error.code == "raftify.no_state"


def late_query(error: RaftTimeout, method: Query[Any, Any, Any]) -> RaftTimeout:
    """Returns the error for a query that timed out. It names the query, and adds advice if a node had received it."""
    if type(error) is not RaftTimeout:
        return error  # there was no leader
    advice = f"; {LATE_QUERY_ADVICE}" if "has not replied" in str(error) else ""
    return RaftTimeout(f"{signature_of(method).where}: {error}{advice}", retryable=error.retryable)


def _read(
    signature: Signature, decode: Callable[[bytes], Any], answer: bytes, *, checks_renames: bool, is_outdated: bool
) -> Any:
    try:
        if checks_renames and signature.result_kind.records:
            check_no_defaults(signature, answer, is_outdated=is_outdated)
        return decode(answer)
    except (ValueError, msgspec.MsgspecError) as error:
        raise RaftError(
            f"{signature.where}: the result does not match the type {signature.result_kind.text} that this application "
            f"declares ({error}); use the same class definition as the nodes"
        ) from None
