"""Makes Alembic run its migrations in one transaction that holds the write lock, so that concurrent runs are safe.

Alembic chooses its implementation by the dialect's name, which we share with `sqlite3`. Importing this module therefore
replaces the one for SQLite with a subclass that differs only for our driver.
"""

from typing import TYPE_CHECKING, Any, Final

from alembic.ddl.impl import DefaultImpl
from sqlalchemy import Connection, event
from sqlalchemy.dialects.sqlite.base import SQLiteDialect

from .._sql.syntax import Kind, classify
from ._connection import LEGACY_TRANSACTION_CONTROL

if TYPE_CHECKING:
    from alembic.ddl.sqlite import SQLiteImpl as _Registered
else:
    _Registered = DefaultImpl.get_by_dialect(SQLiteDialect)  # it may be the application's own

#: How long to wait for another host's migrations.
_LOCK_TIMEOUT_MS: Final = 300_000


class _MigrationLock:
    """Keeps the write lock during the transactions of a migration run."""

    def __init__(self, connection: Connection, version_table: str) -> None:
        self._connection = connection
        self._driver: Any = connection.connection.dbapi_connection
        self._version_table = version_table
        #: SQLAlchemy's transaction for which the lock was taken.
        self._transaction: object = None
        #: Whether the current migration has run DML, after which `sqlite3` would be in a transaction too.
        self._has_written = False
        event.listen(connection, "before_cursor_execute", self._before_statement)

    def take(self) -> None:
        """Takes the lock, unless no commit would follow, or the application manages transactions itself."""
        connection, driver = self._connection, self._driver
        is_autocommit = driver.isolation_level is None or driver.autocommit != LEGACY_TRANSACTION_CONTROL
        if is_autocommit or driver.in_transaction or not connection.in_transaction():
            return
        ((timeout,),) = driver.execute("PRAGMA busy_timeout")
        driver.execute(f"PRAGMA busy_timeout = {max(timeout, _LOCK_TIMEOUT_MS)}")
        try:
            connection.exec_driver_sql("BEGIN IMMEDIATE")
        finally:
            if not connection.invalidated:
                driver.execute(f"PRAGMA busy_timeout = {timeout}")
        self._transaction, self._has_written = connection.get_transaction(), False

    def _before_statement(self, connection: Connection, _: object, sql: str, *__: object) -> None:
        """Commits before a statement that works only outside a transaction, if it would work on `sqlite3`.

        Ignoring `PRAGMA foreign_keys = OFF` would let a batch migration delete the rows that refer to its table.
        """
        driver = self._driver
        if connection.get_transaction() is not self._transaction or not driver.in_transaction:
            return
        kind, _, enabled = classify(sql)
        if kind is Kind.WRITE:
            self._has_written = self._version_table not in sql
        if self._has_written:
            return
        if kind is Kind.BEGIN:
            driver.commit()
        elif kind is Kind.FOREIGN_KEYS and driver.execute("PRAGMA foreign_keys").fetchall() != [(enabled,)]:
            driver.commit()
            driver.execute(sql)
            self.take()


class SQLiteImpl(_Registered):
    __dialect__ = "sqlite"

    _lock: _MigrationLock | None = None

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        is_ours = getattr(self.dialect, "driver", None) == "raftify" and not self.as_sql
        self._locks = is_ours and self.context_opts.get("transactional_ddl") is not False
        self.transactional_ddl |= self._locks

    def start_migrations(self) -> None:
        super().start_migrations()
        options = self.context_opts
        only_reads = options.get("dont_mutate") or "revision_context" in options  # `current`, `check` and `revision`
        if self._locks and self.connection is not None and not only_reads:
            # Without a transaction around the run, Alembic must begin and commit one for each migration.
            self.transactional_ddl = self.connection.in_transaction()
            self._lock = _MigrationLock(self.connection, options.get("version_table", "alembic_version"))
            self._lock.take()

    def _exec(self, *arguments: Any, **named: Any) -> Any:
        if self._lock is not None:
            self._lock.take()
        return super()._exec(*arguments, **named)
