"""The group `sets`: shared sets. The command `set` writes a key of a dict."""

from collections.abc import AsyncIterator
from typing import Any, Final

import click

from . import _calls, _options, _paging, _render, _service, _values
lazy from ..kit import Sets, Shared
lazy from ..kit._common.values import value_of
lazy from ..kit._connect import part_of

#: The number of members that one command removes. Other commands wait while it runs.
_BATCH_MEMBERS: Final = 2000


@click.group("sets")
def _sets() -> None:
    """List, change and delete shared sets."""


async def _pages(shared: Shared, name: str) -> AsyncIterator[list[bytes]]:
    """Yields the encoded members of a set."""
    part, names = part_of(shared, "sets")
    after = None
    while page := await part.call(Sets.member_page, names.stored(name), after):
        yield page
        after = page[-1]


@_sets.command("list")
@_options.any_node
@_paging.options
def _list(addr: str, **page: Any) -> None:
    """List the sets with their sizes."""
    _paging.list_numbers(addr, "sets", Sets.set_page, ("set", "members"), **page)


@_sets.command("show")
@_options.json_option
@_options.any_node
@click.argument("name", metavar="SET")
def _show(addr: str, name: str) -> None:
    """Show the members of SET as JSON."""

    async def read(shared: Shared) -> list[Any]:
        return [value_of(data) async for page in _pages(shared, name) for data in page]

    members = sorted(_service.ask(addr, read), key=lambda member: (type(member).__name__, member))
    _render.print_json(_calls.plain(members))


@_sets.command("add", short_help="Add a member to a set.", **_options.OPTIONS_FIRST)
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="SET")
@_values.value_parameters
def _add(addr: str, name: str, value: Any, output: str) -> None:
    """Add VALUE to SET. Use --json for an integer."""
    added = bool(_service.ask(addr, lambda shared: shared.set(name).add(value)))
    sentence = f"the member was added to the set {name}" if added else f"the set {name} already has this member"
    _render.say(output, sentence, {"set": name, "added": added})


@_sets.command("remove", short_help="Remove a member from a set.", **_options.OPTIONS_FIRST)
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="SET")
@_values.value_parameters
def _remove(addr: str, name: str, value: Any, output: str) -> None:
    """Remove VALUE from SET. Use --json for an integer."""
    removed = bool(_service.ask(addr, lambda shared: shared.set(name).discard(value)))
    sentence = f"the member was removed from the set {name}" if removed else f"the set {name} has no such member"
    _render.say(output, sentence, {"set": name, "removed": removed})


@_sets.command("delete", short_help="Delete a set with all its members.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="SET")
def _delete(addr: str, name: str, output: str) -> None:
    """Delete SET. Members are removed in batches, so a member that is added meanwhile may remain."""

    async def delete(shared: Shared) -> int:
        part, names = part_of(shared, "sets")
        stored = names.stored(name)
        removed = 0
        async for page in _pages(shared, name):
            for at in range(0, len(page), _BATCH_MEMBERS):
                removed += await part.call(Sets.discard, stored, page[at : at + _BATCH_MEMBERS])
        return removed

    removed = _service.ask(addr, delete)
    sentence = f"the set {name} was deleted; members removed: {removed}" if removed else f"there is no set {name}"
    _render.say(output, sentence, {"set": name, "removed": removed})


COMMANDS = (_sets,)
