"""Makes `migrate` commands on several hosts run one after the other.

One transaction around the command would block the site's writes, and break non-atomic migrations. So the lock is a
table that exists while the command runs, with a counter that its holder keeps raising. A waiter takes over once it has
had the write lock many times without seeing a change. That needs no clock, and holds through an outage or a long
migration, because both stop the waiter as they stop the holder.

The holder's own transactions never read the counter. It would differ after a change of leader, and prevent their replay.
"""

from __future__ import annotations

import functools
import logging
import os
import socket
import sqlite3
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any, Final

from django.core.management import CommandError
from django.core.management.commands import migrate
from django.db import connections
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader

from .... import dbapi
from ...._sql.errors import ROLLED_BACK
from ...._util.escape import escape
from ._settings import is_ours

logger = logging.getLogger("raftify.django")

TABLE: Final = "raftify_migration_lock"
_INTERVAL_S: Final = 0.5
_POLLS_BEFORE_TAKEOVER: Final = 30


class MigrationLock:
    """The lock of one `migrate` command. It has its own connection, so that renewals commit on their own."""

    def __init__(self, db: dbapi.Connection) -> None:
        self._db, self._token = db, uuid.uuid4().hex
        self._released = threading.Event()
        self._renewals = threading.Thread(target=self._renew, name="raftify-migrate", daemon=True)

    def acquire(self, report: Callable[[str], object]) -> None:
        seen: Any = None
        polls = 0
        while True:
            try:
                holder = self._try(seen if polls >= _POLLS_BEFORE_TAKEOVER else None)
            except sqlite3.OperationalError as error:
                if not str(error).startswith(("database is locked", ROLLED_BACK)):
                    raise
                continue
            if holder is None:
                return self._renewals.start()
            if seen is None or seen[0] != holder[0]:
                report(f"Waiting for the migrations of {escape(str(holder[1]))}...")
            seen, polls = holder, polls + 1 if holder == seen else 0
            time.sleep(_INTERVAL_S)

    def _try(self, abandoned: object) -> Any:
        """Takes the lock if it is free or abandoned. Otherwise returns the row of its holder."""
        with self._db:
            self._db.execute("BEGIN IMMEDIATE")
            if (holder := _read(self._db, "*")) not in (None, abandoned):
                return holder
            self._db.execute(f"CREATE TABLE IF NOT EXISTS {TABLE} (token TEXT, process TEXT, renewals INTEGER)")
            self._db.execute(f"DELETE FROM {TABLE}")
            process = f"process {os.getpid()} on {socket.gethostname()}"
            self._db.execute(f"INSERT INTO {TABLE} VALUES (?, ?, 0)", [self._token, process])
            return None

    def _renew(self) -> None:
        while not self._released.wait(_INTERVAL_S):
            with suppress(sqlite3.OperationalError):  # a migration has the write lock, or there is no leader
                self._db.execute(f"UPDATE {TABLE} SET renewals = renewals + 1 WHERE token = ?", [self._token])

    def is_held(self, db: dbapi.Connection) -> bool:
        return bool(_read(db, "token") == (self._token,))

    def check(self, db: dbapi.Connection) -> None:
        """Call it in each migration's transaction, because this process may have been paused or cut off."""
        if not self.is_held(db):
            raise CommandError("another host took over the migrations while this one was unresponsive; run it again")

    def release(self) -> None:
        self._released.set()
        self._renewals.join()
        with suppress(sqlite3.OperationalError), self._db:  # otherwise the next command takes over
            self._db.execute("BEGIN IMMEDIATE")
            if self.is_held(self._db):
                self._db.execute(f"DROP TABLE {TABLE}")


def _read(db: dbapi.Connection, columns: str) -> Any:
    """Returns these columns of the holder's row, or None if the lock is free."""
    exists = db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", [TABLE]).fetchone()
    return exists and db.execute(f"SELECT {columns} FROM {TABLE}").fetchone()


@contextmanager
def _locked(connection: Any, report: Callable[[str], object] = logger.warning) -> Iterator[bool]:
    """Excludes other hosts' migrations during the block. Yields whether they could have run until now."""
    if not is_ours(connection) or connection.migration_lock:
        yield False
        return
    connection.ensure_connection()
    with ExitStack() as stack:
        with connection.wrap_database_errors:
            if connection.in_atomic_block or connection.connection.in_transaction:
                _refuse_other_holder(connection.connection)
            else:
                db = dbapi.connect(**connection.get_connection_params(), isolation_level=None)
                lock = MigrationLock(stack.enter_context(closing(db)))
                lock.acquire(report)
                stack.callback(lock.release)
                stack.callback(setattr, connection, "migration_lock", None)
                connection.migration_lock = lock
                if not connection.get_autocommit():  # the next holder must find the migrations committed
                    connection.set_autocommit(True)
                    stack.callback(connection.set_autocommit, False)
        yield True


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
    handle, sync_apps = migrate.Command.handle, migrate.Command.sync_apps
    run_plan, emit_post_migrate = MigrationExecutor.migrate, migrate.emit_post_migrate_signal

    @functools.wraps(handle)
    def handle_with_lock(command: Any, *arguments: Any, **options: Any) -> Any:
        if (options.get("plan") or options.get("check_unapplied")) and not options.get("prune"):
            return handle(command, *arguments, **options)
        with _locked(
            connections[options["database"]], command.stdout.write if options["verbosity"] else lambda _: None
        ):
            return handle(command, *arguments, **options)

    @functools.wraps(sync_apps)
    def sync_apps_with_lock(command: Any, connection: Any, *arguments: Any, **options: Any) -> Any:
        with _locked(connection):
            return sync_apps(command, connection, *arguments, **options)

    @functools.wraps(run_plan)
    def run_plan_with_lock(
        executor: Any, targets: Any, plan: Any = None, state: Any = None, *arguments: Any, **options: Any
    ) -> Any:
        with _locked(executor.connection) as may_be_stale:
            if may_be_stale and _reload_history(executor):
                applied, state = executor.loader.applied_migrations, None
                plan = plan and [(one, undo) for one, undo in plan if ((one.app_label, one.name) in applied) == undo]
            return run_plan(executor, targets, plan, state, *arguments, **options)

    @functools.wraps(emit_post_migrate)
    def emit_post_migrate_with_lock(verbosity: int, interactive: bool, db: str, **options: Any) -> Any:
        with _locked(connections[db]):
            return emit_post_migrate(verbosity, interactive, db, **options)

    migrate.Command.handle, migrate.Command.sync_apps = handle_with_lock, sync_apps_with_lock
    MigrationExecutor.migrate, migrate.emit_post_migrate_signal = run_plan_with_lock, emit_post_migrate_with_lock


def _reload_history(executor: Any) -> bool:
    """Returns whether the history has changed. The graph stays, because `pre_migrate` can add operations to it."""
    before = executor.loader.applied_migrations
    now = MigrationLoader(executor.connection, ignore_no_migrations=True).applied_migrations
    executor.loader.applied_migrations = now
    return set(before) != set(now)
