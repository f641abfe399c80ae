"""The commands `call`, `query` and `watch`: the methods of the cluster's `Replicated` class by their names.
The cluster describes its class, so the program that has it is not needed. Arguments are text, and become
values by the types of the class.

`query` and `watch` also ask stores of bytes.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any, NamedTuple

import click
import msgspec
from msgspec import inspect, json, msgpack

from .._classes.definition.description import Description, MethodDescription, ParameterDescription
from .._errors import ApplyError, InvalidArgument, Refused
from .._model.call_format import NOTE_KEY
from .._model.wrong_cluster import is_from_sql_cluster
from .._util.escape import escape_json
from .._values.json.head_types import members_of_text
from .._values.json.json_wrapped import MASK, has_secrets
from .._values.old_data.patterns import check_slow_patterns
from .._values.types.additions import fill
from .._values.types.type_text import type_of
from . import _cluster, _decode, _options, _render, _values
from ._exit import CliError, ExitCode, InvalidUsage, one_line
lazy from .._client.client import RaftServiceClient


class Typed(NamedTuple):
    """A call as it was typed."""

    name: str
    arguments: Sequence[str]
    #: The arguments by name, as a JSON object.
    named: str | None
    #: The names and keys that lead to a part, as a JSON array.
    at: str | None = None


class _FileText(str):
    """An argument that was read from a file."""


named_option = click.option("--json", "named", metavar="JSON", help="Keyword arguments, as a JSON object.")
at_option = click.option("--at", metavar="JSON", help="Path to a part, as a JSON array of names and keys.")
data_option = click.option("--data", help="Query text, for a byte-level store.")
arguments_argument = click.argument("arguments", metavar="[ARGUMENT]...", nargs=-1, type=click.UNPROCESSED)


#: The options and arguments of a command that runs a query, on a class or on a store of bytes.
query_parameters = _options.combined(
    at_option,
    named_option,
    data_option,
    _options.timeout_option,
    _options.json_option,
    _options.any_node,
    click.argument("query", required=False),
    arguments_argument,
)


@click.command("call", short_help="Call a command or a query of the cluster's class.", **_options.OPTIONS_FIRST)
@at_option
@named_option
@_values.file_option
@_options.timeout_option
@_options.json_option
@_options.any_node
@click.argument("method")
@arguments_argument
def call(
    addr: str,
    method: str,
    arguments: tuple[str, ...],
    at: str | None,
    named: str | None,
    file: str | None,
    timeout: float,
) -> None:
    """Call a command or query of the cluster's Replicated class, and show its result as JSON:

        raftify_cli call withdraw ann 10

    Options go first. Each argument is parsed according to its parameter's type: as a string, as JSON, or as a
    value such as a date or a Decimal. If arguments may look like options, put -- before them all. A command is applied
    at most once, even if it is retried. Once it has succeeded, the exit code is 0 even if its result cannot be shown.
    """
    if file is not None:
        arguments += (_FileText(os.fsdecode(_values.read(file))),)
    call_method(addr, Typed(method, arguments, named, at), timeout)


@click.command("query", short_help="Run a read-only query on the cluster's state machine.", **_options.OPTIONS_FIRST)
@query_parameters
def query(addr: str, data: str | None, timeout: float, **typed: Any) -> None:
    """Like `call`, but only accepts queries. The result reflects every command that was acknowledged earlier.

    For a byte-level store, pass --data instead of a query name.
    """
    if isinstance(asked := _query_of(data, **typed), Typed):
        call_method(addr, asked, timeout, only_query=True)
    else:
        answer = _cluster.change(addr, timeout, lambda client: client.query(asked, timeout=timeout))
        _render.print_json(_decode.plain(answer))


@click.command("watch", short_help="Show a query's result whenever it changes.", **_options.OPTIONS_FIRST)
@query_parameters
def watch(addr: str, data: str | None, timeout: float, **typed: Any) -> None:
    """Show a query's result, and then each new result, until Ctrl-C. Each result is one line of JSON. Intermediate
    results may be skipped when changes are rapid, but the latest one is always shown.
    """
    asked = _query_of(data, **typed)
    if isinstance(asked, Typed):
        _cluster.change(addr, timeout, lambda client: _watch_query(client, asked, timeout))
    else:
        _cluster.change(addr, timeout, lambda client: _watch_bytes(client, asked))


def _query_of(
    data: str | None, query: str | None, arguments: tuple[str, ...], named: str | None, at: str | None
) -> Typed | bytes:
    """Returns the query of a class, or the one for a store of bytes."""
    if data is None:
        if query is None:
            raise InvalidUsage("the query is missing; pass its name, or use --data for a byte-level store")
        return Typed(query, arguments, named, at)
    if query is not None:
        raise InvalidUsage(f"{query}: pass either a query name or --data, not both")
    return data.encode(errors="surrogateescape")


COMMANDS = (call, query, watch)


def call_method(addr: str, typed: Typed, timeout: float, *, only_query: bool = False) -> None:
    """Calls a command or a query and prints its result as JSON."""

    async def work(client: RaftServiceClient) -> tuple[MethodDescription, bytes]:
        method, data = await _written(client, typed, timeout, only_query=only_query)
        ask = partial(_ask_any_member, client) if method.kind == "query" else client.propose
        return method, await _cluster.after_bootstrap(timeout, lambda left: ask(data, timeout=left))

    # Within a session a command is applied once.
    method, answer = _cluster.change(addr, timeout, work, session=True)
    with _render.result_of_applied_command() if method.kind == "command" else nullcontext():
        _render.print_json(_read(method, answer))


async def _ask_any_member(client: RaftServiceClient, query: bytes, *, timeout: float) -> bytes:
    return (await client._caller.ask_any_member(query, None, timeout)).data


async def _watch_query(client: RaftServiceClient, typed: Typed, timeout: float) -> None:
    """Prints the answer to a query, and then each other one, as one line of JSON."""
    shown = None
    while True:
        method, data = await _written(client, typed, timeout, only_query=True)
        try:
            async for answer in client.watch(data):
                if answer != shown:
                    shown = answer
                    _print_line(_read(method, answer))
        except Refused as error:
            # Another version came into force, in which the query may be written differently.
            if error.code != "raftify.version":
                raise


async def _watch_bytes(client: RaftServiceClient, data: bytes) -> None:
    async for answer in client.watch(data):
        _print_line(_decode.plain(answer))


def _print_line(value: Any) -> None:
    # `click.echo` flushes, so a process that reads from a pipe gets each line immediately.
    click.echo(escape_json(json.encode(value).decode()).encode())


# ---- the class of the cluster ----------------------------------------------------------------------------------------


def _entry(cls: str, version: int, name: str, arguments: dict[str, Any], path: bytes) -> bytes:
    """Returns a call: an array of four, or of five with the path to a part."""
    written = b"".join(map(msgpack.encode, (cls, version, name, arguments)))
    return b"\x95" + written + path if path else b"\x94" + written


def _path(at: str | None) -> bytes:
    """Returns the path to a part as it is sent, or nothing."""
    if at is None:
        return b""
    try:
        return msgpack.encode(json.decode(at, type=list[Any]))
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise InvalidUsage(
            f'--at {at}: {error}; pass the path to the part as a JSON array of names and keys, such as \'["locks", '
            '"report"]\''
        ) from None


async def _described(client: RaftServiceClient, path: bytes, timeout: float) -> Description:
    asked = _entry("raftify", 1, "interface", {}, path)
    try:
        answer = await _cluster.after_bootstrap(timeout, lambda left: client.query(asked, timeout=left))
        return msgpack.decode(answer, type=Description)
    except (InvalidArgument, ApplyError, msgspec.MsgspecError) as error:
        if isinstance(error, Refused) and (error.code or "").startswith("raftify.") and not is_from_sql_cluster(error):
            raise
        # A store of bytes does not understand the question, or answers none.
        reason = f" ({one_line(error)})" if isinstance(error, InvalidArgument) else ""
        raise CliError(
            f"the state machine of this cluster is not a Replicated class{reason}; for an SqliteStore, use: "
            "raftify_cli sql; for a byte-level store, use: raftify_cli propose, or query or watch with --data",
            ExitCode.REJECTED,
        ) from None


async def _written(
    client: RaftServiceClient, typed: Typed, timeout: float, *, only_query: bool
) -> tuple[MethodDescription, bytes]:
    """Returns the method that was named, and the call as it is sent."""
    path = _path(typed.at)
    description = await _described(client, path, timeout)
    method = _method_of(description, typed.name)
    if only_query and method.kind != "query":
        raise InvalidUsage(f"{typed.name} is a command, not a query; use: raftify_cli call")
    arguments = values_of(method, typed.arguments, typed.named)
    if method.is_of_datastore:  # the leader may run another release than the node that has described the method
        arguments[NOTE_KEY] = method.note
    return method, _entry(description.cls, description.version, method.name, arguments, path)


def _method_of(description: Description, name: str) -> MethodDescription:
    for method in description.methods:
        if method.name == name:
            return method
    if name in description.later_methods:
        raise InvalidUsage(
            f"{description.cls}.{name} needs version {description.later_methods[name]}, but version "
            f"{description.version} is active; once every member runs the new application, run: "
            f"raftify_cli version set ADDR {description.version + 1}"
        )
    known = "; ".join(sorted(map(str, description.methods))) or "none; use --at to call the methods of its parts"
    raise InvalidUsage(f"{description.cls} has no method {name!r}; available methods: {known}")


def _read(method: MethodDescription, answer: bytes) -> Any:
    """Returns a result as JSON can hold it. If its type is unknown to this release, it is shown as it was sent."""
    for strict in (True, False):  # an int beyond 64 bits is the text of its digits
        with suppress(TypeError, ValueError, msgspec.MsgspecError):
            if method.is_of_datastore:  # raises for a field of another release, which must be shown too
                msgpack.decode(answer, type=type_of(method.result, exact_keys=True), strict=strict)
            return plain(msgpack.decode(answer, type=type_of(method.result), strict=strict))
    return plain(msgpack.decode(answer))


# ---- arguments -------------------------------------------------------------------------------------------------------


def values_of(method: MethodDescription, arguments: Sequence[str], named: str | None) -> dict[str, Any]:
    """Returns all arguments by name, those with a default too."""
    by_place = [one for one in method.parameters if not one.by_name]
    if len(arguments) > len(by_place):
        extra = arguments[len(by_place)]
        hint = "; options must come before ADDR" if extra.startswith("-") else ""
        raise _wrong(method, f"unexpected extra argument {extra!r}{hint}")
    values = {one.name: _value(method, one, text) for one, text in zip(by_place, arguments)}
    for name, raw in _named(method, named).items():
        if name in values:
            raise _wrong(method, f"{name} is given twice")
        parameter = next((one for one in method.parameters if one.name == name), None)
        if parameter is None:
            raise _wrong(method, f"unknown argument {name!r}")
        values[name] = _from_json(method, parameter, bytes(raw).decode())
    for one in method.parameters:
        if one.name not in values:
            if one.default is msgspec.UNSET:
                raise _wrong(method, f"{one.name} is missing")
            values[one.name] = one.default
            continue
        try:
            check_slow_patterns(one.type, values[one.name])
        except msgspec.ValidationError as error:
            raise _wrong(method, f"{one.name} must be {one.type}: {error}") from None
    return values


def _named(method: MethodDescription, named: str | None) -> dict[str, msgspec.Raw]:
    try:
        return {} if named is None else json.decode(named, type=dict[str, msgspec.Raw])
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise _wrong(method, f"--json: expected a JSON object of keyword arguments: {error}") from None


def _wrong(method: MethodDescription, reason: str) -> CliError:
    """The signature comes last, because one with records can fill a screen."""
    return InvalidUsage(f"{reason}; the method is {method}")


def _invalid(method: MethodDescription, parameter: ParameterDescription, shown: str, cause: Exception) -> CliError:
    return _wrong(method, f"invalid value {_shown(parameter, shown)} for {parameter.name}: {cause}")


def _shown(parameter: ParameterDescription, text: str) -> str:
    return MASK if has_secrets(members_of_text(parameter.type)) else _render.short(text)


def _value(method: MethodDescription, parameter: ParameterDescription, text: str) -> Any:
    """Returns the value for an argument that was typed. Where text is taken, it stays as it is. Everything
    else is JSON, or the text of a date, a Decimal, a UUID and the like."""
    kind = type_of(parameter.type, exact_keys=True)
    parts = {type(part) for part in _parts(kind)}
    if inspect.StrType in parts:
        return _checked(method, parameter, kind, str(text))
    if inspect.BytesType in parts:
        return _checked(method, parameter, kind, os.fsencode(text))
    takes_any_json = inspect.CustomType in parts
    is_json_file = takes_any_json and isinstance(text, _FileText)
    text = text.removeprefix("\ufeff").strip()  # a file may have a byte order mark and a final newline
    try:
        return _decoded(method, parameter, text)
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        is_meant_as_json = is_json_file or text.startswith(("[", "{"))
        if not (is_meant_as_json and takes_any_json):  # `Json` would take malformed JSON for a string
            with suppress(msgspec.ValidationError):
                return msgspec.convert(text, kind)

        if is_meant_as_json:
            raise _invalid(method, parameter, repr(text), error) from None
        raise _wrong(
            method, f"{parameter.name} must be {parameter.type}, not {_shown(parameter, repr(text))}"
        ) from None


def _parts(kind: Any) -> list[inspect.Type]:
    """Returns the alternatives of a type, without their limits."""
    found = inspect.type_info(kind)
    parts = found.types if isinstance(found, inspect.UnionType) else (found,)
    return [part.type if isinstance(part, inspect.Metadata) else part for part in parts]


def _checked(method: MethodDescription, parameter: ParameterDescription, kind: Any, value: str | bytes) -> Any:
    try:
        return msgpack.decode(msgpack.encode(value), type=kind)
    except (ValueError, msgspec.MsgspecError) as error:
        raise _invalid(method, parameter, repr(value), error) from None


def _decoded(method: MethodDescription, parameter: ParameterDescription, text: str) -> Any:
    """Decodes JSON. A value that was written for an earlier class version gets the defaults of the added fields."""
    try:
        return json.decode(text, type=type_of(parameter.type, exact_keys=True, optional_keys=method.is_of_datastore))
    except msgspec.ValidationError:
        for older in parameter.older_types:
            with suppress(msgspec.ValidationError):
                value = json.decode(text, type=type_of(older, exact_keys=True))
                return msgspec.Raw(fill(msgpack.encode(value), parameter.added))
        raise


def _from_json(method: MethodDescription, parameter: ParameterDescription, text: str) -> Any:
    try:
        return _decoded(method, parameter, text)
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise _invalid(method, parameter, text, error) from None


# ---- results ---------------------------------------------------------------------------------------------------------


def plain(value: Any) -> Any:
    """Returns a result as JSON can hold it. Bytes are text where they are readable, as everywhere on the
    command line."""
    if isinstance(value, bytes):
        return _decode.plain(value)
    if isinstance(value, float):
        return _decode.number(value)
    if value is None or isinstance(value, (bool, int, str)):
        return value
    if isinstance(value, Mapping):
        return {_key(key): plain(one) for key, one in value.items()}
    if isinstance(value, (list, tuple)):
        return [plain(one) for one in value]
    return plain(msgspec.to_builtins(value, builtin_types=(bytes,)))


def _key(key: Any) -> str:
    shown = plain(key)
    return shown if isinstance(shown, str) else json.encode(shown).decode()
