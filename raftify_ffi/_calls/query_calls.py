"""The caller's side of a query to a `Replicated` class. Queries are encoded for the last known active version."""

from collections.abc import Callable
from typing import Any

import msgspec

from .._apply.query_ticket import SLOW_QUERY_ADVICE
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


class Called:
    """A query of a class with its arguments."""

    def __init__(
        self, method: Query[Any, Any, Any], arguments: tuple[Any, ...], named: dict[str, Any], versions: dict[str, int]
    ) -> None:
        signature_of(method)  # raises for a method outside of a class
        assert method.owner is not None
        self._method = method
        self._name = method.__name__
        self._since = method.since or 1
        self._arguments = arguments
        self._named = named
        self._interfaces = versions_of(method.owner)
        self._newest = interface_of(method.owner)
        self._versions = versions
        #: The last known active version.
        self._version = versions.get(self._newest.name, self._newest.version)
        if not self._can_read(self._version):
            self._version = self._newest.version
        try:
            self.write()  # raises for invalid arguments before anything is sent
        except Refused:
            self._version = self._newest.version  # it may have been activated since
            self.write()

    def _can_read(self, version: int) -> bool:
        """Returns whether the result in that version can be trusted. Records that are encoded by position do not show
        what a later version has changed.
        """
        if version <= self._newest.version:
            return True
        classes = [cls for _, cls in signature_of(self._method).result_kind.classes]
        return not any(
            issubclass(cls, tuple) or (issubclass(cls, msgspec.Struct) and cls.__struct_config__.array_like)
            for cls in classes
        )

    def _signature(self) -> Signature:
        """Returns the signature in that version. If this process does not know the version, the query is assumed to be
        unchanged: the node validates the arguments, and `read` validates the result.
        """
        interface = self._interfaces.get(self._version, self._newest)
        there = getattr(interface.cls, self._name, None)
        return signature_of(there if isinstance(there, Query) else getattr(self._newest.cls, self._name))

    def write(self) -> bytes:
        oldest = max(self._version, self._since)
        try:
            version, written = self._signature().write_oldest(self._arguments, self._named, oldest)
        except InvalidArgument as error:
            check_migrated_arguments(error, self._method, self._interfaces.get(self._version, self._newest))
            raise
        return self._newest.beginning(self._name, version) + written

    def read(self, answer: bytes) -> Any:
        signature = self._signature()
        decode = result_reader(self._method, signature, self._version)
        is_outdated = self._version > self._newest.version
        # Within one version, a decoder that converts results checks for renames itself.
        rules = rules_of(self._interfaces.get(self._version, self._newest).cls)
        checks_renames = is_outdated or not rules.converts_calls
        return _read(signature, decode, answer, checks_renames=checks_renames, is_outdated=is_outdated)

    def asks_again(self, error: Refused) -> bool:
        if error.code == "raftify.version" and isinstance(error.data, dict):
            in_force = error.data.get("version")
            if type(in_force) is int and in_force != self._version and self._can_read(in_force):
                self._versions[self._newest.name] = self._version = in_force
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
    advice = f"; {SLOW_QUERY_ADVICE}" if "has not replied" in str(error) else ""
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
