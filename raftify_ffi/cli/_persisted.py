"""The commands that show what a node's directory holds: `debug persisted`, `persisted-all` and
`entries`, `describe logs` and `metadata`. They only read, and may be used while the node runs."""

import os
import reprlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from .._admin.call_summaries import shown as objects_entry
from .._admin.change_summaries import changes_of
from .._raftify_py.deserializers import get_deserializer
from . import _arguments, _decode, _options, _render
from ._exit import CliError, InvalidUsage
lazy from .._ffi.offline import inspect
lazy from . import _changed_rows

#: The keys of a report that are about its entries. The others are its metadata.
_ENTRY_KEYS = ("entries", "next_index")
#: The first bytes of the commands that `SqliteStore` logs (docs/internals/sql-pages.md).
_SQL_ENTRIES = {b"\xc1P": "SQL: write changed pages", b"\xc1E": "SQL: run statements"}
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
    shown = {key: value for key, value in entry.items() if key != "description"}
    if not raw:
        payload = bytes.fromhex(shown["data"])
        decoder = decoder if payload and is_command(entry) else None
        call = objects_entry(payload) if decoder is None and is_command(entry) else None
        shown["data"] = _decode.decoded(payload, decoder) if call is None else _decode.jsonable(call)
    return shown


def _entry_row(entry: Mapping[str, Any], decoder: _decode.Decoder | None, raw: bool) -> list[object]:
    """Returns an entry's line of the table. The library's own entries are described in words."""
    text = None if raw else entry.get("description")
    if not raw and decoder is None and is_command(entry):
        payload = bytes.fromhex(entry["data"])
        text = _SQL_ENTRIES.get(payload[:2]) or changes_of(payload) or _call_text(objects_entry(payload))
    text = _render.short(text or entry_view(entry, decoder, raw)["data"])
    return [entry["index"], entry["term"], entry.get("kind", entry.get("type")), entry.get("size"), text]


def _call_text(call: Mapping[str, Any] | None) -> str | None:
    if call is None:
        return None
    if "state" in call:
        return f"the initial state of {call['state']}"
    arguments = ", ".join(f"{name}={reprlib.repr(value)}" for name, value in call["arguments"].items())
    return f"{call['call']}({arguments})" + (f" at {reprlib.repr(call['at'])}" if "at" in call else "")


def show(
    directory: str, *, start: int, limit: int, what: str, decode: str | None, raw: bool, output: str | None
) -> None:
    """Shows what one directory holds. `what` is "all", "logs" (entries only) or "metadata" (all but
    the entries)."""
    found = _read(directory, start, 0 if what == "metadata" else limit, decode, raw, output)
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
    found = {path.name: _read(str(path), start, limit, decode, raw, output) for _, path in sorted(nodes.items())}
    if _render.wants_json(output):
        _render.print_json(found)
        return
    for name, one in found.items():
        click.echo(f"\n{name}")
        _print(one, "all")


def _read(directory: str, start: int, limit: int, decode: str | None, raw: bool, output: str | None) -> dict[str, Any]:
    """Returns what the directory holds: its metadata first, then its entries for JSON or for the table."""
    # Without --decode the decoder is the one that the program has set (`cli_main`).
    decoder = _decode.load(decode) if decode else get_deserializer("log_entry", "entry_data")
    found = report(directory, start, limit)
    metadata = {key: value for key, value in found.items() if key not in _ENTRY_KEYS}
    changes = {} if raw or decoder is not None else _changed_rows.by_index(directory, found)

    entries: list[Any] = []
    for entry in found["entries"]:
        changed = changes.get(entry["index"])
        if not _render.wants_json(output):
            entries.append(_entry_row(entry, decoder, raw))
            entries += [["", "", "", "", line] for line in (_changed_rows.lines_of(changed) if changed else ())]
        else:
            entries.append(entry_view(entry, decoder, raw) | ({"data": changed} if changed else {}))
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
        rows = [list(map(str, row)) for row in (("index", "term", "kind", "size", "entry"), *entries)]
        widths = [max(len(row[at]) for row in rows) for at in range(4)]
        for row in rows:
            line = "  ".join([*map(str.ljust, row, widths), row[-1]])
            console.print(line, style="bold" if row is rows[0] else "", no_wrap=True, overflow="ellipsis")
        console.print("\nTo decode your commands, use --decode MODULE:CLASS. -o json shows whole entries.")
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

    A datastore's entry is shown as the name of its command, and the rows and fields that it has changed.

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
