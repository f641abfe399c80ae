"""Makes `migrate` commands on several hosts run one after the other.

One transaction around the command would block the site's writes, and break non-atomic migrations. So the lock is a
table that exists while the command runs, with a counter that its holder keeps raising. A waiter takes over once it has
had the write lock many times without seeing a change. That needs no clock, and holds through an outage or a long
migration, because both stop the waiter as they stop the holder.

The lock is a fencing token: each of the holder's transactions first raises the counter of the row with its token, and
fails if there is none. A thread raises it between transactions. Nothing reads it there, so that replays succeed.

A command takes the lock at its first write. If the queries that it has run until then have other results by now, it
starts again.
"""

import hashlib
import sqlite3
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial, wraps
from typing import Any, Final

from django.core.management import CommandError
from django.core.management.commands import migrate
from django.db import OperationalError, connections
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader

from .... import dbapi
from ...._ffi.logs import package_logger
from ...._sql.client.attempts import this_process
from ...._sql.client.results import Result
from ...._sql.errors import is_fenced, is_locked, rollback_reason
from ...._sql.format import Parameters
from ...._sql.syntax import classify
from ...._util.escape import escape
from ._settings import is_ours

logger = package_logger("raftify.django")

TABLE: Final = "raftify_migration_lock"
_EXISTS: Final = f"SELECT 1 FROM sqlite_master WHERE name = '{TABLE}'"
_INTERVAL_S: Final = 0.5
_POLLS_BEFORE_TAKEOVER: Final = 30


class _StartAgain(BaseException):
    """What the command has read is out of date. Applications that catch every `Exception` must not swallow this."""


class MigrationLock:
    """The lock of one `migrate` command. `is_busy` returns whether the command's own connection has a transaction."""

    def __init__(self, db: dbapi.Connection, report: Callable[[str], object], is_busy: Callable[[], bool]) -> None:
        self._db, self._report, self._is_busy, self._token = db, report, is_busy, uuid.uuid4().hex
        self._renewal = f"UPDATE {TABLE} SET renewals = renewals + 1 WHERE token = '{self._token}'"
        self._released = threading.Event()
        self._renewals: threading.Thread | None = None
        #: The command's queries before it took the lock, each with a digest of its rows.
        self._reads: list[tuple[str, list[Parameters], bytes]] = []

    def note_read(self, sql: str, rows: list[Parameters], result: Result) -> None:
        if self._renewals is None:
            self._reads.append((sql, rows, _digest(result)))

    def _are_reads_current(self) -> bool:
        with suppress(sqlite3.OperationalError):
            return all(
                _digest(self._db._execute(sql, rows, classify(sql))[0]) == seen for sql, rows, seen in self._reads
            )
        return False

    def wait_until_free(self) -> None:
        if self._db.execute(_EXISTS).fetchone():
            self._wait(takes=False)

    def fence(self) -> str:
        """Takes the lock if necessary. Returns a statement that changes a row only for its holder."""
        if self._renewals is None and not self._wait(takes=True):
            raise _StartAgain
        return self._renewal

    def _wait(self, takes: bool) -> bool:
        """Waits until the lock is free, and takes it if `takes` is set. It always takes an abandoned one. Returns
        whether the command's reads are still current."""
        seen = reported = None
        polls = 0
        while True:
            with suppress(sqlite3.OperationalError):  # without the write lock, which a migration may keep for long
                if (found := _read(self._db, "token, process")) not in (None, reported):
                    reported = found
                    self._report(f"Waiting for the migrations of {escape(str(found[1]))}...")
            try:
                with self._db:
                    self._db.execute("BEGIN IMMEDIATE")
                    holder = _read(self._db, "*")
                    is_current = holder is None and self._are_reads_current()
                    if is_taken := (holder == seen and polls >= _POLLS_BEFORE_TAKEOVER) if holder else takes:
                        self._take()
                if is_taken or holder is None:
                    break
                polls = polls + 1 if holder == seen else 0
            except sqlite3.OperationalError as error:
                if not is_locked(error) and rollback_reason(error) is None:
                    raise
                continue
            seen = holder
            time.sleep(_INTERVAL_S)
        if is_taken:
            self._renewals = threading.Thread(target=self._renew, name="raftify-migrate", daemon=True)
            self._renewals.start()
        return is_current

    def _take(self) -> None:
        self._db.execute(f"CREATE TABLE IF NOT EXISTS {TABLE} (token TEXT, process TEXT, renewals INTEGER)")
        self._db.execute(f"DELETE FROM {TABLE}")
        self._db.execute(f"INSERT INTO {TABLE} VALUES (?, ?, 0)", [self._token, this_process()])

    def _renew(self) -> None:
        while not self._released.wait(_INTERVAL_S):
            with suppress(sqlite3.Error):  # the write lock is busy, or there is no leader
                if not self._is_busy():
                    self._db.execute(self._renewal)

    def release(self) -> None:
        if self._renewals is None:
            return
        self._released.set()
        self._renewals.join()
        with suppress(sqlite3.OperationalError), self._db:  # otherwise the next command takes over
            self._db.execute("BEGIN IMMEDIATE")
            if _read(self._db, "token") == (self._token,):
                self._db.execute(f"DROP TABLE {TABLE}")


def _digest(result: Result) -> bytes:
    digest = hashlib.sha256()
    for row in result:
        digest.update(ascii(row).encode())
    return digest.digest()


def _read(db: dbapi.Connection, columns: str) -> Any:
    """Returns these columns of the holder's row, or None if the lock is free."""
    return db.execute(_EXISTS).fetchone() and db.execute(f"SELECT {columns} FROM {TABLE}").fetchone()


def _exclusively[T](connection: Any, step: Callable[[], T], report: Callable[[str], object] = logger.warning) -> T:
    """Runs a step as if no other host migrated meanwhile. It may run again, but only before it has written."""
    if not is_ours(connection) or connection.migration_lock:
        return step()
    connection.ensure_connection()
    with connection.wrap_database_errors, ExitStack() as stack:
        if connection.in_atomic_block or connection.connection.in_transaction:
            _refuse_other_holder(connection.connection)
            return step()
        db = stack.enter_context(closing(dbapi.connect(**connection.get_connection_params(), isolation_level=None)))
        lock = MigrationLock(db, report, lambda: getattr(connection.connection, "in_transaction", False))
        stack.callback(lock.release)
        lock.wait_until_free()
        stack.callback(setattr, connection, "migration_lock", None)
        connection.migration_lock = lock
        if not connection.get_autocommit():  # the next holder must find the migrations committed
            connection.set_autocommit(True)
            stack.callback(connection.set_autocommit, False)
        try:
            with suppress(_StartAgain):
                return step()
            report("Another host has changed the database meanwhile, so migrate starts again.")
            return step()
        except (OperationalError, sqlite3.OperationalError) as error:
            if not is_fenced(error):
                raise
            raise CommandError(
                "another host took over the migrations while this one was unresponsive; run it again"
            ) from error


def _refuse_other_holder(db: dbapi.Connection) -> None:
    """The caller's transaction excludes later holders. It cannot wait for an earlier one, because it blocks its writes."""
    if holder := _read(db, "process"):
        raise CommandError(
            f"{escape(str(holder[0]))} holds the migration lock, and migrate cannot wait for it inside a transaction; "
            "run migrate outside the transaction, where it waits, or takes over if that process has died"
        )


def install() -> None:
    """Wraps Django's `migrate`, which has no hook for its end. A command of ours would hide those of other apps.

    The steps that write are wrapped too. Programs call them directly, and the command may already be running when Django
    imports this backend.
    """
    _wrap(migrate.Command, "handle", _handle)
    _wrap(migrate.Command, "sync_apps", _sync_apps)
    _wrap(MigrationExecutor, "migrate", _run_plan)
    _wrap(migrate, "emit_post_migrate_signal", _emit_post_migrate)


def _wrap(owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
    """Makes one of Django's functions call `wrapper(original, …)`."""
    original = getattr(owner, name)
    setattr(owner, name, wraps(original)(lambda *arguments, **named: wrapper(original, *arguments, **named)))


def _handle(original: Any, /, self: Any, *arguments: Any, **options: Any) -> Any:
    step = partial(original, self, *arguments, **options)
    if (options.get("plan") or options.get("check_unapplied")) and not options.get("prune"):
        return step()
    return _exclusively(
        connections[options["database"]], step, self.stdout.write if options["verbosity"] else logger.debug
    )


def _sync_apps(original: Any, /, self: Any, connection: Any, *arguments: Any, **options: Any) -> Any:
    return _exclusively(connection, partial(original, self, connection, *arguments, **options))


def _run_plan(
    original: Any, /, self: Any, targets: Any, plan: Any = None, state: Any = None, *arguments: Any, **options: Any
) -> Any:
    connection = self.connection
    may_be_stale = is_ours(connection) and not connection.migration_lock

    def step() -> Any:
        nonlocal plan, state
        if may_be_stale and _reload_history(self):
            applied, state = self.loader.applied_migrations, None
            plan = plan and [(one, undo) for one, undo in plan if ((one.app_label, one.name) in applied) == undo]
        if plan and is_ours(connection) and connection.migration_lock:
            connection.migration_lock.fence()
        return original(self, targets, plan, state, *arguments, **options)

    return _exclusively(connection, step)


def _emit_post_migrate(original: Any, /, verbosity: int, interactive: bool, db: str, **options: Any) -> Any:
    return _exclusively(connections[db], partial(original, verbosity, interactive, db, **options))


def _reload_history(executor: Any) -> bool:
    """Returns whether the history has changed. The graph stays, because `pre_migrate` can add operations to it."""
    before = executor.loader.applied_migrations
    now = MigrationLoader(executor.connection, ignore_no_migrations=True).applied_migrations
    executor.loader.applied_migrations = now
    return set(before) != set(now)
