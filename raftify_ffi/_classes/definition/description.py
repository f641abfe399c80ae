"""Describes the commands and queries of a class as plain data, for clients that do not have the class."""

import functools
import inspect
from typing import Any, Literal

import msgspec

from ..._formats import NEWEST_FORMAT
from ..._values.codec.coders import encoder
from ..._values.codec.renaming import Renaming
from ..._values.types.additions import Default, strip
from ..._values.types.annotations import kind_at
from ..._values.types.stored_types import Member
from .interface import Interface
from .layout import Layout, Part
from .methods import Query
from .replicated import signature_of
from .signature import Signature


class ParameterDescription(msgspec.Struct, omit_defaults=True):
    """A parameter of a method."""

    name: str
    #: The type as text, which `type_text.type_of` parses.
    type: str
    #: The value to send if the caller omits the argument.
    default: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET
    #: Whether the parameter is keyword-only.
    by_name: bool = False
    #: If records within the type have gained fields: its text in the earlier versions, newest first, and the defaults
    #: that complete such a value.
    older_types: list[str] = []
    added: list[Default] = []


class MethodDescription(msgspec.Struct, omit_defaults=True):
    """A command or a query."""

    #: The name in the log.
    name: str
    kind: Literal["command", "query"]
    parameters: list[ParameterDescription]
    #: The type of the result as text.
    result: str
    #: For a datastore: the value to send as the argument `$caller`.
    note: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET

    @property
    def is_of_datastore(self) -> bool:
        return self.note is not msgspec.UNSET

    def __str__(self) -> str:
        shown = [f"{one.name}: {one.type}" for one in self.parameters]
        return f"{self.name}({', '.join(shown)}) -> {self.result}"


class Description(msgspec.Struct, omit_defaults=True):
    """One version of a class."""

    cls: str = msgspec.field(name="class")
    version: int
    methods: list[MethodDescription]
    #: The names of its base classes.
    bases: list[str] = []
    #: The methods that this node's code has in later versions, each with the first such version.
    later_methods: dict[str, int] = {}
    #: The cluster's library format. 0 from a node that does not report it.
    format: int = 0
    #: Why the next version must not be activated.
    obstacle: str = ""
    #: The library format without which that activation would lose time zones, if there is one.
    zone_format: int = 0
    #: Whether it removes a field with times, or turns it into a table. Only then does an older member prevent it.
    replaces_times: bool = False
    #: Whether it is a datastore's migration, which the nodes rehearse on request.
    is_rehearsed: bool = msgspec.field(name="rehearsed", default=False)
    #: Whether the nodes fill in the arguments and fields that a call omits (`ClassRules.converts_calls`).
    converts_calls: bool = msgspec.field(name="datastore", default=False)
    #: By queue: the type of the jobs that the class's outboxes put into it.
    job_types: dict[str, list[Member]] = {}


def base_names(cls: type[Any]) -> list[str]:
    """Returns the log names of the `Replicated` base classes of `cls`."""
    return [vars(base)["__raftify__"].name for base in cls.__mro__[1:] if "__raftify__" in vars(base)]


@functools.cache
def queries_of(interface: Interface) -> dict[str, Signature]:
    """Returns the query signatures of this version's class."""
    return _queries_in(interface.cls, interface.version)


def part_queries_of(interface: Interface) -> dict[str, Signature]:
    """Returns the query signatures of its parts, by names such as `locks.holder`."""
    return {
        f"{part.name}.{name}": signature
        for part in interface.parts.values()
        for name, signature in _queries_in(part.cls, interface.version).items()
    }


def _queries_in(cls: type[Any], version: int) -> dict[str, Signature]:
    found = {name: query_at(getattr(cls, name, None), version) for name in dir(cls)}
    return {name: one for name, one in found.items() if one is not None}


def query_at(method: object, version: int) -> Signature | None:
    """Returns the signature of a query in a class version, or None if `method` is not a query of that version."""
    if not isinstance(method, Query) or (method.since or 0) > version:
        return None
    signature = signature_of(method)
    return _for_queries(signature, version) if signature.marks else signature


@functools.cache
def _for_queries(signature: Signature, version: int) -> Signature:
    """Returns the signature in a class version, which also runs the queries of older callers."""
    return signature.at(version).accepting(one.default for one in signature.additions if one.version <= version)


def description_of(interface: Interface) -> Description:
    """Describes one version. A node also sends this in reply to the `interface` query."""
    commands = _public_commands(interface.layout, interface, "")
    methods, bases = _methods(commands, queries_of(interface)), base_names(interface.cls)
    description = Description(interface.name, interface.version, methods, bases)
    description.converts_calls = interface.cls.__raftify_rules__.converts_calls
    description.job_types = interface.cls.__raftify_rules__.job_types(interface.cls)
    return description


def description_of_part(interface: Interface, part: Part) -> Description:
    """Describes a part, which has the version of the root class."""
    commands = _public_commands(part.layout, interface, f"{part.name}.")
    return Description(
        part.kind, interface.version, _methods(commands, _queries_in(part.cls, interface.version)), base_names(part.cls)
    )


def _public_commands(layout: Layout, interface: Interface, prefix: str) -> dict[str, Signature]:
    """Returns the commands of the active library format, without the internal ones."""
    public = layout.commands_in(interface.version, NEWEST_FORMAT)
    active = layout.commands_in(interface.version, interface.format)
    handlers = interface.private_handlers
    return {name: one for name, one in active.items() if name in public and prefix + name not in handlers}


def _methods(commands: dict[str, Signature], queries: dict[str, Signature]) -> list[MethodDescription]:
    methods = [describe_method(name, "command", signature) for name, signature in commands.items()]
    return methods + [describe_method(name, "query", signature) for name, signature in queries.items()]


def describe_method(name: str, kind: Literal["command", "query"], signature: Signature) -> MethodDescription:
    parameters = [_describe_parameter(one, signature) for one in signature.parameters.values()]
    note = msgspec.Raw(signature.note) if signature.note else msgspec.UNSET
    return MethodDescription(name, kind, parameters, signature.result_kind.text, note)


def _describe_parameter(parameter: inspect.Parameter, signature: Signature) -> ParameterDescription:
    kind = signature.kinds[parameter.name]
    has_default = parameter.default is not parameter.empty
    encode = Renaming(kind.stored).writing(encoder(models=kind.models))
    added = [one.default for one in kind.additions if one not in kind.hidden]
    return ParameterDescription(
        signature.stored_names[parameter.name],
        kind.text,
        msgspec.Raw(strip(encode(parameter.default), kind.hidden)) if has_default else msgspec.UNSET,
        parameter.kind is inspect.Parameter.KEYWORD_ONLY,
        [kind_at(kind, version - 1).text for version in sorted({one.version for one in added}, reverse=True)],
        added,
    )
