"""The commands for shared dicts."""

from __future__ import annotations

from typing import Any

import click

from . import _calls, _options, _render, _service, _values
from ._exit import CliError


@click.command("get", short_help="Show one key of a shared dict, or the entire dict.", **_options.OPTIONS_FIRST)
@click.option("-r", "--raw", is_flag=True, help="Print strings without quotes.")
@_options.json_option
@_options.any_node
@click.argument("name", metavar="DICT", required=False)
@click.argument("key", required=False, type=click.UNPROCESSED)
def _get(addr: str, name: str | None, key: str | None, raw: bool) -> None:
    """Show the value of KEY in the dict DICT as JSON, or the entire dict:

        raftify_cli get config colour

    Without DICT, lists the names of all dicts. The exit code is 1 if the key does not exist.
    """
    if name is None:
        from ..kit import Dicts

        _render.print_json(_service.ask(addr, lambda shared: shared._part("dicts").call(Dicts.names)))
        return
    if key is None:
        _render.print_json(_calls.plain(_service.ask(addr, lambda shared: shared.dict(name).contents())))
        return
    entry = _service.ask(addr, lambda shared: shared.dict(name).entry(key))
    if entry is None:
        raise CliError(f"there is no key {key} in the dict {name}")
    value = _calls.plain(entry.value)
    if raw and isinstance(value, str):
        _render.raw(value)
    else:
        _render.print_json(value)


@click.command("set", short_help="Set a key of a shared dict.", **_options.OPTIONS_FIRST)
@click.option("--ttl", metavar="TIME", help="Delete the key after this time: 90, 15m, 1h.")
@click.option(
    "--if-version",
    type=click.IntRange(min=0),
    help="Set the key only if it has this version; 0 means that it must not exist.",
)
@_options.json_option
@_options.any_node
@click.argument("name", metavar="DICT")
@click.argument("key", type=click.UNPROCESSED)
@_values.value_parameters
def _set(addr: str, name: str, key: str, value: Any, ttl: str | None, if_version: int | None) -> None:
    """Set KEY in the dict DICT, and show its new version:

        raftify_cli set config colour blue

    Without VALUE, the value is read from --file or stdin, and stored unchanged. Other options go first.
    """
    click.echo(_service.ask(addr, lambda shared: shared.dict(name).set(key, value, ttl=ttl, if_version=if_version)))


@click.command("delete", short_help="Delete a key of a shared dict.", **_options.OPTIONS_FIRST)
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="DICT")
@click.argument("key", type=click.UNPROCESSED)
def _delete(addr: str, name: str, key: str, output: str) -> None:
    """Delete KEY from the dict DICT, if it exists."""
    _service.ask(addr, lambda shared: shared.dict(name).delete(key))
    _render.say(output, f"the dict {name} no longer has the key {key}", {"dict": name, "key": key})


COMMANDS = (_get, _set, _delete)
