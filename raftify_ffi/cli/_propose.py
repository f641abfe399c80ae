"""The command `propose`, for a store of bytes."""

from __future__ import annotations

import click

from . import _arguments, _cluster, _decode, _options, _render
from ._exit import CliError, ExitCode


@click.command(short_help="Propose a command and show its result.")
@_options.any_node
@click.option("--data", help="Text of the command.")
@click.option(
    "--file",
    "path",
    type=click.Path(allow_dash=True),
    callback=_arguments.path_or_stream,
    help="File that contains the command (- for stdin).",
)
@_options.online
def propose(addr: str, data: str | None, path: str | None, timeout: float, output: str | None) -> None:
    """Propose a command to the cluster, and show what the state machine's `apply` returned."""
    addrs = _cluster.split_addrs([addr])
    if (data is None) == (path is None):
        raise CliError("propose: pass the command with either --data or --file", ExitCode.USAGE)
    # The command is what was typed, byte for byte, even if that is not UTF-8.
    command = data.encode(errors="surrogateescape") if data is not None else _arguments.read_bytes(path or "-")
    result = _cluster.change(addrs, timeout, lambda client: client.propose(command, timeout=timeout))
    shown = _decode.plain(result or b"")
    if _render.wants_json(output):
        _render.print_json({"result": shown})
    else:
        click.echo(_render.short(shown))


COMMANDS = (propose,)
