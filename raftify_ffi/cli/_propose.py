"""The command `propose`, for a store of bytes."""

import click

from . import _arguments, _cluster, _decode, _options, _render
from ._exit import InvalidUsage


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
    if (data is None) == (path is None):
        raise InvalidUsage("propose: pass the command with either --data or --file")
    # The command is what was typed, byte for byte, even if that is not UTF-8.
    command = data.encode(errors="surrogateescape") if data is not None else _arguments.read_bytes(path or "-")
    result = _cluster.change(addr, timeout, lambda client: client.propose(command, timeout=timeout))
    shown = _decode.plain(result or b"")
    with _render.result_of_applied_command():
        _render.say(output, _render.short(shown), {"result": shown})


COMMANDS = (propose,)
