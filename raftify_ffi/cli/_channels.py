"""The group `channel`: publish and subscribe."""

import json
from contextlib import suppress
from typing import Any, Final

import click

from .._util.escape import escape_json
from . import _calls, _options, _paging, _render, _service, _values
lazy from ..kit import MessagesMissed, Shared

_COLUMNS: Final = ("channel", "buffered messages", "bytes")


@click.group("channel")
def _channel() -> None:
    """Publish messages, subscribe to them, and list channels."""


@_channel.command("list", short_help="List the channels that have recent messages.")
@_options.any_node
@_paging.options
def _list(addr: str, **page: Any) -> None:
    """List the channels that have messages in the cluster's buffer. The cluster does not track subscribers."""
    _paging.list_records(addr, lambda shared: shared.list_channels, _COLUMNS, **page)


@_channel.command("show", short_help="Show the number and size of a channel's recent messages.")
@_options.any_node
@click.argument("name", metavar="CHANNEL")
@_options.output_option
def _show(addr: str, name: str, output: str | None) -> None:
    """Show the number and size of the messages of CHANNEL in the cluster's buffer. The exit code is 1 if it has none."""
    absent = f"the channel {name} has no buffered messages"
    _paging.show_record(addr, lambda shared: shared.list_channels, _COLUMNS, name, output, if_absent=absent)


@_channel.command("publish", short_help="Send a message to a channel's subscribers.", **_options.OPTIONS_FIRST)
@_options.any_node
@click.argument("name", metavar="CHANNEL")
@_values.value_parameters
def _publish(addr: str, name: str, value: Any) -> None:
    """Send VALUE to the current subscribers of CHANNEL:

        raftify_cli channel publish news hello

    It prints nothing, and exits once the message is committed.
    """
    _service.ask(addr, lambda shared: shared.channel(name).publish(value))


@_channel.command("subscribe", short_help="Print a channel's messages as they are published.")
@_options.json_option
@_options.any_node
@click.argument("name", metavar="CHANNEL")
@click.option("--count", type=click.IntRange(1), help="Exit after this many messages.")
def _subscribe(addr: str, name: str, count: int | None) -> None:
    """Print each new message of CHANNEL as one line of JSON, until Ctrl-C.

    A line on stderr tells when the subscription has begun, and when messages were missed.
    """

    async def work(shared: Shared) -> None:
        messages, printed = await shared.channel(name).subscribe(), 0
        _render.line(f"subscribed to {name}", err=True)
        while printed != count:
            try:
                message = await anext(messages)
            except MessagesMissed:
                _render.line("messages were missed here, because this subscriber fell behind", err=True)
            else:
                click.echo(escape_json(json.dumps(_calls.plain(message), ensure_ascii=False)))
                printed += 1

    with suppress(KeyboardInterrupt):
        _service.ask(addr, work)


@_channel.command("delete", short_help="Delete a channel's recent messages.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="CHANNEL")
def _delete(addr: str, name: str, output: str) -> None:
    """Delete the messages of CHANNEL from the cluster's buffer. Its subscribers stay subscribed."""
    deleted = _service.ask(addr, lambda shared: shared.channel(name).delete())
    _render.say(output, f"messages deleted from the channel {name}: {deleted}", {"channel": name, "deleted": deleted})


COMMANDS = (_channel,)
