"""Makes `migrate` commands on several hosts run one after the other.

One transaction around the command would block the site's writes, and break non-atomic migrations. So the lock is a
table that exists while the command runs, with a counter that its holder keeps raising. A waiter takes over once it has
had the write lock many times without seeing a change. That needs no clock, and holds through an outage or a long
migration, because both stop the waiter as they stop the holder.
"""

from __future__ import annotations

import functools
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

from .... import dbapi
from ._settings import is_ours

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
                if not str(error).startswith("database is locked"):
                    raise
                continue
            if holder is None:
                return self._renewals.start()
            if seen is None or seen[0] != holder[0]:
                report(f"Waiting for the migrations of {holder[1]}...")
            seen, polls = holder, polls + 1 if holder == seen else 0
            time.sleep(_INTERVAL_S)

    def _try(self, abandoned: object) -> Any:
        """Takes the lock if it is free or abandoned. Otherwise returns the row of its holder."""
        with self._db:
            self._db.execute("BEGIN IMMEDIATE")
            if (holder := _holder(self._db)) not in (None, abandoned):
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
        return (holder := _holder(db)) is not None and holder[0] == self._token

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


def _holder(db: dbapi.Connection) -> Any:
    exists = db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", [TABLE]).fetchone()
    return exists and db.execute(f"SELECT * FROM {TABLE}").fetchone()


@contextmanager
def _locked(connection: Any, report: Callable[[str], object]) -> Iterator[None]:
    with ExitStack() as stack:
        with connection.wrap_database_errors:
            db = dbapi.connect(**connection.get_connection_params(), isolation_level=None)
            lock = MigrationLock(stack.enter_context(closing(db)))
            lock.acquire(report)
        stack.callback(lock.release)
        stack.callback(setattr, connection, "migration_lock", None)
        connection.migration_lock = lock
        yield


def install() -> None:
    """Wraps Django's `migrate`, which has no hook for its end. A command of ours would hide those of other apps."""
    handle = migrate.Command.handle

    @functools.wraps(handle)
    def handle_with_lock(command: Any, *arguments: Any, **options: Any) -> Any:
        connection = connections[options["database"]]
        only_reads = (options.get("plan") or options.get("check_unapplied")) and not options.get("prune")
        # The caller may hold this lock already, or the write lock.
        if not is_ours(connection) or only_reads or connection.migration_lock or not connection.get_autocommit():
            return handle(command, *arguments, **options)
        with _locked(connection, command.stdout.write if options["verbosity"] else lambda _: None):
            return handle(command, *arguments, **options)

    migrate.Command.handle = handle_with_lock
