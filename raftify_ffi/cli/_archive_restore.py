"""The commands `archive restore` and `archive export`."""

import asyncio
import logging
import os
import shutil
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Any, Final

import click

from .._archive.catalog import Catalog, Extent
from .._archive.layout import CLOCK_TOLERANCE_US, Base, Chunk
from .._errors import CorruptData
from .._model.store_kind import SQL_PAGES_VERSION, SQL_STORE, sqlite_release_of
from .._util.cancel_scope import cancel_all
from . import _archive_source as archives
from . import _arguments, _backups, _options, _progress, _render
from ._archive_replay import ReplayFiles
from ._exit import CliError, InvalidUsage
from ._import import parse_peers
from ._temporary import temporary_directory
from ._times import Time, utc_text
lazy from .._bridge.stored_kind import other_kind
lazy from .._ffi.chunks import read_chunks
lazy from .._ffi.offline import extract_replay, inspect, rebuild
lazy from .._ffi.secrets import new_secret
lazy from .._model.config import Config
lazy from .._node.raft import Raft
lazy from .._sql.store import replaying_store

#: The address of the node that an export restores. It has no peers, so nothing connects to it.
_TEMPORARY_ADDR: Final = "127.0.0.1:1"
#: That node accepts no writes, so it needs less than a share of the disk.
_DISK_RESERVE_BYTES: Final = 16 << 20
_POLL_INTERVAL_S: Final = 0.1

_target_options = _options.combined(
    archives.source_and_history,
    click.option(
        "--to",
        "time_us",
        type=Time(),
        metavar="TIME",
        help="Include the writes up to this time, such as '2026-12-29 14:05' (local time), '14:05:30 UTC' or '10m ago'.",
    ),
    click.option(
        "--to-index",
        "index",
        type=click.IntRange(min=1, max=2**64 - 1),
        metavar="INDEX",
        help="Include the writes up to this log index.",
    ),
)


@dataclass(frozen=True)
class Target:
    """A state that an archive can restore. It is named by a time, or else by an index."""

    catalog: Catalog
    #: All periods of the archive, and the one that holds the state.
    extents: Sequence[Extent]
    extent: Extent
    time_us: int | None
    index: int | None

    @classmethod
    def find(cls, source: str, history: str, time_us: int | None, index: int | None) -> Target:
        if time_us is not None and index is not None:
            raise InvalidUsage("--to and --to-index both name the state to restore; pass only one")
        catalog, extents = archives.open_archive(source)
        usable = archives.restorable(extents, history)
        if (point := index if time_us is None else time_us) is None:
            extent = _latest(usable)
            _warn_of_later_periods(extents, extent)
            return cls(catalog, extents, extent, None, extent.last_index)
        return cls(catalog, extents, _containing(usable, point, by_index=time_us is None), time_us, index)

    def _includes(self, index: int, time_us: int) -> bool:
        return index <= (self.index or 0) if self.time_us is None else time_us <= self.time_us

    @property
    def base(self) -> Base:
        return max(base for base in self.extent.bases if self._includes(base.index, base.time_us))

    def chunks(self) -> Iterator[Chunk]:
        """Yields the chunks from the base to the target. It looks no further, so later damage does not matter."""
        if self.base.index == self.index:
            return
        for chunk in self.catalog.chain(self.extent.period, self.base.index, self.extent.last_index):
            yield chunk
            if not self._includes(chunk.last + 1, chunk.time_us):
                return

    def restore(
        self, files: ReplayFiles, into: str, members: Mapping[int, str], node_id: int | None = None, token: str = ""
    ) -> dict[str, Any]:
        """Creates a new cluster's directories from the result of `download`."""
        newest = _newest_numbers(self.catalog, self.extents, f"{files.base}.newest")
        limits = {"to_index": self.index, "to_time_us": self.time_us}
        report = _backups.rebuilt(files.base, into, members, node_id, token, files.log, **limits, newest=newest)
        os.unlink(files.log)
        os.unlink(files.base)
        return {
            **report,
            "history": self.extent.period.history,
            "time": utc_text(report["time_us"]),
            "to": None if self.time_us is None else utc_text(self.time_us),
        }

    def download(self, directory: str) -> ReplayFiles:
        files, reached_us = ReplayFiles(self.catalog, self.base, directory, self._includes), self.base.time_us

        def progress() -> str:
            size = _render.size_text(_progress.bytes_in(files.log))
            return f"downloading the log: {size}, up to {utc_text(reached_us)}"

        with _progress.polled(progress):
            for chunk, download in archives.read_ahead(self.catalog, self.chunks()):
                files.add(chunk, download())
                reached_us = chunk.time_us
        if self.time_us is not None and (doubt := self._doubt_about(self.time_us, reached_us)):
            _render.paragraph(
                f"warning: this may not be the state at {utc_text(self.time_us)}, because {doubt}. Find the last write "
                "that you want with `archive log`, and pass --to-index",
                err=True,
            )
        return files

    def _doubt_about(self, time_us: int, reached_us: int) -> str:
        """Returns why the log's times may be wrong at the target. `reached_us` is the time of the chunk that ends it."""
        first = max((base.index for base in self.extent.bases if base.index < self.base.index), default=0)
        doubt = hint = ""
        for skew in self.catalog.skews(self.extent.period, first):
            if time_us < min(*skew.logged_us, *skew.observed_us):
                break
            if time_us <= max(*skew.logged_us, *skew.observed_us):
                logged, observed = utc_text(skew.logged_us[1]), utc_text(skew.observed_us[1])
                doubt = (
                    doubt
                    or f"a clock was wrong or a write was slow: the log said {logged} when the archiver's clock said {observed}"
                )
                if skew.observed_us[1] <= time_us:
                    hint = f". By the archiver's clock, the log had reached index {skew.last} at your time"
        # Old archives do not record the archiver's clock.
        if not doubt and reached_us > time.time() * 1e6 + CLOCK_TOLERANCE_US:
            return f"the log continues at {utc_text(reached_us)}, which is in the future"
        return doubt + hint


def _containing(extents: Sequence[Extent], point: int, *, by_index: bool) -> Extent:
    """Returns the period that can restore a time or an index."""
    spans = [archives.span_of(extent, by_index) for extent in extents]
    found = [extent for extent, (first, last) in zip(extents, spans) if first <= point <= last]
    named = f"index {point}" if by_index else utc_text(point)
    if len({extent.period.history for extent in found}) > 1:
        choices = archives.periods_text(found, point, by_index=by_index)
        raise InvalidUsage(f"several histories include {named}; choose one with --history: {choices}")
    if found:
        return found[-1]
    if all(point < first for first, _ in spans):
        reason = "is before the oldest base backup"
    elif all(point > last for _, last in spans):
        reason = "is after the end of the archive (for the latest state, omit --to and --to-index)"
    else:
        reason = "is in a gap of the archive"
    raise InvalidUsage(f"{named} {reason}; you can restore {archives.periods_text(extents, point, by_index=by_index)}")


def _latest(extents: Sequence[Extent]) -> Extent:
    """Returns the period with the latest state. Clusters that ran at the same time each have one, so that is an error."""
    by_cluster = {extent.period.incarnation: extent for extent in sorted(extents, key=archives.position)}
    latest = max(by_cluster.values(), key=lambda extent: extent.until_us)
    began_us = min(one.bases[0].time_us for one in extents if one.period.incarnation == latest.period.incarnation)
    if len(rivals := [extent for extent in by_cluster.values() if extent.until_us >= began_us]) > 1:
        choices = archives.periods_text(rivals, latest.until_us)
        raise InvalidUsage(f"several clusters were archived at the same time; choose one with --history: {choices}")
    return latest


def _warn_of_later_periods(extents: Sequence[Extent], latest: Extent) -> None:
    for extent in archives.unrestorable_after(extents, latest):
        _render.paragraph(f"warning: later writes cannot be restored: {archives.no_base_text(extent.period)}", err=True)


def _newest_numbers(catalog: Catalog, extents: Sequence[Extent], scratch: str) -> tuple[int, int]:
    """Returns the highest index and term in the archive, which the new fencing tokens must exceed.

    They only matter if this machine's clock is behind, so damage after the target does not prevent a restore.
    """
    index, term, damage = max(extent.last_index for extent in extents), 0, ""
    # After damage, the archiver begins a period that ends at the same index until the next write.
    for newest in (extent for extent in extents if extent.last_index == index):
        try:
            if chunk := next(catalog.chunks(newest.period, index - 1), None):
                term = max(part.term for part in read_chunks(catalog.read_chunk(chunk)))
            elif newest.bases and len(extents) > 1:
                archives.download_base(catalog, newest.bases[-1], scratch)
                term = _backups.look(scratch).get("term", 0)
        except CorruptData as error:
            damage = error.message
        with suppress(FileNotFoundError):
            os.unlink(scratch)
        if term:
            break
    if damage and not term:
        _render.paragraph(f"warning: this restore does not need it, but {damage}", err=True)
    return index, term


def _state_text(report: Mapping[str, Any]) -> str:
    state = "the state" if report["to"] is None else f"the state at {report['to']}"
    return (
        f"{state} of history {report['history']}, with everything up to index {report['last_index']}, which was "
        f"written at {report['time']}"
    )


@click.command("restore", short_help="Create the directories of a new cluster, with the state at any time.")
@_target_options
@_backups.restore_options
def restore(peers: tuple[str, ...], into: str, node_id: int | None, token: str, output: str | None, **at: Any) -> None:
    """Create the directories of a new cluster from the archive SOURCE, one for each of the --peers. Without --to or
    --to-index, it has the latest state. A transaction is restored completely, or not at all.

    Install the directories as for `snapshot restore`. At their first start, the nodes replay the writes since the
    base backup, so start them with the code that made those writes.

    With --id, only that node's directory is created, and the commands for the other machines are printed. TMPDIR needs
    room for a base backup and the log after it.
    """
    members = parse_peers(peers)
    # The library checks this too, but only after the download.
    if os.path.lexists(into) and (not os.path.isdir(into) or os.listdir(into)):
        raise InvalidUsage(f"{into} exists already; name a new directory with --into")
    target = Target.find(**at)
    with temporary_directory() as directory:
        report = target.restore(target.download(directory), into, members, node_id, token)
    if _render.wants_json(output):
        _render.print_json(report)
        return
    _render.paragraph(f"restored {_state_text(report)}: {', '.join(report['directories'])}")
    same_state = ["--history", report["history"], "--to-index", str(report["last_index"])]
    command = ["archive", "restore", target.catalog.destination.name, *same_state]
    _backups.print_next_steps(command, "access to the same archive", members, node_id, report["token"])


@click.command("export", short_help="Write an SQL cluster's database at any time to an SQLite file.")
@_target_options
@click.argument("file", type=click.Path(), callback=_arguments.path)
@_progress.option
@_options.text_output_option
def export(file: str, output: str | None, **at: Any) -> None:
    """Write the database in the archive SOURCE to FILE, a new file that sqlite3 can open. Without --to or --to-index,
    it has the latest state. The cluster is not contacted.

    This restores a temporary node, which listens on 127.0.0.1 with a throwaway secret while it runs. TMPDIR needs
    room for three copies of the database, and two of the log since the base backup.
    """
    _backups.check_new_database(file)
    target = Target.find(**at)
    name = target.catalog.destination.name
    with temporary_directory() as directory:
        files = target.download(directory)
        # The id of a removed member cannot be used again. The restore reports a backup that lists none.
        with archives.decoding(target.catalog, target.base.key):
            base = _backups.look(files.base)
            node_id = min(map(int, base.get("members", ())), default=1)
            has_statements = base["whole"] and base["version"] != SQL_PAGES_VERSION
            base_hash = _version_hash(files.base, node_id, directory) if has_statements else ""
        report = target.restore(files, os.path.join(directory, "logs"), {node_id: _TEMPORARY_ADDR})
        if other_kind(node := Path(report["directories"][0]), SQL_STORE):
            raise InvalidUsage(f"{name} is not the archive of an SQL cluster; use `raftify_cli archive restore`")
        releases = _sqlite_releases(base_hash, node, directory) if has_statements else {}
        (data := Path(directory, "sql")).mkdir()
        snapshot = asyncio.run(_replay(node_id, node, data / "data.db", releases, report))
        shutil.rmtree(data)
        with _progress.polled(lambda: f"writing {file}"):
            _backups.export_database(snapshot, name, file, directory)
    if _render.wants_json(output):
        state = {key: report[key] for key in ("history", "to", "last_index", "time", "time_us")}
        _render.print_json({"path": file, "size": os.path.getsize(file), **state})
    else:
        _render.paragraph(f"{file}: {_state_text(report)}")


def _version_hash(base: str, node_id: int, scratch: str) -> str:
    """Returns the hash of a base backup's version. A restored node reports only that of the end of its log."""
    with TemporaryDirectory(dir=scratch) as without_log:
        rebuild(base, without_log, {node_id: _TEMPORARY_ADDR})
        return str(inspect(without_log, limit=0)["version_hash"])


def _sqlite_releases(base_hash: str, node: Path, scratch: str) -> dict[int, str]:
    """Returns the releases of SQLite that ran the statements in a restored node's log, by the store's version."""
    with TemporaryFile(dir=scratch) as state, TemporaryFile(dir=scratch) as commands:
        replay = extract_replay(node, state.fileno(), commands.fileno(), from_newest=True)
    hashes = {replay["version"]: base_hash} | {one["number"]: one["hash"] for one in replay["activations"]}
    return {number: release for number, hash in hashes.items() if (release := sqlite_release_of(hash))}


async def _replay(node_id: int, node: Path, database: Path, releases: dict[int, str], report: Mapping[str, Any]) -> str:
    """Runs a restored node until it has applied its log, and returns the path of its snapshot."""
    store = replaying_store(database, releases)
    config = Config(
        log_dir=node.parent,
        cluster_id=inspect(node, limit=0)["identity"]["cluster_id"] or "default",
        listen_addr="127.0.0.1:0",
        # Other users of this machine must not read the data.
        secret=new_secret(),
        insecure=False,
        snapshot_bytes=0,
        snapshot_entries=0,
        disk_reserve=_DISK_RESERVE_BYTES,
        # No other node could take over from a slow one.
        hung_write="1h",
        hung_program="1h",
    )
    raft = Raft.build(node_id, _TEMPORARY_ADDR, store, config)

    async def run() -> str:
        await raft.run()
        await raft.wait_for(ready=True, timeout=None)
        return (await raft.snapshot(timeout=None)).path

    def progress() -> str:
        left = report["last_index"] - max(raft.status.applied_index, report["snapshot_index"])
        return f"replaying: {left} entries left" if left > 0 else "replaying: saving the result"

    # The node's warnings would read as if they were about the user's cluster.
    logger = logging.getLogger("raftify")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    running = asyncio.ensure_future(run())
    try:
        with _progress.polled(progress):
            while not running.done():
                # A node waits for an operator if its disk is full.
                if error := raft.status.error:
                    raise CliError(
                        f"the export's temporary node is stuck; if its disk is full, set TMPDIR to a larger one. "
                        f"It reported: {error}"
                    )
                await asyncio.wait([running], timeout=_POLL_INTERVAL_S)
        return running.result()
    finally:
        await cancel_all([running])
        await raft.close()  # not in `run`, because a closed node reports an error too
        logger.setLevel(level)
