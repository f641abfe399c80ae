"""What a script sees of `raftify_cli`: commands with their arguments, options, exit codes."""

from collections.abc import Iterator
from typing import Any

import click

from raftify_ffi.cli import _app, _exit


def facts() -> dict[str, str]:
    """The form of every command, option and exit code."""
    codes = {f"{_app.PROGRAM} exit code {code.value}": f"= {code.name}" for code in _exit.ExitCode}
    return {**codes, **dict(_command(_app.app, _app.PROGRAM, None))}


def _command(command: click.Command, path: str, parent: click.Context | None) -> Iterator[tuple[str, str]]:
    context = click.Context(command, parent, info_name=path.rpartition(" ")[2])
    arguments = []
    for parameter in command.params:
        if isinstance(parameter, click.Argument):
            arguments.append(_argument(parameter))
            continue
        for name in (*parameter.opts, *parameter.secondary_opts):
            yield f"{path} {name}", f"option {', '.join(_option(parameter, context))}"
    yield path, f"({', '.join(arguments)})"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            yield from _command(inner, f"{path} {name}", context)


def _argument(parameter: click.Argument) -> str:
    """As a parameter of a Python function."""
    if parameter.nargs == -1:
        return f"*{parameter.name}"
    return str(parameter.name) if parameter.required else f"{parameter.name}=None"


def _option(parameter: click.Parameter, context: click.Context) -> Iterator[str]:
    """What it takes, and what holds without it."""
    kind: Any = parameter.type
    if getattr(parameter, "is_flag", False):
        yield "flag"
    elif isinstance(kind, click.Choice):
        yield from sorted(kind.choices)
    else:
        yield str(kind.name)
    if parameter.multiple:
        yield "several"
    if parameter.required:
        yield "required"
    if parameter.envvar:
        yield f"else ${parameter.envvar}"
    default = parameter.get_default(context)
    if default and isinstance(default, (int, float, str)):
        yield f"else {default}"
