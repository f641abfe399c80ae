"""The commands for shared dicts."""

import json
import math
from contextlib import suppress
from typing import Any

import click

from .._model.quota import format_size
from .._util.escape import escape_json
from . import _calls, _options, _paging, _render, _service, _values
from ._exit import CliError
lazy from ..kit import Dicts, Shared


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
    return [name for name, _ in await _paging.read_numbers(shared, "dicts", Dicts.name_page)]


@click.group("dict")
def _dict() -> None:
    """List, inspect, watch and delete shared dicts and their keys."""


@_dict.command("list", short_help="List the dicts with their numbers of keys.")
@_options.any_node
@_paging.options
def _list(addr: str, **page: Any) -> None:
    """List the dicts in order, with their numbers of keys. An empty dict is not stored, and is not listed."""
    _paging.list_numbers(addr, "dicts", Dicts.name_page, ("dict", "keys"), **page)


@_dict.command("keys", short_help="List the keys of a dict with their versions.")
@_options.any_node
@click.argument("name", metavar="DICT")
@click.option("--values", "with_values", is_flag=True, help="Show the values too.")
@_paging.options
def _keys(
    addr: str, name: str, prefix: str, after: str | None, limit: int, with_values: bool, output: str | None
) -> None:
    """List the keys of DICT in order, with their versions:

        raftify_cli dict keys sessions --prefix user: --limit 20

    The options --prefix and --after refer to keys.
    """
    with _paging.page(
        addr, limit, lambda shared, most: shared.dict(name).scan(prefix, after=after, limit=most)
    ) as keys:
        rows: list[dict[str, Any]] = [{"key": one.key, "version": one.version} for one in keys]
        for row, one in zip(rows, keys if with_values else ()):
            value = _calls.plain(one.value)
            row["value"] = value if _render.wants_json(output) else json.dumps(value, ensure_ascii=False)
        _paging.print_rows(rows, ("key", "version", "value")[: 2 + with_values], output)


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


@_dict.command("watch", short_help="Print a key, or the keys with a prefix, whenever they change.")
@_options.json_option
@_options.any_node
@click.argument("name", metavar="DICT")
@click.argument("key", required=False, type=click.UNPROCESSED)
@click.option("--prefix", metavar="TEXT", default="", help="Only watch the keys that start with this text.")
@click.option("--count", type=click.IntRange(1), help="Exit after this many lines.")
def _watch(addr: str, name: str, key: str | None, prefix: str, count: int | None) -> None:
    """Print the value of KEY in DICT, and then each new value, as one line of JSON until Ctrl-C:

        raftify_cli dict watch config colour

    A missing key is null. Without KEY, each line is an object with the whole dict, or the keys with --prefix. Values
    that follow each other quickly may be skipped, but the latest is always printed.
    """
    if key is not None and prefix:
        raise click.UsageError("pass either KEY or --prefix, not both")

    async def work(shared: Shared) -> None:
        values = shared.dict(name).watch(prefix=prefix) if key is None else shared.dict(name).watch(key)
        printed = 0
        while printed != count:
            click.echo(escape_json(json.dumps(_calls.plain(await anext(values)), ensure_ascii=False)))
            printed += 1

    with suppress(KeyboardInterrupt):
        _service.ask(addr, work)


@_dict.command("cache", short_help="Show or set the size limit of a cache.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="DICT")
@click.option("--max-size", metavar="SIZE", help="Set the limit, such as 64MiB. With none, DICT stops evicting.")
def _cache(addr: str, name: str, max_size: str | None, output: str) -> None:
    """Show whether DICT is a cache, and its size. A cache evicts the keys that were written longest ago:

    raftify_cli dict cache pages --max-size 64MiB
    """

    async def work(shared: Shared) -> Any:
        if max_size is not None:
            await shared.dict(name).set_max_size(None if max_size.strip().lower() == "none" else max_size)
        return await shared.dict(name).cache_info()

    if (info := _service.ask(addr, work)) is None:
        _render.say(output, f"the dict {name} is not a cache", {"dict": name, "size": None, "max_size": None})
    else:
        sentence = f"the cache {name} uses {format_size(info.size)} of {format_size(info.max_size)}"
        _render.say(output, sentence, {"dict": name, **vars(info)})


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
