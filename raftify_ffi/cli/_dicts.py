"""The commands for shared dicts."""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from .._errors import Refused
from . import _calls, _options, _render, _service, _values
from ._exit import CliError

if TYPE_CHECKING:
    from ..kit import Shared

T = TypeVar("T")

_DEFAULT_PAGE_ROWS: Final = 1000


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
        _render.print_json(_service.ask(addr, _all_names))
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
    existed = _service.ask(addr, lambda shared: shared.dict(name).delete(key))
    sentence = f"the dict {name} no longer has the key {key}" if existed else f"the dict {name} has no key {key}"
    _render.say(output, sentence, {"dict": name, "key": key})


async def _all_names(shared: Shared) -> list[str]:
    from ..kit import Dicts
    from ..kit._common.upgrade import OLDER_RELEASE

    try:
        return list(await _sizes(shared, "", None, None))
    except Refused as error:
        if error.code != OLDER_RELEASE:
            raise
    names = await shared._part("dicts").call(Dicts.names)
    return [shared._names.local(name) for name in names if shared._names.has(name)]


async def _sizes(shared: Shared, prefix: str, after: str | None, limit: int | None) -> dict[str, int]:
    """Returns the names of the dicts in order, with their numbers of keys."""
    from ..kit import Dicts
    from ..kit._common.upgrade import after_upgrade

    found: dict[str, int] = {}
    names, part = shared._names, shared._part("dicts")
    after = names.stored(after)
    while size := _DEFAULT_PAGE_ROWS if limit is None else min(limit - len(found), _DEFAULT_PAGE_ROWS):
        page = await after_upgrade("dict list", part.call(Dicts.name_page, names.stored(prefix), after, size))
        found |= {names.local(name): count for name, count in page.items()}
        if len(page) < size:
            break
        after = max(page)
    return found


def _page_options(things: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    return _options.combined(
        click.option("--prefix", default="", metavar="TEXT", help=f"Only list {things} that start with this text."),
        click.option("--after", metavar="TEXT", help=f"Only list {things} after this one, to get the next page."),
        click.option(
            "--limit",
            type=click.IntRange(min=0),
            metavar="N",
            default=_DEFAULT_PAGE_ROWS,
            show_default=True,
            help="The size of the page; 0 lists everything.",
        ),
    )


def _page_of(rows: list[T], limit: int) -> list[T]:
    """Takes up to `limit + 1` rows, and tells the user if the page is not the last."""
    if limit and len(rows) > limit:
        click.echo(f"showing the first {limit:,}; pass the last one as --after, or use --limit 0", err=True)
    return rows[: limit or None]


@click.group("dict")
def _dict() -> None:
    """List, inspect and delete shared dicts and their keys."""


@_dict.command("list", short_help="List the dicts with their numbers of keys.")
@_options.any_node
@_page_options("names")
@_options.output_option
def _list(addr: str, prefix: str, after: str | None, limit: int, output: str | None) -> None:
    """List the dicts in order, with their numbers of keys. An empty dict is not stored, and is not listed."""
    sizes = _service.ask(addr, lambda shared: _sizes(shared, prefix, after, limit + 1 if limit else None))
    _render.print_mapping(dict(_page_of(list(sizes.items()), limit)), ("dict", "keys"), output)


@_dict.command("keys", short_help="List the keys of a dict with their versions.")
@_options.any_node
@click.argument("name", metavar="DICT")
@_page_options("keys")
@click.option("--values", "with_values", is_flag=True, help="Show the values too.")
@_options.output_option
def _keys(
    addr: str, name: str, prefix: str, after: str | None, limit: int, with_values: bool, output: str | None
) -> None:
    """List the keys of DICT in order, with their versions:

    raftify_cli dict keys sessions --prefix user: --limit 20
    """
    most = limit + 1 if limit else None
    found = _page_of(_service.ask(addr, lambda shared: shared.dict(name).scan(prefix, after=after, limit=most)), limit)
    columns = ("key", "version", "value")[: 2 + with_values]
    rows = [(one.key, one.version, _calls.plain(one.value))[: len(columns)] for one in found]
    if _render.wants_json(output):
        _render.print_json([dict(zip(columns, row)) for row in rows])
    else:
        cells = [(*row[:2], *(json.dumps(value, ensure_ascii=False) for value in row[2:])) for row in rows]
        _render.console().print(_render.table(None, columns, cells))


@_dict.command("show", short_help="Show the value, version and TTL of a key.", **_options.OPTIONS_FIRST)
@_options.json_option
@_options.any_node
@click.argument("name", metavar="DICT")
@click.argument("key", type=click.UNPROCESSED)
def _show(addr: str, name: str, key: str) -> None:
    """Show the value of KEY in DICT as JSON, with its version and the seconds until it expires. The TTL is null for a
    key that never expires. The exit code is 1 if the key does not exist.
    """

    async def read(shared: Shared) -> dict[str, Any]:
        entry, ttl = await shared.dict(name).entry(key), await shared.dict(name).ttl(key)
        if entry is None or ttl is None:
            raise CliError(f"there is no key {key} in the dict {name}")
        seconds = round(ttl, 3) if math.isfinite(ttl) else None
        return {"key": key, "value": _calls.plain(entry.value), "version": entry.version, "ttl": seconds}

    _render.print_json(_service.ask(addr, read))


@_dict.command("delete", short_help="Delete a whole dict, or all keys with a prefix.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="DICT")
@click.option("--prefix", metavar="TEXT", help="Only delete the keys that start with this text.")
def _clear(addr: str, name: str, prefix: str | None, output: str) -> None:
    """Delete all keys of DICT. They are deleted in batches, so keys that are set meanwhile may remain.

    To delete one key, use `raftify_cli delete DICT KEY`.
    """
    if prefix == "":  # typically an unset shell variable
        raise click.UsageError("--prefix is empty; omit it to delete the whole dict")
    count = _service.ask(addr, lambda shared: shared.dict(name).clear(prefix or ""))
    _render.say(output, f"keys deleted from the dict {name}: {count}", {"dict": name, "removed": count})


COMMANDS = (_get, _set, _delete, _dict)
