"""The optional address of a command: its first argument, --endpoints, RAFTIFY_ENDPOINTS, or the default of `serve`.

Only the shape of the first argument decides whether it is the address. The number of arguments never does, so a
forgotten argument cannot send a command to another cluster.
"""

import os
import re
import socket
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import click

from .._errors import InvalidConfig
from .._model.paths import unquoted
from .._model.url import ClusterUrl, is_url, parse_url
from ._exit import CliError, ExitCode, InvalidAddress

#: The address of `raftify_cli serve` without --peers.
DEFAULT_ADDR: Final = "127.0.0.1:7001"
VARIABLE: Final = "RAFTIFY_ENDPOINTS"

#: The placeholder for an omitted address. No real command line can contain it.
OMITTED: Final = "\0"
_URL: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")
_HOST_AND_PORT: Final = re.compile(r"[^\s/]+:[0-9]+")


class _Choice(NamedTuple):
    """The address of the running command, and where it came from."""

    addr: str
    #: `--endpoints`, `RAFTIFY_ENDPOINTS`, `default` or `argument`.
    source: str
    #: Whether the command's next argument is a name, which the user may have meant instead.
    precedes_name: bool


class Address(click.Argument):
    """The argument ADDR. If it was omitted, the command receives the address from the next source."""

    def __init__(self, param_decls: Sequence[str], **settings: Any) -> None:
        super().__init__(param_decls, **{**settings, "required": True, "callback": _resolve})

    def takes(self, word: str) -> bool:
        """Returns whether a command's first argument is meant for this parameter, and not for the next one."""
        return looks_like_address(word)


def _remember(context: click.Context, _parameter: click.Parameter, value: str | None) -> None:
    if value is not None:
        context.ensure_object(dict)["endpoints"] = value


#: Accepted both before and after the name of a command.
option = click.option(
    "--endpoints",
    metavar="ADDR",
    is_eager=True,
    expose_value=False,
    callback=_remember,
    help=f"Nodes to contact if ADDR is omitted: host:port,... or a URL.  [default: ${VARIABLE}, or {DEFAULT_ADDR}]",
)


def looks_like_address(word: str) -> bool:
    """Also accepts near misses, such as a port above 65535 or an empty shell variable, so that they are reported."""
    parts = [part.strip() for part in word.split(",") if part.strip()]
    if not parts or _URL.match(parts[0]):
        return not word.strip().lower().startswith("s3://")  # the destination of `archive run`
    return all(len(part.split()) == 1 for part in parts) and any(map(_HOST_AND_PORT.fullmatch, parts))


def _arguments_of(command: click.Command) -> list[click.Parameter]:
    return [one for one in command.params if isinstance(one, click.Argument)]


def with_address(command: click.Command, words: Sequence[str]) -> list[str]:
    """Returns the words from the command's first argument on, with a placeholder if they start with no address."""
    address, *others = _arguments_of(command)
    assert isinstance(address, Address)
    if words and (not others or address.takes(words[0])):
        return list(words)
    return [OMITTED, *words]


def _resolve(context: click.Context, parameter: click.Parameter, value: Any) -> Any:
    if context.resilient_parsing:  # shell completion
        return value
    state = context.ensure_object(dict)
    if value not in (OMITTED, (OMITTED,)):
        addr, source = value[0] if parameter.nargs == -1 else value, "argument"
    elif "endpoints" in state:
        addr, source = state["endpoints"], "--endpoints"
    elif named := os.environ.get(VARIABLE):
        addr, source = unquoted(named), VARIABLE
    else:
        addr, source = DEFAULT_ADDR, "default"
    state["address"] = _Choice(addr, source, any(one.name == "name" for one in _arguments_of(context.command)))
    if is_url(addr):
        state["url"] = url = parsed_url(addr)
        # The --timeout of some commands limits a wait or a whole transfer. Those have no default.
        has_call_timeout = any(
            one.name == "timeout" and isinstance(one.default, float) for one in context.command.params
        )
        if url.timeout and has_call_timeout:
            context.default_map = {"timeout": url.timeout}
    if source == "argument":
        return value
    return (addr,) if parameter.nargs == -1 else addr


def parsed_url(text: str) -> ClusterUrl:
    """Parses a URL. It may have the options of the SQL drivers, so that an application's URL works for any command."""
    try:
        return parse_url(text, ("statement_timeout", "leader_timeout", "foreign_keys", "local"))
    except InvalidConfig as error:
        raise InvalidAddress(f"not an address or a valid URL: {error}", text) from None


def chosen_url() -> ClusterUrl | None:
    """Returns the URL of the running command, or None if it has plain addresses."""
    context = click.get_current_context(silent=True)
    return (context.obj or {}).get("url") if context else None


def is_argument() -> bool:
    """Returns whether the running command has its address from its first argument."""
    return bool(click.get_current_context().obj["address"].source == "argument")


def reads_stale() -> bool:
    """Returns whether the running command has --stale, or a URL with `level=stale`."""
    context, url = click.get_current_context(silent=True), chosen_url()
    return bool((context and context.params.get("stale")) or (url and url.is_stale))


def hint(state: Mapping[str, Any], error: Exception) -> str:
    """Returns a suffix for an error that may be caused by the choice of address, and otherwise an empty string."""
    choice: _Choice | None = state.get("address")
    if choice is None:
        return ""
    if choice.source == "argument":
        is_suspect = isinstance(error, click.MissingParameter) or isinstance(error.__cause__, socket.gaierror)
        if choice.precedes_name and is_suspect and not is_url(choice.addr):
            return f"; {choice.addr} was taken as the address, so if it is a name, put ADDR before it"
    elif (isinstance(error, InvalidAddress) and error.text in choice.addr) or (
        isinstance(error, CliError) and error.code is ExitCode.NO_CONNECTION
    ):
        if choice.source == "default":
            return f" (this is the default address; pass another as the first argument, or set {VARIABLE})"
        return f" (the address is from {choice.source})"
    return ""
