"""Django's SQLite backend, on the connections of `raftify_ffi.dbapi`."""

import signal
import sqlite3
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, closing
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import NotSupportedError
from django.db.backends.base.client import BaseDatabaseClient
from django.db.backends.sqlite3 import base, features, operations, schema
from django.utils.asyncio import async_unsafe

from .... import dbapi
from ...._calls.call_marks import LATEST
from ...._calls.read_scope import ReadScope
from ...._sql.client.sessions import Session
from . import _migration_lock
from ._batches import rows_that_fit
from ._checks import check_databases
from ._connection import Connection, Cursor
from ._request_scope import install_request_scope
from ._settings import checked_url, setting_name, url_of
from ._test_databases import DatabaseCreation, refuse_real_database_in_tests


class DatabaseFeatures(features.DatabaseFeatures):  # type: ignore[misc]
    """Django derives these from this process's SQLite. Ours hold for every version that the nodes may have."""

    minimum_database_version = (3, 47)
    can_alter_table_drop_column = can_return_columns_from_insert = supports_json_field = True
    supports_aggregate_order_by_clause = True
    #: It limits the number of values in a batch, and `bulk_batch_size` limits their bytes.
    max_query_params = 999
    supports_regex_backreferencing = False


class DatabaseOperations(operations.DatabaseOperations):  # type: ignore[misc]
    def bulk_batch_size(self, fields: Sequence[Any], objs: Iterable[Any]) -> int:
        return rows_that_fit(self.connection, fields, objs, super().bulk_batch_size(fields, objs))

    def force_group_by(self) -> list[str]:
        return []

    def _quote_params_for_last_executed_query(self, params: Sequence[Any]) -> tuple[str, ...]:
        """Quotes the values for the log of `DEBUG` in this process, which saves a round trip for each query."""
        with closing(sqlite3.connect(":memory:")) as db:
            return tuple(db.execute("SELECT quote(?)", [value]).fetchone()[0] for value in params)


class DatabaseSchemaEditor(schema.DatabaseSchemaEditor):  # type: ignore[misc]
    def __enter__(self) -> Any:
        if self.connection.migration_lock and not self.collect_sql:
            self.connection.migration_lock.fence()  # if this raised later, Django would leave foreign keys off
        return super().__enter__()


class DatabaseClient(BaseDatabaseClient):  # type: ignore[misc]
    executable_name = "raftify_cli"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: Mapping[str, Any], parameters: Sequence[str]
    ) -> tuple[list[str], None]:
        return [sys.executable, "-m", "raftify_ffi.cli", "sql", "--endpoints", url_of(settings_dict), *parameters], None

    def runshell(self, parameters: Sequence[str]) -> None:
        checked_url(self.connection)
        before = signal.signal(signal.SIGINT, lambda *_: None)  # in the shell, Ctrl-C cancels a statement
        try:
            super().runshell(parameters)
        finally:
            signal.signal(signal.SIGINT, before)


class DatabaseWrapper(base.DatabaseWrapper):  # type: ignore[misc]
    SchemaEditorClass = DatabaseSchemaEditor
    client_class = DatabaseClient
    creation_class = DatabaseCreation
    features_class = DatabaseFeatures
    ops_class = DatabaseOperations

    #: The lock of the `migrate` command that is running on this connection.
    migration_lock: _migration_lock.MigrationLock | None = None
    _needs_rollback = False
    #: Whether the application has seen the commit of the open transaction fail.
    _commit_failed = False

    def get_connection_params(self) -> dict[str, Any]:
        """Replaces the inherited method, which requires a `NAME`."""
        url, options = checked_url(self), self.settings_dict["OPTIONS"]
        mode = options.get("transaction_mode")
        self.transaction_mode = None if mode is None else str(mode).upper()
        if self.transaction_mode not in (None, *self.transaction_modes):
            setting, modes = (
                setting_name(self, "OPTIONS", "transaction_mode"),
                ", ".join(sorted(self.transaction_modes)),
            )
            raise ImproperlyConfigured(f"{setting} is improperly configured as {mode!r}; use {modes} or None")
        self.init_commands = (options.get("init_command") or "").split(";")
        detect_types = sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES
        return {"url": url, "timeout": options.get("timeout"), "detect_types": detect_types}

    @async_unsafe  # type: ignore[untyped-decorator, misc, unused-ignore]
    def get_new_connection(self, conn_params: Mapping[str, Any]) -> Connection:
        self._commit_failed = False
        return Connection(**conn_params, init_commands=self.init_commands, lock=lambda: self.migration_lock)

    def ensure_connection(self) -> None:
        refuse_real_database_in_tests(self)
        super().ensure_connection()

    def create_cursor(self, name: str | None = None) -> dbapi.Cursor:
        return self.connection.cursor(Cursor)  # type: ignore[no-any-return]

    def read_scope(self) -> AbstractContextManager[None]:
        """Returns a block in which local queries share one barrier, as a request's queries do. It covers every alias."""
        return ReadScope()

    def refresh(self) -> None:
        """Makes the next query see every write that has been acknowledged by now."""
        LATEST.ended()

    def _start_transaction_under_autocommit(self) -> None:
        """A deferred transaction fails if anyone writes after its first read, so it is not the default."""
        mode = None if self.migration_lock else self.transaction_mode
        self.ensure_connection()
        was_open = self.connection.in_transaction
        try:
            self.cursor().execute(f"BEGIN {mode or 'IMMEDIATE'}")
        except BaseException:
            if not was_open:  # a signal can arrive after BEGIN has succeeded, and Django stays in autocommit mode
                self._rollback()
            raise
        self._session.aborts_on_conflict = True  # Django does not notice that a transaction has ended

    @property
    def _session(self) -> Session:
        return self.connection.session  # type: ignore[no-any-return]

    @property
    def needs_rollback(self) -> bool:
        """Django sets this after an error that it cannot undo, and then rolls the outer block back without raising.

        It stays False for an aborted transaction. The block then tries to commit, which raises the reason.
        """
        return self._needs_rollback

    @needs_rollback.setter
    def needs_rollback(self, value: bool) -> None:
        is_open = value and self.connection is not None and not self.closed_in_transaction
        self._needs_rollback = value and not (is_open and self._session.is_aborted)

    def set_rollback(self, rollback: bool) -> None:
        super().set_rollback(rollback)
        self._needs_rollback = rollback  # the application expects the rollback

    def _savepoint(self, sid: str) -> None:
        """With autocommit off, Django would stay inside an outermost block that failed to start, and forbid a rollback."""
        try:
            super()._savepoint(sid)
        except BaseException:
            self.in_atomic_block = bool(self.atomic_blocks)
            raise

    def _commit(self) -> None:
        self._commit_failed = True
        super()._commit()
        self._commit_failed = False

    def _rollback(self) -> None:
        self._commit_failed = False
        super()._rollback()

    def _set_autocommit(self, autocommit: bool) -> None:
        """Turning autocommit on commits. Django does that without a rollback if a signal interrupts a block's commit."""
        if autocommit and self._commit_failed and self._session.is_aborted:
            self.rollback()
        super()._set_autocommit(autocommit)

    def get_database_version(self) -> tuple[int, ...]:
        self.ensure_connection()
        return self.connection.sqlite_version_info  # type: ignore[no-any-return]

    def check_database_version_supported(self) -> None:
        try:
            super().check_database_version_supported()
        except NotSupportedError as error:
            raise NotSupportedError(
                f"the nodes of {setting_name(self)} are too old; upgrade raftify_ffi on all of them. {error}"
            ) from None

    def is_usable(self) -> bool:
        return bool(self.connection.is_usable())

    def is_in_memory_db(self) -> bool:
        return False


# Django imports this module for ENGINE, so no entry in INSTALLED_APPS is needed.
checks.register(check_databases)
_migration_lock.install()
install_request_scope()
