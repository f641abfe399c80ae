"""What the commands that read an archive share: its periods, choosing one, and reading its chunks."""

import tempfile
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Final

import click

from .._archive.catalog import Catalog, Extent, open_destination
from .._archive.destination import Patient
from .._archive.layout import Base, Chunk, Period
from .._errors import CorruptData, FormatTooNew, StorageError
from . import _arguments, _options, _progress, _render
from ._exit import CliError, InvalidUsage, code_of, one_line
from ._times import utc_text

_MAX_NAMED_PERIODS: Final = 5
#: How many chunks are downloaded at once. Most are tiny, so an object store's latency limits the speed.
_PARALLEL_READS: Final = 8

source_argument = click.argument("source", callback=_arguments.not_a_stream)
source_and_history = _options.combined(
    source_argument,
    click.option("--history", default="", metavar="ID", help="Use only this history, as `archive list` names it."),
)


def open_archive(source: str) -> tuple[Catalog, list[Extent]]:
    """Returns an archive and all its periods, oldest first."""
    catalog = Catalog(Patient(open_destination(source), partial(_render.paragraph, err=True)))
    with _progress.polled(lambda: "listing the archive"):
        extents = [catalog.extent(period) for period in catalog.periods()]
    if not extents:
        raise InvalidUsage(
            f"{catalog.destination.name} holds no archive; pass the DESTINATION of `raftify_cli archive run`"
        )
    return catalog, extents


def restorable(extents: Sequence[Extent], history: str) -> list[Extent]:
    """Returns the periods that have a base backup, of all histories or of the one whose name begins with `history`."""
    chosen = [extent for extent in extents if extent.period.history == history.lower()]
    chosen = chosen or [extent for extent in extents if extent.period.incarnation.startswith(history.lower())]
    if not chosen:
        names = ", ".join(dict.fromkeys(extent.period.history for extent in extents))
        raise InvalidUsage(f"--history {history}: the archive has no such history; choose one of {names}")
    if not any(extent.bases for extent in chosen):
        raise CliError(f"nothing can be restored: {no_base_text(chosen[-1].period)}")
    return [extent for extent in chosen if extent.bases]


def unrestorable_after(extents: Sequence[Extent], latest: Extent) -> list[Extent]:
    """Returns the periods without a base backup that have later writes than the `latest` period with one."""

    def is_later(extent: Extent) -> bool:
        if extent.period.incarnation == latest.period.incarnation:
            return position(extent) > position(latest)
        return extent.last_index > latest.last_index

    return [extent for extent in extents if not extent.bases and is_later(extent)]


def position(extent: Extent) -> tuple[int, int]:
    """Orders the periods of one cluster by their last state."""
    return extent.period.branch, extent.last_index


def no_base_text(period: Period) -> str:
    return (
        f"{period.folder}/base has no base backup. Either it is lost, or the archiver has not finished one; a running "
        "archiver uploads one for its current period"
    )


def periods_text(extents: Sequence[Extent], near: int, *, by_index: bool = False) -> str:
    """Names the periods that are nearest to a time or an index."""
    spans = [(extent, *span_of(extent, by_index)) for extent in extents]
    nearest = sorted(spans, key=lambda span: max(span[1] - near, near - span[2]))[:_MAX_NAMED_PERIODS]
    text = ", ".join(
        f"{f'index {first} to {last}' if by_index else f'{utc_text(first)} to {utc_text(last)}'} "
        f"(history {extent.period.history})"
        for extent, first, last in sorted(nearest, key=lambda span: span[1:])
    )
    more = len(spans) - len(nearest)
    return f"{text}, and {more} more that `archive list` shows" if more else text


def span_of(extent: Extent, by_index: bool = False) -> tuple[int, int]:
    """Returns the first and last time, or index, that a period can restore."""
    first = extent.bases[0]
    return (first.index, extent.last_index) if by_index else (first.time_us, extent.until_us)


def read_ahead(catalog: Catalog, chunks: Iterable[Chunk]) -> Iterator[tuple[Chunk, Callable[[], bytes]]]:
    """Yields each chunk with a function that returns its data, while the next few are downloaded too."""
    assert isinstance(catalog.destination, Patient)
    impatient = Catalog(catalog.destination.inner)

    def result(chunk: Chunk, download: Future[bytes]) -> bytes:
        try:
            return download.result()
        except StorageError:  # only this thread waits for an outage to end, so that Ctrl-C works
            return catalog.read_chunk(chunk)

    threads, begun = ThreadPoolExecutor(_PARALLEL_READS, "raftify-download"), deque[tuple[Chunk, Callable[[], bytes]]]()
    try:
        for chunk in chunks:
            begun.append((chunk, partial(result, chunk, threads.submit(impatient.read_chunk, chunk))))
            if len(begun) == _PARALLEL_READS:
                yield begun.popleft()
        yield from begun
    finally:
        threads.shutdown(wait=False, cancel_futures=True)


@contextmanager
def decoding(catalog: Catalog, key: str) -> Iterator[None]:
    """Adds an object's name to the errors of its decoder."""
    try:
        yield
    except (CorruptData, FormatTooNew) as error:
        text = f"{catalog.destination.name}: the object {key} cannot be read: {one_line(error)}"
        raise CliError(text, code_of(error)) from error


@contextmanager
def writing_temporary_file() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise CliError(
            f"cannot write to {tempfile.gettempdir()}: {error.strerror}; set TMPDIR to a directory with more space"
        ) from error


def download_base(catalog: Catalog, base: Base, path: str) -> None:
    def progress() -> str:
        return (
            f"downloading a base backup: {_progress.bytes_in(path) / base.size:.0%} of {_render.size_text(base.size)}"
        )

    with _progress.polled(progress), writing_temporary_file(), open(path, "wb") as file:
        catalog.read_base(base, file)
