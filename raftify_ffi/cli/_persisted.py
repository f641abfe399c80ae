"""The commands that show what a node's directory holds: `debug persisted`, `persisted-all` and
`entries`, `describe logs` and `metadata`. They only read, and may be used while the node runs."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from .._legacy.deserializers import get_deserializer
from .._replicated.display import shown as objects_entry
from . import _arguments, _decode, _options, _render
from ._exit import CliError, InvalidUsage

#: The keys of a report that are about its entries. The others are its metadata.
_ENTRY_KEYS = ("entries", "next_index")
#: The columns of an entry in the order in which people read them. The payload is last, because its
#: width has no limit.
_ENTRY_COLUMNS = ("index", "term", "kind", "type", "size", "data")
_METADATA_ORDER = ("identity", "hard_state", "snapshot", "membership")


def report(directory: str, start: int, limit: int) -> dict[str, Any]:
    """Reads the directory and returns the library's report. Obvious mistakes are named here, in
    terms of what the user typed. The library names the others."""
    path = Path(directory)
    if not path.exists():
        raise InvalidUsage(f"{directory}: no such directory; pass a node's directory, such as ./logs/node-1")
    if not path.is_dir():
        raise InvalidUsage(f"{directory}: this is a file; pass a node's directory, such as ./logs/node-1")
    try:
        empty = not os.listdir(path)
    except OSError as error:
        raise CliError(
            f"{directory}: cannot be read: {error.strerror}; run this as the user the node runs as"
        ) from error
    if empty:
        raise CliError(f"{directory}: the directory is empty: no node has been started there; check the path")
    from .._ffi.log_inspection import inspect

    return inspect(path, start, limit)


def is_command(entry: Mapping[str, Any]) -> bool:
    """Returns whether the entry is a command of the program. Entries of other kinds belong to the
    library, and are not decoded."""
    if "kind" in entry:
        return bool(entry["kind"] == "command")
    return bool(entry.get("type") == "EntryNormal")


def entry_view(entry: Mapping[str, Any], decoder: _decode.Decoder | None, raw: bool) -> dict[str, Any]:
    """Returns an entry with a readable payload; calls of a `Replicated` class have their names.
    With `raw` the payload stays in hex, as the library gives it."""
    shown = dict(entry)
    if not raw:
        payload = bytes.fromhex(shown["data"])
        decoder = decoder if payload and is_command(entry) else None
        call = objects_entry(payload) if decoder is None and is_command(entry) else None
        shown["data"] = _decode.decoded(payload, decoder) if call is None else _decode.jsonable(call)
    return shown


def show(
    directory: str, *, start: int, limit: int, what: str, decode: str | None, raw: bool, output: str | None
) -> None:
    """Shows what one directory holds. `what` is "all", "logs" (entries only) or "metadata" (all but
    the entries)."""
    found = _read(directory, start, 0 if what == "metadata" else limit, decode, raw)
    if _render.wants_json(output):
        _render.print_json(
            {key: value for key, value in found.items() if what == "all" or (key in _ENTRY_KEYS) == (what == "logs")}
        )
    else:
        _print(found, what)


def show_all(parent: str, *, start: int, limit: int, decode: str | None, raw: bool, output: str | None) -> None:
    """Shows the same for every node whose directory is in `parent`."""
    nodes = {int(path.name[5:]): path for path in Path(parent).glob("node-*") if path.name[5:].isdecimal()}
    if not nodes:
        raise InvalidUsage(f"{parent}: contains no node directories; pass the nodes' log_dir, such as ./logs")
    found = {path.name: _read(str(path), start, limit, decode, raw) for _, path in sorted(nodes.items())}
    if _render.wants_json(output):
        _render.print_json(found)
        return
    for name, one in found.items():
        click.echo(f"\n{name}")
        _print(one, "all")


def _read(directory: str, start: int, limit: int, decode: str | None, raw: bool) -> dict[str, Any]:
    """Returns what the directory holds: its metadata first, then its entries with readable
    payloads."""
    # Without --decode the decoder is the one that the program has set (`cli_main`).
    decoder = _decode.load(decode) if decode else get_deserializer("log_entry", "entry_data")
    found = report(directory, start, limit)
    metadata = {key: value for key, value in found.items() if key not in _ENTRY_KEYS}
    entries = [entry_view(entry, decoder, raw) for entry in found["entries"]]
    return {**metadata, "entries": entries, "next_index": found.get("next_index")}


def _print(found: Mapping[str, Any], what: str) -> None:
    """Prints the report as tables."""
    console = _render.console()
    if what != "logs":
        metadata = {key: value for key, value in found.items() if key not in _ENTRY_KEYS}
        plain = {key: value for key, value in metadata.items() if not isinstance(value, Mapping)}
        for key in sorted(
            metadata, key=lambda key: _METADATA_ORDER.index(key) if key in _METADATA_ORDER else len(_METADATA_ORDER)
        ):
            if isinstance(metadata[key], Mapping):
                console.print(_render.fields(key.replace("_", " "), metadata[key]))
        if plain:
            console.print(_render.fields("log", plain))
    if what != "metadata":
        entries = found["entries"]
        if not entries:
            console.print("No entries in this range: a snapshot may cover them (describe metadata shows its index).")
            return
        columns = [column for column in _ENTRY_COLUMNS if column in entries[0]]
        # The payload is always cut, because one large value would push everything else off the
        # screen.
        rows = [[_render.short(v) if c == "data" else v for c in columns for v in [entry.get(c)]] for entry in entries]
        console.print(_render.table("entries", columns, rows))
        if found.get("next_index") is not None:
            console.print(f"For more entries, use --from {found['next_index']}")


_offline = _options.combined(
    click.argument("directory", metavar="DIR", callback=_arguments.path),
    click.option(
        "--from",
        "start",
        type=click.IntRange(min=0, max=2**64 - 1),
        default=0,
        metavar="INDEX",
        help="Show entries starting at this index.",
    ),
    click.option(
        "--limit",
        type=click.IntRange(min=1, max=2**32),
        default=1000,
        show_default=True,
        help="Show at most this many entries.",
    ),
    click.option(
        "--decode",
        metavar="MODULE:CLASS",
        help="Decode commands with this function, or with this class's decode method.",
    ),
    click.option("--raw", is_flag=True, help="Show payloads in hex."),
    _options.output_option,
)


@click.command("persisted", short_help="Show the log and the metadata in a node's directory.")
@_offline
def debug_persisted(directory: str, **options: Any) -> None:
    """Show the hard state, the snapshot, the members and the log entries in DIR, the directory of
    one node.

    Nothing is written, and the node may be running.
    """
    show(directory, what="all", **options)


@click.command("persisted-all", short_help="Show the log and metadata of every node in a log_dir.")
@_offline
def debug_persisted_all(directory: str, **options: Any) -> None:
    """Run `debug persisted` on every node directory in DIR."""
    show_all(directory, **options)


@click.command("entries", short_help="Show the log entries in a node's directory.")
@_offline
def debug_entries(directory: str, **options: Any) -> None:
    """Show the log entries in DIR, the directory of one node. Equivalent to `describe logs`.

    A node's log cannot be read over the network, so run this on the machine that has the directory.
    """
    if ":" in directory and not Path(directory).exists():
        raise InvalidUsage(
            f"{directory}: a node's log cannot be read over the network; run this on the node's machine and pass its "
            "directory, such as ./logs/node-1"
        )
    show(directory, what="logs", **options)


@click.command("logs", short_help="Show the log entries in a node's directory.")
@_offline
def describe_logs(directory: str, **options: Any) -> None:
    """Show the log entries in DIR, the directory of one node."""
    show(directory, what="logs", **options)


@click.command("metadata", short_help="Show the metadata in a node's directory.")
@click.argument("directory", metavar="DIR", callback=_arguments.path)
@click.option("--raw", is_flag=True, help="Print JSON, even on a terminal.")
@_options.output_option
def describe_metadata(directory: str, raw: bool, output: str | None) -> None:
    """Show the identity, the hard state, the snapshot and the members in DIR, the directory of one
    node."""
    output = output or ("json" if raw else None)
    show(directory, start=0, limit=0, what="metadata", decode=None, raw=False, output=output)
