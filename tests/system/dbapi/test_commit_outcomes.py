"""If an application sees no error from its commit, its rows are there. If it sees a definite error, they are not.

Generated transactions run through every driver on three nodes, and most of them meet a fault.
"""

import asyncio
import contextlib
import itertools
import random
import signal
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, field

import django.db
import pytest
import sqlalchemy.exc
from sqlalchemy.util import await_only, greenlet_spawn

from raftify_ffi import RaftError, dbapi
from raftify_ffi._client.client_caller import ClientCaller
from support.sql.drivers import Async, AsyncSqlAlchemy, Blocking, DbApi, Django, Driver, SqlAlchemy
from support.sql.transaction_faults import Faults, Nodes, running_nodes

pytestmark = pytest.mark.xdist_group("commit_outcomes")

SCHEMA = """
BEGIN;
DROP TABLE IF EXISTS child;
DROP TABLE IF EXISTS saved;
CREATE TABLE saved (id INTEGER PRIMARY KEY CHECK (id > 0));
CREATE TABLE child (parent REFERENCES saved DEFERRABLE INITIALLY DEFERRED);
COMMIT;
"""


class Abandon(Exception):
    """The application gives a block up."""


class SoftTimeLimit(Exception):
    """A signal handler raises it, as in Celery."""


class Interrupt(BaseException):
    """Like `KeyboardInterrupt`, which would end pytest."""


SIGNALS = (SoftTimeLimit, Interrupt, asyncio.CancelledError)
ERRORS = (Abandon, RaftError, sqlite3.Error, sqlalchemy.exc.SQLAlchemyError, django.db.Error, *SIGNALS)


@dataclass
class Transaction:
    """What the application knows about one transaction."""

    #: The ids of every attempted insert, and of the successful inserts that were not rolled back.
    tried: set[int] = field(default_factory=set)
    kept: set[int] = field(default_factory=set)
    #: None if the outcome is unknown.
    committed: bool | None = False
    log: list[str] = field(default_factory=list)

    def note_failed_commit(self, error: BaseException) -> None:
        self.log.append(f"commit raised {error!r}")
        cause = getattr(error, "orig", error.__cause__ if isinstance(error, django.db.Error) else error)
        if isinstance(cause, SIGNALS):
            self.committed = None
        elif hasattr(cause, "committed") and "no transaction is active" not in str(cause):
            self.committed = cause.committed

    def check(self, saved: set[int]) -> None:
        allowed = {True: [self.kept], False: [set()], None: [self.kept, set()]}[self.committed]
        assert saved & self.tried in allowed, self


class Application:
    def __init__(self, driver: Driver, choices: random.Random) -> None:
        self._driver, self._choose, self._ids = driver, choices.choice, itertools.count(1)

    def run(self, tx: Transaction) -> None:
        style = self._choose([self.block, self.block, self.block, self.manual, self.manual, self.autocommit])
        tx.log.append(style.__name__)
        with self._catching(tx):
            style(tx)

    def autocommit(self, tx: Transaction) -> None:
        tx.tried = tx.kept = {id := next(self._ids)}
        with self._committing(tx):
            self._driver.autocommit(f"INSERT INTO saved VALUES ({id})")

    def block(self, tx: Transaction) -> None:
        with ExitStack() as stack:
            stack.enter_context(self._driver.block())
            self._work(tx, tx.kept, 0)
            with self._committing(tx):
                stack.close()

    def manual(self, tx: Transaction) -> None:
        """Commits or rolls back by hand, with a method or with SQL, and retries a failed commit."""
        driver = self._driver
        with driver.manual():
            self._work(tx, tx.kept, 0)
            if self._choose(range(8)) == 0:
                return self._execute(tx, driver.spell.rollback())
            by_sql = self._choose([False, False, True])
            for is_retry in (False, True, True):
                with self._catching(tx):
                    if is_retry and self._choose([False, True]):
                        self._execute(tx, "DELETE FROM child")  # it repairs the foreign key
                    with self._committing(tx):
                        self._execute(tx, driver.spell.commit()) if by_sql else driver.commit()
                    return

    def _work(self, tx: Transaction, kept: set[int], depth: int) -> None:
        for _ in range(self._choose([1, 2, 3, 4])):
            with self._catching(tx) if self._choose(range(5)) else contextlib.nullcontext():
                step = self._choose(["insert"] * 5 + ["nested"] * 4 * (depth < 2) + ["fail", "random", "orphan"])
                if step == "insert":
                    tx.tried.add(id := next(self._ids))
                    self._execute(tx, f"INSERT INTO saved VALUES ({id})")
                    kept.add(id)
                elif step == "nested":
                    self._nest(tx, kept, depth + 1)
                elif step == "fail":
                    self._execute(tx, "REPLACE INTO saved VALUES (-1)")
                elif step == "random":  # it makes a replay fail
                    self._execute(tx, "SELECT random()")
                elif self._choose([False, True]):  # it makes the commit fail
                    self._execute(tx, "INSERT INTO child VALUES (-1)")
        if self._choose(range(4 if depth else 12)) == 0:
            raise Abandon

    def _nest(self, tx: Transaction, kept: set[int], depth: int) -> None:
        inner: set[int] = set()
        tx.log.append("savepoint")
        with self._driver.nested():
            self._work(tx, inner, depth)
        tx.log.append("released")
        kept |= inner

    def _execute(self, tx: Transaction, sql: str) -> None:
        tx.log.append(repr(sql))
        self._driver.execute(sql)

    @contextlib.contextmanager
    def _catching(self, tx: Transaction) -> Iterator[None]:
        try:
            yield
        except ERRORS as error:
            tx.log.append(f"caught {error!r}")

    @contextlib.contextmanager
    def _committing(self, tx: Transaction) -> Iterator[None]:
        try:
            yield
        except ERRORS as error:
            tx.note_failed_commit(error)
            raise
        tx.log.append("committed")
        tx.committed = True


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with running_nodes(tmp_path_factory.mktemp("nodes")) as nodes:
        yield nodes


@pytest.fixture
def db(nodes: Nodes) -> Iterator[dbapi.Connection]:
    with closing(dbapi.connect(nodes.url, isolation_level=None)) as db:
        db.executescript(SCHEMA)
        yield db


@contextlib.contextmanager
def signalling(kind: type[BaseException]) -> Iterator[Callable[[], None]]:
    """Yields a function that makes a signal handler raise on this thread."""

    def handle(*_: object) -> None:
        raise kind

    previous, thread = signal.signal(signal.SIGUSR1, handle), threading.get_ident()
    try:
        yield lambda: signal.pthread_kill(thread, signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, previous)


def cancelling() -> Callable[[], object]:
    """Returns a function that cancels this task, from any thread."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    return lambda: loop.call_soon_threadsafe(task.cancel)


def deep(*values: object) -> list[object]:
    return [pytest.param(value, marks=pytest.mark.deep) for value in values]


@pytest.mark.parametrize("kind", [Django, *deep(Blocking, Async, DbApi, SqlAlchemy, AsyncSqlAlchemy)])
@pytest.mark.parametrize("seed", [0, *deep(*range(1, 8))])
def test_a_commit_has_the_outcome_that_the_application_saw(
    nodes: Nodes, db: dbapi.Connection, monkeypatch: pytest.MonkeyPatch, kind: type[Driver], seed: int
) -> None:
    choices = random.Random(f"{seed} {kind.__name__}")
    faults = Faults(nodes, random.Random(choices.random()))
    transactions = [Transaction() for _ in range(30)]

    def run() -> None:
        with ExitStack() as resources:
            signals = signalling(choices.choice([SoftTimeLimit, Interrupt]))
            faults.interrupt = cancelling() if kind.is_async else resources.enter_context(signals)
            application = Application(kind(nodes.url, choices, resources), choices)
            for tx in transactions[:-1]:
                with faults.armed(tx.log):
                    application.run(tx)
                print(*tx.log, sep="\n    ")
                if kind.is_async:
                    with contextlib.suppress(asyncio.CancelledError):  # it may have come too late for its call
                        await_only(asyncio.sleep(0))
                        await_only(asyncio.sleep(0))
            application.autocommit(transactions[-1])  # the connection still works, and holds no lock

    monkeypatch.setattr(ClientCaller, "propose", faults.wrapped())
    asyncio.run(greenlet_spawn(run)) if kind.is_async else run()
    saved = {id for (id,) in db.execute("SELECT id FROM saved")}
    for tx in transactions:
        tx.check(saved)


# ---- single cases ------------------------------------------------------------------------------------------------------


@pytest.fixture
def faults(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> Iterator[Faults]:
    faults = Faults(nodes, random.Random(0))
    monkeypatch.setattr(ClientCaller, "propose", faults.wrapped())
    with signalling(Interrupt) as faults.interrupt:
        yield faults


@pytest.fixture
def driver(request: pytest.FixtureRequest, nodes: Nodes, db: dbapi.Connection) -> Iterator[Driver]:
    with ExitStack() as resources:
        yield request.param(nodes.url, random.Random(0), resources)


@pytest.mark.parametrize("driver", [Blocking, DbApi, Django], indirect=True)
def test_a_statement_that_a_signal_interrupts_never_commits(
    db: dbapi.Connection, driver: Driver, faults: Faults
) -> None:
    with pytest.raises(ERRORS, match="earlier error"), driver.block():
        driver.execute("INSERT INTO saved VALUES (1)")
        faults.strike_next("signal after")
        with pytest.raises(Interrupt):
            driver.execute("INSERT INTO saved VALUES (2)")
    driver.autocommit("INSERT INTO saved VALUES (3)")
    assert db.execute("SELECT id FROM saved").fetchall() == [(3,)]


@pytest.mark.parametrize("driver", [Blocking, Django], indirect=True)
@pytest.mark.parametrize("fault", ["signal before", "signal after"])
def test_a_signal_at_either_end_of_a_block_leaves_no_transaction_open(
    db: dbapi.Connection, driver: Driver, faults: Faults, fault: str
) -> None:
    faults.strike_next(fault)
    with pytest.raises(Interrupt), driver.block():
        driver.execute("INSERT INTO saved VALUES (1)")
    with pytest.raises(Interrupt), driver.block():
        driver.execute("INSERT INTO saved VALUES (2)")
        faults.strike_next(fault)
    driver.autocommit("INSERT INTO saved VALUES (3)")
    assert db.execute("SELECT id FROM saved WHERE id != 2").fetchall() == [(3,)]


@pytest.mark.parametrize("driver", [SqlAlchemy], indirect=True)
def test_sqlalchemy_returns_no_failed_commit_to_its_pool(db: dbapi.Connection, driver: Driver) -> None:
    for id in range(1, 5):
        with pytest.raises(sqlalchemy.exc.IntegrityError), driver.manual():
            driver.execute(f"INSERT INTO child VALUES ({id})")
            driver.commit()
        driver.autocommit(f"INSERT INTO saved VALUES ({id})")
    assert db.execute("SELECT * FROM child").fetchall() == []


@pytest.mark.parametrize("driver", [Django], indirect=True)
def test_an_outer_block_of_django_raises_unless_the_application_ends_it(db: dbapi.Connection, driver: Driver) -> None:
    def lose_the_transaction() -> None:
        driver.execute("INSERT INTO saved VALUES (1)")
        with pytest.raises(django.db.IntegrityError), driver.nested():
            driver.execute("INSERT OR ROLLBACK INTO saved VALUES (1)")

    with pytest.raises(django.db.OperationalError, match=r"earlier error.*UNIQUE"), driver.block():
        django.db.transaction.on_commit(lambda: pytest.fail("nothing was committed"), Django.ALIAS)
        lose_the_transaction()
    with pytest.raises(Abandon), driver.block():
        lose_the_transaction()
        raise Abandon
    with driver.block():
        lose_the_transaction()
        django.db.transaction.set_rollback(True, Django.ALIAS)
    with driver.block():
        driver.execute("INSERT INTO saved VALUES (2)")
    assert db.execute("SELECT id FROM saved").fetchall() == [(2,)]
