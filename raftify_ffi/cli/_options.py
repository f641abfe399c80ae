"""The options and arguments that several commands share."""

import math
from collections.abc import Callable
from typing import Any, Final

import click

from .._ffi.durations import to_seconds
from . import _endpoints


def combined[F: Callable[..., Any]](*decorators: Callable[[F], F]) -> Callable[[F], F]:
    def apply(function: F) -> F:
        for decorator in reversed(decorators):
            function = decorator(function)
        return function

    return apply


def _table_or_json(on_terminal: str) -> Callable[[Any], Any]:
    text = f"Output format. Default: {on_terminal} on a terminal, otherwise JSON."
    return click.option("-o", "--output", type=click.Choice(["table", "json"]), default=None, help=text)


output_option = _table_or_json("a table")
text_output_option = _table_or_json("text")


#: For commands whose output is JSON in any case. They take the option like all others.
json_option = click.option(
    "-o", "--output", type=click.Choice(["json"]), default="json", expose_value=False, help="The output is always JSON."
)


#: For commands that say one sentence, also in a pipe.
sentence_option = click.option(
    "-o", "--output", type=click.Choice(["text", "json"]), default="text", help="Output format. Default: text."
)


class Seconds(click.FloatRange):
    """A duration such as `5`, `500ms` or `1h30m`, converted to seconds."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if math.isnan(seconds := to_seconds(value)):
            self.fail(f"{value!r} is not a number of seconds, or a duration such as 500ms or 1h30m", param, ctx)
        return super().convert(seconds, param, ctx)


class NodeId(click.IntRange):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter as error:
            self.fail(error.message.replace(self.name, "node id"), param, ctx)


def timeout_with_help(text: str, default: float | None = 5.0) -> Callable[[Any], Any]:
    kind = Seconds(min=0, min_open=True)
    return click.option("--timeout", type=kind, default=default, show_default=True, metavar="TIME", help=text)


timeout_option = timeout_with_help("Timeout for the call.")
changes = combined(timeout_option, sentence_option)
node_id_type = NodeId(min=1, max=2**64 - 1)
online = combined(timeout_option, output_option)
#: The address of any member; the leader is found from there. Several may be given, separated by commas, in case one
#: is down. It must be the command's first argument. The user may omit it, but the command always receives one.
any_node = combined(_endpoints.option, click.argument("addr", cls=_endpoints.Address, metavar="[ADDR]"))
nodes = combined(_endpoints.option, click.argument("addrs", cls=_endpoints.Address, metavar="[ADDR]...", nargs=-1))


#: Command settings that put options before ADDR, so that values such as `-5` need no quoting.
OPTIONS_FIRST: Final[dict[str, Any]] = {"context_settings": {"allow_interspersed_args": False}}
