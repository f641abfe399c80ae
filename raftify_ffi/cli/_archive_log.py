"""The command `archive log`, which lists the writes around a time."""

import heapq
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import click

from .._admin.call_summaries import shown
from .._admin.change_summaries import changes_of
from .._archive.catalog import Catalog, Extent
from .._archive.layout import Chunk
from .._model.store_kind import SQL_STORE
from . import _archive_source as archives
from . import _decode, _options, _progress, _render
from ._exit import InvalidUsage
from ._times import Time, utc_text
lazy from .._ffi.chunks import LogEntry, read_chunks
lazy from .._sql.node.pages.entry_note import read_note
lazy from .._sql.store import SqliteStore

#: The kinds of entries that can change the state. A large transaction's fragments take effect with its command.
_WRITES: Final = ("command", "set_version", "repair")


class Write(NamedTuple):
    history: str
    is_sql: bool
    entry: LogEntry

    def view(self, decoder: _decode.Decoder | None) -> dict[str, Any]:
        """Returns the write for JSON. `write` has the same text as the terminal, without the cut."""
        entry = self.entry
        position = {"index": entry.index, "time": utc_text(entry.time_us), "history": self.history}
        if entry.kind != "command":
            return {**position, "write": f"({entry.kind})"}
        if decoder is None and self.is_sql:
            return {**position, **_sql_view(entry.data)}
        if decoder is None and (call := shown(entry.data)) is not None and "call" in call:
            return {**position, **_call_view(_decode.jsonable(call))}
        if decoder is None and (changes := changes_of(entry.data)) is not None:
            return {**position, "write": changes}
        data = _decode.decoded(entry.data, decoder)
        return {**position, "write": _render.whole(data), "data": data}


def _sql_view(command: bytes) -> dict[str, Any]:
    if (note := read_note(command)) is None:  # the cluster had not switched to pages
        statements = _decode.decoded(command, SqliteStore.decode)
        return {"write": _render.whole(statements), "statements": statements}
    facts = ["schema change"] * note.changes_schema + [f"{note.pages} page{'s' * (note.pages != 1)}"]
    return {"write": f"{', '.join(note.tables)} ({', '.join(facts)})".lstrip(), **note._asdict()}


def _call_view(call: Any) -> dict[str, Any]:
    path = "".join(f"[{_render.whole(step)}]" for step in call.get("at", ()))
    name, _, method = call["call"].rpartition(".")
    return {"write": f"{name}{path}.{method} {_render.whole(call['arguments'])}", **call}


def _chunks(catalog: Catalog, extent: Extent, since_us: int, until_us: int) -> Iterator[Chunk]:
    base = max((base for base in extent.bases if base.time_us < since_us), default=extent.bases[0])
    for chunk in catalog.chain(extent.period, base.index, extent.last_index):
        if chunk.time_us >= since_us:
            yield chunk
        if chunk.time_us > until_us:
            return


def _writes(catalog: Catalog, extents: Iterable[Extent], since_us: int, until_us: int) -> Iterator[Write]:
    """Yields the writes of one history's periods, each once."""
    seen = 0
    for extent in extents:
        history, seen = extent.period.history, max(seen, extent.period.start)
        for chunk, download in archives.read_ahead(catalog, _chunks(catalog, extent, since_us, until_us)):
            data = download()
            with archives.decoding(catalog, chunk.key):
                for part in read_chunks(data):
                    for entry in part.entries():
                        if entry.index > seen and entry.kind in _WRITES and since_us <= entry.time_us <= until_us:
                            seen = entry.index
                            yield Write(history, part.store_kind == SQL_STORE, entry)


def _nearest(writes: Iterator[Write], around_us: int, limit: int) -> tuple[list[Write], bool]:
    """Returns up to `limit` writes, half of them on each side of a time if possible, and whether there are more."""
    kept: deque[Write] = deque(maxlen=limit)
    count = later = reached_us = 0
    with _progress.polled(lambda: f"reading the log{f' at {utc_text(reached_us)}' if reached_us else ''}"):
        for write in writes:
            count, reached_us = count + 1, write.entry.time_us
            later += reached_us > around_us
            if later > limit // 2 and len(kept) == limit:
                break
            kept.append(write)
    return list(kept), count > limit


@click.command("log", short_help="List the writes around a time, to find a mistake.")
@archives.source_and_history
@click.option(
    "--around",
    "around_us",
    type=Time(),
    metavar="TIME",
    help="A time such as '2026-12-29 14:05' (local time), '14:05:30 UTC' or '10m ago'. Default: the end of the archive.",
)
@click.option(
    "--window",
    type=_options.Seconds(min=0, max=10**9),
    default="10m",
    show_default=True,
    help="How far to look before and after that time.",
)
@click.option("--match", default="", metavar="TEXT", help="List only the writes that contain this text, in any case.")
@click.option(
    "--limit",
    type=click.IntRange(min=0, max=2**32),
    default=100,
    show_default=True,
    help="List at most this many writes, those nearest to the time. 0 lists all.",
)
@click.option(
    "--decode", metavar="MODULE:CLASS", help="Decode commands with this function, or this class's decode method."
)
@_progress.option
@_options.text_output_option
def log(
    source: str,
    history: str,
    around_us: int | None,
    window: float,
    match: str,
    limit: int,
    decode: str | None,
    output: str | None,
) -> None:
    """List the writes in the archive SOURCE around a time, oldest first, with their index and their time in UTC.

    An SQL transaction is shown with the tables that it wrote, and a call of the kit or a class with its method and
    arguments. To get the state before a write, pass its index minus 1 to --to-index of `archive restore` or `archive
    export`.
    """
    decoder = _decode.load(decode) if decode else None
    catalog, extents = archives.open_archive(source)
    extents = archives.restorable(extents, history)
    around_us = max(extent.until_us for extent in extents) if around_us is None else around_us
    since_us, until_us = max(0, around_us - round(window * 1e6)), around_us + round(window * 1e6)
    within = [extent for extent in extents if extent.bases[0].time_us <= until_us and extent.until_us >= since_us]
    searched = f"within {window:g} s of {utc_text(around_us)}"
    if not within:
        raise InvalidUsage(f"the archive has nothing {searched}; it covers {archives.periods_text(extents, around_us)}")
    histories: dict[str, list[Extent]] = {}
    for extent in within:
        histories.setdefault(extent.period.history, []).append(extent)
    each = (_writes(catalog, periods, since_us, until_us) for periods in histories.values())
    merged = heapq.merge(*each, key=lambda write: write.entry.time_us)
    writes = (one for one in merged if not match or match.casefold() in one.view(decoder)["write"].casefold())
    nearest, has_more = _nearest(writes, around_us, limit) if limit else (writes, False)
    views = (write.view(decoder) for write in nearest)
    if _render.wants_json(output):
        _render.print_json_array([view] for view in views)
    elif not _print(views, with_history=len(histories) > 1):
        _render.paragraph(f"no {'matching ' * bool(match)}writes {searched}; try another --around or --window")
    if has_more:
        _render.paragraph(f"there are more writes {searched}; use --match, or raise --limit", err=True)
    if len(within) > 1 or not within[0].bases[0].time_us <= around_us <= within[0].until_us:
        _render.paragraph(f"the archive covers only {archives.periods_text(within, around_us)}", err=True)


def _print(views: Iterable[dict[str, Any]], *, with_history: bool) -> bool:
    """Prints one line for each write, and returns whether there was any."""
    view = None
    for view in views:
        history = f"{view['history']}  " if with_history else ""
        _render.line(f"{view['time']:27}  {history}{view['index']:>6}  {_render.short(view['write'])}")
    return view is not None
