"""The commands `archive list` and `archive verify`."""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any, Final

import click

from .._archive.catalog import Catalog, Extent
from .._archive.layout import Base, Chunk, key_of
from .._errors import CorruptData
from . import _archive_source as archives
from . import _backups, _options, _progress, _render
from ._archive_replay import ReplayFiles
from ._exit import CliError, ExitCode, one_line
from ._temporary import temporary_directory
from ._times import utc_text
lazy from .._ffi.chunks import read_chunks

_REASONS: Final = {
    "gap": "after a gap",
    "repair": "after a repair",
    "damage": "after objects were lost",
    "rollback": "after the nodes returned from older copies of their disks",
}


def _period_view(extent: Extent) -> dict[str, Any]:
    first = extent.bases[0] if extent.bases else None
    return {
        "history": extent.period.history,
        "from": first and utc_text(first.time_us),
        "until": first and utc_text(extent.until_us),
        "first_index": first and first.index,
        "last_index": first and extent.last_index,
        "bases": len(extent.bases),
        "reason": extent.period.reason,
        "is_broken": extent.is_broken,
    }


@click.command("list", short_help="Show the periods that can be restored.")
@archives.source_argument
@_progress.option
@_options.text_output_option
def list_periods(source: str, output: str | None) -> None:
    """Show the periods that the archive SOURCE can restore, oldest first. The times between them cannot be restored.

    Each cluster has its own history, so a restored cluster adds one. So does a cluster that returns from older copies
    of its disks. This command only lists the objects; `archive verify` reads them.
    """
    periods = [_period_view(extent) for extent in archives.open_archive(source)[1]]
    if _render.wants_json(output):
        _render.print_json(periods)
        return
    for history in dict.fromkeys(period["history"] for period in periods):
        _render.line(f"history {history}")
        for period in (period for period in periods if period["history"] == history):
            if not period["bases"]:
                _render.line("  a period without a base backup, which cannot be restored")
                continue
            notes = [
                f"index {period['first_index']} to {period['last_index']}",
                f"{period['bases']} base backup{'s' * (period['bases'] > 1)}",
                _REASONS.get(period["reason"]),
                "DAMAGED: run `archive verify`" if period["is_broken"] else None,
            ]
            _render.line(f"  {period['from']} to {period['until']}")
            _render.line(f"    {', '.join(filter(None, notes))}")


class Verifier:
    """Reads every object of an archive, and collects the problems."""

    def __init__(self, catalog: Catalog, scratch: str) -> None:
        self._catalog, self._scratch = catalog, scratch
        self.objects = self.size = 0
        self.problems: list[str] = []
        #: The problems of the current period, each with its position in the log.
        self._found: list[tuple[int, str]] = []
        #: The last base and the log after it, as long as they are intact.
        self._replay: ReplayFiles | None = None

    def verify(self, extent: Extent) -> None:
        with _progress.polled(lambda: f"verifying: {self.objects} objects, {_render.size_text(self.size)}"):
            self._verify_log(extent)
        for mark in self._catalog.marks(extent.period):
            with self._reading(mark.index + 1, 0):
                if key_of(mark.key.rpartition(".")[0], ()) != mark.key:
                    raise self._unlike_its_name(mark.key)
        # Retention may have deleted the oldest objects meanwhile.
        oldest = [base.index + 1 for base in self._catalog.bases(extent.period)[:1]]
        oldest += (chunk.last for chunk in islice(self._catalog.chunks(extent.period), 1))
        self.problems += (text for index, text in self._found if oldest and index >= min(oldest))
        self._found.clear()

    @contextmanager
    def _reading(self, index: int, size: int) -> Iterator[None]:
        self.objects, self.size = self.objects + 1, self.size + size
        with self._collecting(index):
            yield

    @contextmanager
    def _collecting(self, index: int) -> Iterator[None]:
        try:
            yield
        except (CorruptData, CliError) as error:
            if isinstance(error, CliError) and error.code is not ExitCode.CORRUPT:
                raise
            self._found.append((index, one_line(error)))
            self._replay = None

    def _unlike_its_name(self, key: str) -> CorruptData:
        return CorruptData(f"{self._catalog.destination.name}: the object {key} does not hold what its name says")

    def _verify_base(self, extent: Extent, base: Base) -> None:
        self._finish_replay()
        with self._reading(base.index + 1, base.size):
            self._replay = ReplayFiles(self._catalog, base, self._scratch, lambda *_: True)
            with archives.decoding(self._catalog, base.key):
                if not (found := _backups.look(self._replay.base))["whole"]:
                    raise CorruptData("; ".join(found["problems"]))
            if (found["incarnation"], found["index"]) != (extent.period.incarnation, base.index):
                raise self._unlike_its_name(base.key)

    def _finish_replay(self) -> None:
        replay, self._replay = self._replay, None
        if replay is not None:
            with self._collecting(replay.last_index + 1):
                replay.check()

    def _replay_chunk(self, chunk: Chunk, data: bytes) -> None:
        if self._replay and data and chunk.first <= self._replay.last_index + 1 <= chunk.last:
            with self._collecting(chunk.last):
                self._replay.add(chunk, data)

    def _verify_log(self, extent: Extent) -> None:
        # No restore needs the entries before the first base, so they may be missing.
        reached = extent.bases[0].index if extent.bases else extent.last_index
        holes: list[tuple[int, int]] = []
        bases = deque(extent.bases)
        for chunk, download in archives.read_ahead(self._catalog, self._catalog.chunks(extent.period)):
            while bases and bases[0].index < chunk.first:
                self._verify_base(extent, bases.popleft())
            data = b""
            with self._reading(chunk.last, chunk.size):
                data = self._verified(extent, chunk, download())
            self._replay_chunk(chunk, data)
            while bases and bases[0].index < chunk.last:
                self._verify_base(extent, bases.popleft())
                self._replay_chunk(chunk, data)
            # A longer chunk of another archiver may fill earlier holes.
            while holes and holes[-1][1] >= chunk.first:
                if (first := holes.pop()[0]) < chunk.first:
                    holes.append((first, chunk.first - 1))
            if chunk.first > reached + 1:
                holes.append((reached + 1, chunk.first - 1))
            reached = max(reached, chunk.last)
        for base in bases:
            self._verify_base(extent, base)
        self._finish_replay()
        if reached < extent.last_index:
            holes.append((reached + 1, extent.last_index))
        for first, last in holes:
            self._found.append((last, one_line(self._catalog.missing(extent.period, first, last))))

    def _verified(self, extent: Extent, chunk: Chunk, data: bytes) -> bytes:
        following = chunk.first
        with archives.decoding(self._catalog, chunk.key):
            for part in read_chunks(data):
                if (part.incarnation, part.first_index) != (extent.period.incarnation, following):
                    break
                # A repair is stored with the entries before it, but it is not part of their period.
                following += sum(entry.index != part.repair_index for entry in part.entries())
        if following != chunk.last + 1:
            raise self._unlike_its_name(chunk.key)
        return data


@click.command("verify", short_help="Read an archive, and name every missing or damaged object.")
@archives.source_argument
@_progress.option
@_options.text_output_option
def verify(source: str, output: str | None) -> None:
    """Read and check every object in the archive SOURCE, and check that none is missing.

    The exit code is 0 if the archive is intact, and 6 if it is damaged or its latest state cannot be restored. The
    archiver may be running. TMPDIR needs room for one base backup and the log after it.
    """
    catalog, extents = archives.open_archive(source)
    with temporary_directory() as directory:
        verifier = Verifier(catalog, directory)
        for extent in extents:
            verifier.verify(extent)
    name, problems = catalog.destination.name, verifier.problems
    unusable, usable = [one for one in extents if not one.bases], [one for one in extents if one.bases]
    latest = [one for one in usable if one.period.incarnation == usable[-1].period.incarnation]
    later = archives.unrestorable_after(extents, max(latest, key=archives.position)) if latest else unusable
    problems += (f"the latest state cannot be restored: {archives.no_base_text(one.period)}" for one in later[-1:])
    notes = [
        f"a period cannot be restored: {archives.no_base_text(one.period)}" for one in unusable if one not in later
    ]
    if _render.wants_json(output):
        counts = {"objects": verifier.objects, "size": verifier.size}
        _render.print_json({"whole": not problems, **counts, "problems": problems, "notes": notes})
    else:
        intact = f"{name} is intact: {verifier.objects} objects, {_render.size_text(verifier.size)}"
        for line in (*(problems or [intact]), *notes):
            _render.paragraph(line)
    if problems:
        more = f" (the first of {len(problems)} problems)" * (len(problems) > 1)
        raise CliError(f"{problems[0]}{more}", ExitCode.CORRUPT)
