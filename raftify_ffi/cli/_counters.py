"""The group `counter`: shared counters."""

from typing import Any

import click

from . import _options, _paging, _render, _service
lazy from ..kit import Counters


@click.group("counter")
def _counter() -> None:
    """List, change and delete shared counters."""


@_counter.command("list", short_help="List the counters with their values.")
@_options.any_node
@_paging.options
def _list(addr: str, **page: Any) -> None:
    """List the counters with their values. A counter whose value is 0 is not stored, and is not listed."""
    _paging.list_numbers(addr, "counters", Counters.counter_page, ("counter", "value"), **page)


@_counter.command("show")
@_options.json_option
@_options.any_node
@click.argument("name", metavar="COUNTER")
def _show(addr: str, name: str) -> None:
    """Show the value of COUNTER."""
    click.echo(_service.ask(addr, lambda shared: shared.counter(name).value()))


@_counter.command("add", short_help="Add to a counter, and show its new value.", **_options.OPTIONS_FIRST)
@_options.json_option
@_options.any_node
@click.argument("name", metavar="COUNTER")
@click.argument("number", type=int, default=1)
def _add(addr: str, name: str, number: int) -> None:
    """Add NUMBER to COUNTER, and show the new value. NUMBER defaults to 1, and may be negative."""
    click.echo(_service.ask(addr, lambda shared: shared.counter(name).add(number)))


@_counter.command("set", short_help="Set a counter, and show its previous value.", **_options.OPTIONS_FIRST)
@_options.json_option
@_options.any_node
@click.argument("name", metavar="COUNTER")
@click.argument("number", type=int)
def _set(addr: str, name: str, number: int) -> None:
    """Set COUNTER to NUMBER, and show the previous value."""
    click.echo(_service.ask(addr, lambda shared: shared.counter(name).set(number)))


@_counter.command("delete")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="COUNTER")
def _delete(addr: str, name: str, output: str) -> None:
    """Delete COUNTER, which resets it to 0."""
    before = _service.ask(addr, lambda shared: shared.counter(name).set(0))
    sentence = f"the counter {name} was deleted; its value was {before}" if before else f"there is no counter {name}"
    _render.say(output, sentence, {"counter": name, "deleted": bool(before), "value": before})


COMMANDS = (_counter,)
