"""One blocking interface to each way in which an application runs SQL transactions."""

import contextlib
import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from typing import Any

import sqlalchemy as sa
from django.apps import apps
from django.conf import settings
from django.db import connections, transaction
from django.db.utils import ConnectionHandler
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import await_only

from raftify_ffi import RaftServiceClient, connect_blocking, dbapi
from raftify_ffi.contrib.django.db._connection import forget_cluster
from raftify_ffi.kit import SqliteStore
from support.sql.spellings import SAVEPOINT_NAMES, Spellings


class Driver:
    """`resources` closes what it has opened. An async driver runs in one of SQLAlchemy's greenlets."""

    is_async = False
    execute: Callable[[str], object]
    commit: Callable[[], object]

    def __init__(self, url: str, choices: random.Random, resources: ExitStack) -> None:
        self.choose, self.spell = choices.choice, Spellings(choices)
        self._names = choices.sample(SAVEPOINT_NAMES, len(SAVEPOINT_NAMES))
        self.open(url, resources)

    def open(self, url: str, resources: ExitStack) -> None:
        raise NotImplementedError

    def block(self) -> AbstractContextManager[object]:
        """A transaction that commits when the block ends."""
        raise NotImplementedError

    def manual(self) -> AbstractContextManager[object]:
        """A transaction that is rolled back when the block ends, unless it has been committed."""
        raise NotImplementedError

    def autocommit(self, sql: str) -> None:
        with self.block():
            self.execute(sql)

    @contextmanager
    def nested(self) -> Iterator[None]:
        self._names.append(name := self._names.pop(0))
        self.execute(self.spell.savepoint(name))
        try:
            yield
        except BaseException:
            self.execute(self.spell.rollback_to(name))
            raise
        finally:
            self.execute(self.spell.release(name))


class Blocking(Driver):
    def open(self, url: str, resources: ExitStack) -> None:
        self._db = SqliteStore.on(resources.enter_context(connect_blocking(url)))

    @contextmanager
    def block(self) -> Iterator[None]:
        with self._db.begin() as tx:
            self.execute, self.commit = tx.execute, tx.commit
            yield

    @contextmanager
    def manual(self) -> Iterator[None]:
        tx = self._db.begin()
        self.execute, self.commit = tx.execute, tx.commit
        try:
            yield
        finally:
            tx.rollback()


class Async(Driver):
    is_async = True

    def open(self, url: str, resources: ExitStack) -> None:
        client = RaftServiceClient.connect(url)
        resources.callback(lambda: await_only(client.close()))
        self._db = SqliteStore.on(client)

    def _begin(self) -> Any:
        tx = await_only(self._db.begin().__aenter__())
        self.execute, self.commit = lambda sql: await_only(tx.execute(sql)), lambda: await_only(tx.commit())
        return tx

    @contextmanager
    def block(self) -> Iterator[None]:
        tx = self._begin()
        with ExitStack() as stack:
            stack.push(lambda *error: await_only(tx.__aexit__(*error)))
            yield

    @contextmanager
    def manual(self) -> Iterator[None]:
        tx = self._begin()
        try:
            yield
        finally:
            await_only(tx.rollback())


class DbApi(Driver):
    def open(self, url: str, resources: ExitStack) -> None:
        self._db = resources.enter_context(closing(dbapi.connect(f"{url}&foreign_keys=on")))
        self.execute, self.commit = self._db.execute, self._db.commit

    def _begin(self) -> None:
        self._db.autocommit = self.choose([False, dbapi.LEGACY_TRANSACTION_CONTROL, dbapi.LEGACY_TRANSACTION_CONTROL])
        if not self._db.in_transaction:
            self.execute(self.choose([self.spell.begin(), self.spell.begin("IMMEDIATE"), "SAVEPOINT outermost"]))

    @contextmanager
    def block(self) -> Iterator[None]:
        with self._db:
            self._begin()
            yield

    @contextmanager
    def manual(self) -> Iterator[None]:
        try:
            self._begin()
            yield
        finally:
            if self._db.in_transaction:
                self._db.rollback()

    def autocommit(self, sql: str) -> None:
        self._db.autocommit = True
        self.execute(sql)


class SqlAlchemy(Driver):
    def open(self, url: str, resources: ExitStack) -> None:
        url = f"sqlite+{url}&foreign_keys=on"
        self._engine = create_async_engine(url).sync_engine if self.is_async else sa.create_engine(url)
        resources.callback(self._engine.dispose)

        # SQLAlchemy's recipe for savepoints on SQLite.
        @sa.event.listens_for(self._engine, "begin")
        def begin(connection: sa.Connection) -> None:
            connection.exec_driver_sql(self.spell.begin(self.choose(["", "IMMEDIATE"])))

    @contextmanager
    def _connected(self) -> Iterator[Any]:
        with self.choose([self._engine.connect, lambda: orm.Session(self._engine)])() as target:
            self.execute, self.commit = lambda sql: target.execute(sa.text(sql)), target.commit
            self.nested = target.begin_nested
            yield target

    @contextmanager
    def block(self) -> Iterator[None]:
        with self._connected() as target, target.begin():
            self.execute("SELECT 1")  # a session begins at its first statement
            yield

    @contextmanager
    def manual(self) -> Iterator[None]:
        with self._connected():
            self.execute("SELECT 1")
            yield


class AsyncSqlAlchemy(SqlAlchemy):
    is_async = True


class Django(Driver):
    ALIAS = "generated"

    def open(self, url: str, resources: ExitStack) -> None:
        if not settings.configured:
            settings.configure(SECRET_KEY="for tests")
        apps.populate([])
        database = {"ENGINE": "raftify_ffi.contrib.django.db", "NAME": url}
        self._db = connections[self.ALIAS] = ConnectionHandler({"default": database})["default"]
        resources.callback(connections.__delitem__, self.ALIAS)
        resources.callback(forget_cluster, url)
        resources.callback(self._db.close)
        self._db.ensure_connection()
        self.commit = self._db.commit

    def execute(self, sql: str) -> None:
        """Like the ORM, it marks the block for rollback if a write fails."""
        is_save = sql.startswith("INSERT INTO saved")
        marking = transaction.mark_for_rollback_on_error(self.ALIAS) if is_save else contextlib.nullcontext()
        with marking, self._db.cursor() as cursor:
            cursor.execute(sql)

    def block(self) -> AbstractContextManager[object]:
        self._db.transaction_mode = self.choose([None, None, "DEFERRED"])
        return self.nested()

    def nested(self) -> AbstractContextManager[object]:
        return transaction.atomic(self.ALIAS)

    @contextmanager
    def manual(self) -> Iterator[None]:
        self._db.set_autocommit(False)
        try:
            self.execute(self.spell.begin(self.choose(["", "IMMEDIATE"])))
            yield
        finally:
            try:
                self._db.rollback()
            finally:
                self._db.set_autocommit(True)

    def autocommit(self, sql: str) -> None:
        self.execute(sql)
