"""The group `limiter`: rate limiters."""

from typing import Any, Final

import click

from . import _options, _paging, _render, _service

_COLUMNS: Final = ("limiter", "rate (1/s)", "burst", "available", "reserved", "full in (s)")


@click.group("limiter")
def _limiter() -> None:
    """List, inspect and reset rate limiters."""


@_limiter.command("list", short_help="List the rate limiters that are in use.")
@_options.any_node
@_paging.options
def _list(addr: str, **page: Any) -> None:
    """List the rate limiters that are in use, with their available and reserved permits. A limiter that has its full
    burst is not listed."""
    _paging.list_records(addr, lambda shared: shared.list_limiters, _COLUMNS, **page)


@_limiter.command("show", short_help="Show the rate, burst and permits of a limiter.")
@_options.any_node
@click.argument("name", metavar="LIMITER")
@_options.output_option
def _show(addr: str, name: str, output: str | None) -> None:
    """Show the rate, burst and permits of LIMITER. The exit code is 1 if it is not in use."""
    absent = f"the rate limiter {name} is not in use, so its full burst is available"
    _paging.show_record(addr, lambda shared: shared.list_limiters, _COLUMNS, name, output, if_absent=absent)


@_limiter.command("reset", short_help="Make a limiter's full burst available again.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="LIMITER")
def _reset(addr: str, name: str, output: str) -> None:
    """Delete the state of LIMITER, which makes its full burst available again. Its waiters queue up again."""
    was_used = _service.ask(addr, lambda shared: shared.limiter(name, rate=1).reset())
    sentence = f"the rate limiter {name} {'was reset' if was_used else 'was not in use'}"
    _render.say(output, sentence, {"limiter": name, "reset": was_used})


COMMANDS = (_limiter,)
