"""The `Store` through which a node calls an `SqliteStore`.

The log carries statements in the store's older versions, and pages in its last one (S35, switch). The file and each
snapshot record which of the two they hold. The code for statements is loaded only if it is needed. This is the only
module that imports `legacy/`.
"""

import asyncio
import contextlib
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final, NamedTuple

from .._apply.faults import LocalFault
from .._capacity.plan import AMPLE_PLAN, DiskPlan, NodePlan, ShareOwner
from .._errors import Closed
from .._formats import NEWEST_FORMAT, PREPARED_SQL_FORMAT, SQL_FORMAT
from .._model.digests import StateDigest
from .._model.prepare import PrepareBatch, Verdict
from .._model.status import ShareStatus
from .._model.store import Answer
from .._model.store_interface import Apply, Batch, Digests, Prepare, Quota, Store, StoreFacts, SwitchRequest
from .._model.store_kind import SQL_PAGES_NAME, SQL_PAGES_VERSION, SQL_STORE, sqlite_version_hash
from .._util.threads import in_thread
from .format import read_entry
from .node.files import finish_in_thread
from .node.open_database import OpenDatabase, StoreSettings
from .node.pages import native
from .node.pages.database import PageDatabase, failing_apply, try_on_connect
from .node.pages.disk import DiskKeeper
from .node.pages.file import PageFile
from .node.pages.reindex import is_at_switch, mark_switch
from .node.queries import Queries
from .node.watches import Watches
lazy from .legacy.copies import clear_file, save_and_reset
lazy from .legacy.database import StatementDatabase
lazy from .legacy.switch.checks import SwitchChecks

#: Nodes compare their states only while they all have the same number.
_DIGEST_VERSION: Final = 1


class PoolUsage(NamedTuple):
    """The state of SQL's memory pool."""

    limit: int
    used: int
    #: The number of calls that are waiting for memory.
    waiting: int


class SqlNodeStore(Store, Digests, Quota, Prepare, ShareOwner):
    """One node's use of a database file. It is separate from `SqliteStore`, which applications subclass and pickle."""

    kind = SQL_STORE
    is_durable = True
    digest_version = _DIGEST_VERSION
    watched: Watches
    _plan = AMPLE_PLAN
    #: The plan for the file's disk, once the store has been opened.
    _disk_plan: DiskPlan

    def __init__(
        self,
        settings: StoreSettings,
        query: Callable[[bytes], Answer],
        on_opened: Callable[[SqlNodeStore | None], None],
    ) -> None:
        """`on_opened` gets this store when it is opened, and None when it is closed."""
        self._settings, self._path, versions = settings, settings.path, settings.versions
        self._query, self._on_opened = query, on_opened
        #: Exists while the file is statement-based, and no snapshot is being restored.
        self._switch_checks: SwitchChecks | None = None
        self._is_open = False
        self._is_interrupted = False
        self.opened: OpenDatabase | None = None
        #: Exists while queries must wait, because the file is changing its mode, or is locked for its first data.
        self._readable: asyncio.Event | None = None
        #: The queries that began before the file changed its mode. They may finish.
        self._earlier_queries: list[Queries] = []
        #: Exists while a snapshot with pages replaces a statement-based file.
        self._converting: DiskKeeper | None = None
        self.format = NEWEST_FORMAT
        self.facts = StoreFacts(activates_versions=True, requested_format=PREPARED_SQL_FORMAT)
        self._request_pages(versions := dict(versions))
        # Each SQLite version is a separate state machine version (S22 versions).
        hashes = tuple((number, sqlite_version_hash(name)) for number, name in versions.items())
        self.facts = replace(self.facts, supported_versions=hashes)
        self.digests = self.quota = self.prepare_step = self
        self.watched = Watches()
        self.reset_diverged = self._reset_diverged

    def _request_pages(self, versions: dict[int, str]) -> None:
        """Asks the cluster to switch from replicating statements to replicating pages (S35, switch)."""
        self.switch_version = SQL_PAGES_VERSION
        self.facts = replace(self.facts, requested_format=SQL_FORMAT)
        versions[SQL_PAGES_VERSION] = SQL_PAGES_NAME

    @property
    def _database(self) -> OpenDatabase:
        assert self.opened is not None
        return self.opened

    @property
    def _has_pages(self) -> bool:
        return isinstance(self.opened, PageDatabase)

    def use_plan(self, plan: NodePlan) -> None:
        self._plan = plan

    async def open(self) -> int:
        """An empty file starts with pages, until the bootstrap entry or a snapshot says otherwise."""
        self._disk_plan = await in_thread(partial(self._plan.disk, self._path))
        limits = self._settings.limits.planned(self._plan.memory, self._disk_plan)
        self._settings = self._settings._replace(limits=limits)
        read_mode = partial(native.file_mode, self._path)
        has_pages = bool(self.switch_version) and await finish_in_thread(read_mode) != "statements"
        if self._settings.on_connect is not None and not has_pages:
            await in_thread(partial(try_on_connect, self._settings.on_connect, self._settings.limits))
        await (self._open_pages() if has_pages else self._open_statements())
        await self._reindex_if_at_switch()
        self._is_open = True
        self._is_interrupted = False
        self._on_opened(self)
        return self._database.applied_index

    async def _open_pages(self, convert: Callable[[native.Database], Awaitable[None]] | None = None) -> None:
        self.opened = await PageDatabase.open(
            self._settings, self.watched, self.host, self._disk_plan.reserve, convert, self._is_running
        )

    def _is_running(self) -> bool:
        return self._is_open and not self._is_interrupted

    async def _reindex_if_at_switch(self) -> None:
        if isinstance(opened := self.opened, PageDatabase) and is_at_switch(self._path, opened.applied_index):
            for warning in await opened.reindex():
                self.host.warn(warning)

    async def _open_statements(self) -> None:
        self.opened = await StatementDatabase.open(self._settings, self.watched, self.host, bool(self.switch_version))
        self._start_switch_checks()

    async def close(self) -> None:
        closing, self.opened = self.opened, None
        if self._is_open:
            self._is_open = False
            self._on_opened(None)
        while self._earlier_queries:
            self._earlier_queries.pop().close()
        if closing is not None:
            closing.queries.close()
            await self._stop_switch_checks()
            await closing.close()

    async def _reset_diverged(self, command: bytes, backup: Path) -> bool:
        if (entry := read_entry(command)) is None or entry.keeps_counters:
            return False  # release 0.2.0 did not log it (`zeroed_changes.py`)
        await self.close()
        await finish_in_thread(lambda: save_and_reset(self._path, backup))
        return True

    # ---- changing the mode -------------------------------------------------------------------------------------------

    def _start_switch_checks(self) -> None:
        if self.switch_version and not self._has_pages:
            self._switch_checks = SwitchChecks(self._settings, self._plan)

    async def _stop_switch_checks(self) -> None:
        checks, self._switch_checks = self._switch_checks, None
        if checks is not None:
            await checks.stop()

    async def check_switch(self, request: SwitchRequest) -> str | None:
        return None if self._switch_checks is None else await self._switch_checks.run(request)

    async def upgrade(self, version: int, index: int, format: int) -> None:
        if (version == SQL_PAGES_VERSION) == self._has_pages:
            return
        is_empty = not self._database.applied_index
        if self._has_pages and not is_empty:
            raise self._other_mode()
        try:
            if not is_empty:
                await finish_in_thread(partial(mark_switch, self._path, index))
            with self._holding_queries():
                await self._leave_mode(clear=is_empty)
                if version == SQL_PAGES_VERSION:
                    await self._open_pages(
                        None if is_empty else lambda file: finish_in_thread(partial(file.adopt, index))
                    )
                else:
                    await self._open_statements()
            await self._reindex_if_at_switch()
        except Exception as error:  # it must stop this node, and not become the entry's outcome
            raise LocalFault(f"cannot convert {self._path}: {error}") from error
        if not is_empty:
            self.host.warn(
                f"SQL replicates pages from version {version} on. A repair now copies one node's file to the others, "
                "and writes wait for it. Once the cluster is healthy, you can delete the backups of that repair"
            )

    async def restore_chunks(self, chunks: Any) -> None:
        with contextlib.ExitStack() as stack:
            if not self._database.applied_index:
                stack.enter_context(self._holding_queries())
            has_pages = False
            if self.switch_version:
                head = await in_thread(partial(next, chunks := iter(chunks), b""))
                has_pages, chunks = native.snapshot_mode(head[:100]) == "pages", chain([head], chunks)
            if has_pages != self._has_pages:
                stack.enter_context(self._holding_queries())
                await self._leave_mode(clear=not has_pages)
                if has_pages:
                    return await self._open_pages(partial(self._restore_as_pages, chunks))
                await self._open_statements()
            await self._stop_switch_checks()
            await self._database.restore(chunks)
            self._start_switch_checks()

    async def _restore_as_pages(self, chunks: Iterable[bytes], database: native.Database) -> None:
        end_old_reads = self._earlier_queries[-1].end_old_reads
        disk = self._converting = DiskKeeper(PageFile(database), self._path, self.host, end_old_reads)
        if self._is_interrupted:  # while the file was being opened
            disk.stop()
        try:
            await disk.restore(chunks)
        finally:
            self._converting = None
            disk.close()

    @contextlib.contextmanager
    def _holding_queries(self) -> Iterator[None]:
        readable = self._readable = asyncio.Event()
        try:
            yield
        finally:
            self._readable = None
            readable.set()

    async def _leave_mode(self, *, clear: bool) -> None:
        closing, self.opened = self._database, None
        self._earlier_queries.append(closing.queries)
        await self._stop_switch_checks()
        await closing.close()
        if clear:
            await finish_in_thread(lambda: clear_file(self._path))

    def _other_mode(self) -> LocalFault:
        return LocalFault(f"{self._path} does not belong to this node's log; move it away, and the node rebuilds it")

    # ---- serving -----------------------------------------------------------------------------------------------------

    def begin_batch(self, batch: Batch) -> Apply | Awaitable[Apply]:
        if (batch.version == SQL_PAGES_VERSION) != self._has_pages:
            return failing_apply(self._other_mode())
        database = self._database
        database.leader.forget_transaction()
        return database.apply(batch)

    def answer(self, query: bytes) -> bytes | Awaitable[bytes]:
        if self._readable is not None:
            return self._answer_later(self._readable, query)
        if self.opened is None:
            raise Closed(f"{self._path} is not open: its node has stopped")
        return self.opened.queries.answer(query)

    async def _answer_later(self, readable: asyncio.Event, query: bytes) -> bytes:
        await readable.wait()
        answer = self.answer(query)
        return await answer if inspect.isawaitable(answer) else answer

    def query(self, data: bytes) -> Answer:
        return self._query(data)

    def reached(self, index: int) -> None:
        self._database.reached(index)

    def snapshot(self) -> AsyncIterator[bytes]:
        return self._database.snapshot()

    async def digest(self, cursor: bytes) -> StateDigest:
        return await self._database.digest(cursor)

    def state_size(self) -> int:
        return 0 if self.opened is None else self.opened.size_bytes

    def snapshot_overhead(self) -> int:
        """Returns the size of the free pages."""
        opened = self.opened
        return opened.file.total_bytes - opened.size_bytes if isinstance(opened, PageDatabase) else 0

    def shares(self) -> list[ShareStatus]:
        pool = self.pool_usage()
        shares = [
            ShareStatus("memory", "sql_pool", pool.limit, pool.used),
            ShareStatus("memory", "sql_applying", self._plan.memory.sql_applying),
        ]
        if isinstance(self.opened, PageDatabase):
            usage, disk = self.opened.file.database.disk_usage(), self.host.disk_status()
            quota, room = self.host.state_quota() or self._disk_plan.state_quota, 0 if disk is None else disk.room
            shares += [
                ShareStatus("disk", "database", quota, usage.file_bytes),
                ShareStatus("disk", "wal", self._settings.limits.max_wal_bytes, usage.wal_bytes),
                ShareStatus("disk", "temporary_files", usage.temporary_bytes + room, usage.temporary_bytes),
            ]
        return shares

    def pool_usage(self) -> PoolUsage:
        """Never blocks. Only the bundled SQLite reports its use."""
        usage = self.opened.file.database.pool_usage() if isinstance(self.opened, PageDatabase) else (0, 0)
        return PoolUsage(self._settings.limits.max_pool_memory, *usage)

    @property
    def in_transaction(self) -> bool:
        return self.opened is not None and self.opened.leader.in_transaction

    def prepare(self, batch: PrepareBatch) -> list[Verdict] | Awaitable[list[Verdict]]:
        assert self.opened is not None
        return self.opened.leader.prepare(batch)

    def discard(self) -> Awaitable[None] | None:
        return None if self.opened is None else self.opened.leader.discard()

    def interrupt(self) -> None:
        self._is_interrupted = True
        if self.opened is not None:
            self.opened.interrupt()
        if self._converting is not None:
            self._converting.stop()
