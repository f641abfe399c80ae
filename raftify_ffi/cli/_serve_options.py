"""The sources of the options of `serve`: the command line, the environment, and the table `[serve]` of its file."""

import re
import socket
from collections.abc import Mapping
from typing import Any, Final

import click
from click.core import ParameterSource

from . import _arguments
from ._exit import InvalidUsage
from ._variables import SERVE_PREFIX
lazy from .._model.config import read_toml, remedy, table_of

#: The value of --id that derives the id from the host name.
HOSTNAME: Final = "hostname"


def _key(option: click.Parameter) -> str:
    return max(option.opts, key=len).removeprefix("--").replace("-", "_")


class ServeCommand(click.Command):
    """A command whose options each have an environment variable and a TOML key, both named after the option."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for option in self.params:
            option.envvar = SERVE_PREFIX + _key(option).upper()

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.BadParameter as error:
            if (option := error.param) is not None:
                source = ctx.get_parameter_source(option.name or "")
                if source is ParameterSource.ENVIRONMENT:
                    error.param_hint = str(option.envvar)
                elif source is ParameterSource.DEFAULT_MAP:
                    error.param_hint = f"{_key(option)} in the table [serve]"
            raise


def read_config(context: click.Context, parameter: click.Parameter, value: str | None) -> dict[str, Any]:
    """The callback of --config. Makes `[serve]` the defaults of the other options, and returns the remaining settings."""
    if value is None or context.resilient_parsing:
        return {}
    file = _arguments.path(context, parameter, value)
    try:
        settings = read_toml(file)
    except OSError as error:
        raise InvalidUsage(f"{file}: {error.strerror}; check the path") from None
    table = settings.pop("serve", {})
    if not isinstance(table, dict):
        raise InvalidUsage(f"{file}: serve must be a table; put its keys below a line [serve]")
    options = {_key(option): option for option in context.command.params if option is not parameter}
    defaults = {}
    for key, given in table.items():
        if (option := options.get(key)) is None:
            advice = f"use one of {', '.join(options)}" if table_of(key) is None else remedy("serve.", key, [])
            raise InvalidUsage(f"{file}: serve.{key} is not an option; {advice}")
        if isinstance(given, (dict, list)) and not option.multiple:
            raise InvalidUsage(f"{file}: serve.{key} takes one value; remove the brackets")
        defaults[option.name or key] = _words(given) if option.multiple else str(given)
    context.default_map = defaults
    return settings


def _words(given: object) -> list[str]:
    """Returns a TOML value as the values of a repeated option. A table becomes NAME=VALUE pairs."""
    if isinstance(given, dict):
        return [f"{name}={','.join(_words(value))}" for name, value in given.items()]
    return [str(one) for one in given] if isinstance(given, list) else [str(given)]


class IdOrHostname(click.IntRange):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if str(value).lower() == HOSTNAME:
            return HOSTNAME
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter:
            self.fail(f"{value!r} is not a node id; use an integer of at least 1, or {HOSTNAME}", param, ctx)


def id_from_hostname(nodes: Mapping[int, str]) -> int:
    """Returns the id of the member that has this host's name, or else the ordinal in that name plus 1.

    The name comes first because a host that has lost its data returns with the same ordinal, but needs a new id.
    """
    name = _first_label(socket.gethostname())
    names = {member: _first_label(str(addr).rpartition(":")[0]) for member, addr in nodes.items()}
    named = [member for member in names if names[member] == name]
    if len(named) == 1:
        return named[0]
    ordinal = re.fullmatch(r"(.+-)([0-9]+)", name)
    # If other members are listed under names of this form, the ordinal could select the id of one of them.
    if ordinal is None or any(other.startswith(ordinal[1]) for other in names.values()):
        raise InvalidUsage(
            f"--id {HOSTNAME}: the host name {name} does not identify one node; list it once in --peers, or pass a number"
        )
    return int(ordinal[2]) + 1


def _first_label(host: str) -> str:
    return host.partition(".")[0].lower()
