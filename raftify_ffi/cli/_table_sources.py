"""The places from which `raftify_cli table` reads: a cluster, a backup, or a node's directory."""

import asyncio
import difflib
import os
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from .._admin.recorded_state import RecordedState, recorded_state
from .._admin.stored_field import Row, StoredField
from .._admin.stored_state import StoredState, open_state
from .._admin.table_admin import TableAdmin
from .._bridge.recording import recorded
from .._classes.admin_calls import IndexInfo, Listing, Page
from .._ffi.offline import extract_state
from .._util.cancel_scope import cancel_all
from . import _backup_streams, _cluster, _node_backups, _persisted, _progress, _render, _table_arguments
from ._exit import CliError, ExitCode, InvalidUsage, failing_at_broken_pipe
from ._temporary import temporary_directory

#: The suffix of a backup while the library is writing it.
_UNFINISHED: Final = ".part"


class Summary(NamedTuple):
    rows: int
    #: In bytes. None if a running node does not keep the field as bytes.
    size: int | None
    indexes: Sequence[IndexInfo] = ()


class Source:
    """The state of a class."""

    class_name: str
    version: int
    kind: str
    fields: Mapping[str, StoredField]

    def field(self, name: str) -> StoredField:
        if name in self.fields:
            return self.fields[name]
        close = difflib.get_close_matches(name, self.fields, n=1)
        advice = f"did you mean {close[0]}?" if close else "list them with: raftify_cli table list"
        raise InvalidUsage(f"{self.class_name} has no table or field {name}; {advice}")

    def table(self, name: str) -> StoredField:
        field = self.field(name)
        if not field.is_table:
            raise InvalidUsage(f"{name} is not a table, so it has no rows; show it with `table get`, without a key")
        return field

    def summary(self, field: StoredField) -> Summary:
        raise NotImplementedError

    def value(self, field: StoredField) -> Any:
        """Returns a field that is not a table, as JSON."""
        raise NotImplementedError

    def rows(self, table: StoredField, low: bytes, high: bytes | None, *, reverse: bool, limit: int) -> Iterator[Row]:
        """Yields the rows from the key `low` to before `high`. The caller needs only `limit` of them."""
        raise NotImplementedError


class StoredSource(Source):
    """A backup, or a node's directory."""

    def __init__(self, state: StoredState) -> None:
        self.state = state
        self.class_name, self.version, self.kind, self.fields = (
            state.class_name,
            state.version,
            state.kind,
            state.fields,
        )

    def summary(self, field: StoredField) -> Summary:
        return Summary(*self.state.size_of(field))

    def value(self, field: StoredField) -> Any:
        return self.state.value(field)

    def rows(self, table: StoredField, low: bytes, high: bytes | None, *, reverse: bool, limit: int) -> Iterator[Row]:
        return self.state.rows(table, low, high, reverse=reverse)


class _Loop:
    """An event loop that runs only during a call. Within `asyncio.run`, Ctrl-C would not end a wait for a pipe."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()

    def run[T](self, call: Awaitable[T]) -> T:
        task = asyncio.ensure_future(call, loop=self._loop)
        try:
            return self._loop.run_until_complete(task)
        finally:
            if not task.done():
                self._loop.run_until_complete(cancel_all([task]))

    def start[T](self, call: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """The task proceeds during each `run`."""
        return self._loop.create_task(call)

    def close(self) -> None:
        self.run(self._loop.shutdown_asyncgens())
        self._loop.close()


class ClusterSource(Source):
    """A running cluster."""

    def __init__(self, admin: TableAdmin, listing: Listing, loop: _Loop) -> None:
        self.admin, self.run, self.start = admin, loop.run, loop.start
        self.class_name, self.version, self.kind = listing.class_name, listing.version, listing.kind
        #: The entries of the class's `retired=`.
        self.retired = frozenset(listing.retired)
        self._infos = {one.name: one for one in listing.fields}
        self.fields = {one.name: StoredField(one.name, one.type) for one in listing.fields}

    def is_readable(self, field: StoredField) -> bool:
        """A node does not answer for the fields within a dict of parts."""
        return self._infos[field.name].is_readable

    def summary(self, field: StoredField) -> Summary:
        info = self._infos[field.name]
        return Summary(info.rows, info.size, info.indexes)

    def value(self, field: StoredField) -> Any:
        return field.value.to_json(self.run(self.admin.get_field(field.name)))

    def rows(self, table: StoredField, low: bytes, high: bytes | None, *, reverse: bool, limit: int) -> Iterator[Row]:
        return self.paged(partial(self.admin.scan, table.name, low, high, reverse=reverse), limit)

    def paged(self, scan: Callable[..., Awaitable[Page]], limit: int) -> Iterator[Row]:
        cursor = None
        while limit > 0:
            page = self.run(scan(limit=limit, cursor=cursor))
            yield from (Row(*row) for row in page.rows)
            if (cursor := page.cursor) is None:
                return
            limit -= len(page.rows)


# ---- opening ---------------------------------------------------------------------------------------------------------


@contextmanager
def opened(source: str, timeout: float, snapshot_only: bool, name: str | None = None) -> Iterator[Source]:
    """Opens SOURCE. If the node is outvoted, or cannot answer for the field `name`, it reads a temporary backup instead."""
    if (path := _offline_path(source, snapshot_only)) is not None:
        with _stored(path, snapshot_only) as stored:
            yield stored
        return

    if not _node_backups.warn_if_outvoted(source, timeout):
        with connected(source, timeout) as cluster:
            if name is None or cluster.is_readable(cluster.field(name)):
                yield cluster
                return
    with _new_backup(source, timeout) as stored:
        yield stored


@contextmanager
def consistent(source: str, timeout: float, snapshot_only: bool, names: Sequence[str]) -> Iterator[StoredSource]:
    """Opens SOURCE as one state that does not change. For a cluster, that is a temporary backup."""
    path = _offline_path(source, snapshot_only)
    is_outvoted = path is None and _node_backups.warn_if_outvoted(source, timeout)
    if path is None and names and not is_outvoted:
        with connected(source, timeout) as cluster:  # a backup takes long, so find a wrong name first
            for name in names:
                cluster.field(name)

    with _new_backup(source, timeout) if path is None else _stored(path, snapshot_only) as stored:
        yield stored


@contextmanager
def writable(source: str, timeout: float) -> Iterator[ClusterSource]:
    if _table_arguments.path_of(source) is not None:
        raise InvalidUsage(
            f"{source} is not an address, and a backup or a directory cannot be changed; pass the host:port of a node"
        )
    with failing_at_broken_pipe(), connected(source, timeout, session=True) as cluster:
        if cluster.kind != "datastore":
            raise CliError(
                f"{cluster.class_name} is not a datastore, so only its own commands can change it; use raftify_cli call",
                ExitCode.REJECTED,
            )
        yield cluster


def _offline_path(source: str, snapshot_only: bool) -> str | None:
    path = _table_arguments.path_of(source)
    if path is None and snapshot_only:
        raise InvalidUsage("--snapshot-only applies to a node's directory; pass one as SOURCE, or omit the option")
    return path


@contextmanager
def connected(addr: str, timeout: float, *, session: bool = False) -> Iterator[ClusterSource]:
    stack = AsyncExitStack()
    with closing(_Loop()) as loop:
        try:
            connection = _cluster.connected(_cluster.split_addrs([addr]), timeout, session=session)
            client = loop.run(stack.enter_async_context(connection))
            admin = TableAdmin(client, timeout=timeout)
            listing = loop.run(_cluster.after_bootstrap(timeout, lambda _: admin.listing()))
            yield ClusterSource(admin, listing, loop)
        finally:
            loop.run(stack.aclose())


@contextmanager
def _stored(path: str, snapshot_only: bool) -> Iterator[StoredSource]:
    if path != "-" and not os.path.exists(path):
        raise InvalidUsage(
            f"{path}: no such file or directory, and not an address; pass a backup, a node's directory, or host:port"
        )

    with ExitStack() as stack:
        if os.path.isdir(path):
            state = _read_directory(path, snapshot_only, stack)
        else:
            with _backup_streams.as_file(path) as backup:
                state = _read_backup(backup, "stdin" if path == "-" else path, stack)
        yield StoredSource(state)


@contextmanager
def _new_backup(addr: str, timeout: float) -> Iterator[StoredSource]:
    with ExitStack() as stack:
        with temporary_directory() as directory:
            backup = os.path.join(directory, "backup")

            def received() -> str:
                size = _progress.bytes_in(backup + _UNFINISHED) or _progress.bytes_in(backup)
                return f"taking a backup: {_render.size_text(size)} received"

            with _progress.polled(received):
                _node_backups.download(addr, backup, timeout, None)
            state = _read_backup(backup, f"the cluster at {addr}", stack)
        yield StoredSource(state)


def _read_backup(backup: str, name: str, stack: ExitStack) -> StoredState:
    """The copy of the state is deleted while it is open, so that not even a killed process leaves it behind."""
    with temporary_directory() as directory, _progress.polled(lambda: f"reading {name}"):
        extract_state(backup, copy := Path(directory, "state"))
        return open_state(stack.enter_context(copy.open("rb")), name)


def _read_directory(directory: str, snapshot_only: bool, stack: ExitStack) -> StoredState:
    _persisted.report(directory, 0, 0)  # names a wrong directory
    with _progress.polled(lambda: f"reading {directory}"):
        recording = stack.enter_context(recorded(Path(directory), as_at_start=True))
        found = stack.enter_context(recorded_state(recording, directory, applies_log=not snapshot_only))

    base = f"the {'initial state' if found.is_initial else 'snapshot'} at index {found.base_index}"
    later = _later_entries(found)
    if later is None:
        return found.state

    if found.is_log_applied:
        note = f"this is {base} with the log after it ({later}), which may include uncommitted entries"
    elif snapshot_only:
        note = f"this is {base}, without the log after it ({later})"
    else:
        raise CliError(
            f"{directory}: the log has {later} after {base}, which only the code of {found.state.class_name} can apply. "
            "Read the running cluster or a backup of it, or start the node and stop it gracefully. To read the older "
            "state, pass --snapshot-only"
        )
    _render.paragraph(f"note: {note}", err=True)
    return found.state


def _later_entries(found: RecordedState) -> str | None:
    commands = f"{found.commands:,} command{'s' * (found.commands != 1)}"
    if found.activation is None:
        return commands if found.commands else None
    activation = f"the activation of version {found.activation.number}"
    return f"{commands} and {activation}" if found.commands else activation
