"""The SQLAlchemy dialect, used as applications use it. `make deep-integrations` runs SQLAlchemy's own suites."""

import asyncio
import random
import re
import sqlite3
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from alembic.runtime.migration import RevisionStep
from alembic.script.revision import Revision, RevisionMap
from sqlalchemy import orm
from sqlalchemy.dialects import sqlite
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from raftify_ffi import dbapi
from raftify_ffi._sql.client import attempts
from raftify_ffi.dbapi import _connection
from raftify_ffi.kit import SqliteStore
from support.harness import ProcessCluster, free_addrs, one_node, serve
from support.locations import ROOT
from support.plugins.leader_failures import Failure
from support.polling import eventually
from support.running.doc_examples import blocks
from support.sql.dbapi_connections import drop_all

pytestmark = pytest.mark.xdist_group("sqlalchemy")


class Base(orm.DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id = orm.mapped_column(sa.Integer, primary_key=True)
    balance = orm.mapped_column(sa.Integer)


class Transfer(Base):
    __tablename__ = "transfers"
    id = orm.mapped_column(sa.Integer, primary_key=True)
    source = orm.mapped_column(sa.ForeignKey("accounts.id", ondelete="CASCADE"))
    target = orm.mapped_column(sa.Integer)


@pytest.fixture
def addr(sql_addr: str) -> str:
    return sql_addr


@pytest.fixture
def url(addr: str) -> str:
    drop_all(addr)
    return f"sqlite+raftify://{addr}?timeout=60"


def test_the_functions_of_sqlalchemy_and_django_are_accepted(addr: str) -> None:
    with closing(dbapi.connect(f"raftify://{addr}?timeout=60")) as db:
        sqlite.dialect(dbapi=sqlite3).on_connect()(db)
        pytest.importorskip("django.db.backends.sqlite3._functions").register(db)
        assert db.execute("SELECT 'abc' REGEXP 'b', floor(1.5), sign(-2)").fetchall() == [(1, 1, -1)]


async def test_autocommit_false_makes_ddl_transactional(url: str) -> None:
    engine = sa.create_engine(url, connect_args={"autocommit": False})
    with engine.connect() as connection:
        Base.metadata.create_all(connection)
    assert sa.inspect(engine).get_table_names() == []
    async_engine = create_async_engine(url, connect_args={"autocommit": False})
    for block, tables in ((async_engine.connect, []), (async_engine.begin, ["accounts", "transfers"])):
        async with block() as connection:
            await connection.run_sync(Base.metadata.create_all)
        assert sa.inspect(engine).get_table_names() == tables
    await async_engine.dispose()
    engine.dispose()


def test_a_batch_migration_keeps_child_rows(url: str) -> None:
    engine = sa.create_engine(url)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        session.add_all([Account(id=1, balance=5), Transfer(source=1, target=1)])
    with engine.begin() as connection:
        context = MigrationContext.configure(connection)
        assert compare_metadata(context, Base.metadata) == []
        with Operations(context).batch_alter_table("accounts", recreate="always") as batch:
            batch.alter_column("balance", type_=sa.Text)
    with engine.connect() as connection:
        joined = "SELECT balance, target FROM accounts JOIN transfers ON source = accounts.id"
        assert connection.exec_driver_sql(joined).all() == [("5", 1)]
    engine.dispose()


def test_an_asyncio_engine_commits_rolls_back_and_survives_cancellation(url: str) -> None:
    engine = create_async_engine(url)

    async def deposit(then: asyncio.Event | None = None) -> None:
        async with AsyncSession(engine) as session, session.begin():
            await session.execute(sa.update(Account).values(balance=Account.balance + 1))
            if then is not None:
                then.set()
                await asyncio.Event().wait()

    async def write() -> None:
        async with engine.begin() as connection:
            await connection.run_sync(Base.metadata.create_all)
            await connection.execute(sa.insert(Account).values(id=1, balance=0))
        holder = asyncio.create_task(deposit(has_written := asyncio.Event()))
        await has_written.wait()
        others = asyncio.gather(*(deposit() for _ in range(3)))
        holder.cancel()
        await others
        await asyncio.wait([holder])

    async def read() -> None:
        async with engine.connect() as connection:
            with pytest.raises(sa.exc.IntegrityError):
                await connection.execute(sa.insert(Account).values(id=1))
            assert [row async for row in await connection.stream(sa.select(Account.balance))] == [(3,)]
        await engine.dispose()

    for step in (write, read):  # the pool's connections outlive an event loop
        with ThreadPoolExecutor(1) as thread:
            thread.submit(asyncio.run, step()).result()


@pytest.mark.parametrize("seed", range(1))
async def test_cancelled_tasks_release_the_lock_and_affect_no_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(attempts, "_ROLLBACK_TIMEOUT_S", 60)
    choices = random.Random(seed)

    async def deposit(number: int) -> int:
        async with engine.begin() as connection:
            for _ in range(2):
                await connection.execute(sa.insert(Transfer).values(target=number))
        return number

    # No timeout of the node can release a lock that a cancelled task has kept.
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", idle_timeout=3600)) as raft:
        engine = create_async_engine(f"sqlite+raftify://{raft.addr}?timeout=60")
        async with engine.begin() as connection:
            await connection.run_sync(Base.metadata.create_all)
        done: list[int] = []
        for number in range(0, 60, 3):
            cancelled, *others = choices.sample([asyncio.create_task(deposit(number + n)) for n in range(3)], 3)
            await asyncio.wait([cancelled], timeout=choices.random() * 0.03)
            cancelled.cancel()
            done += await asyncio.gather(*others)
            await asyncio.wait([cancelled])
            done += [] if cancelled.cancelled() else [cancelled.result()]
        done.append(await deposit(60))
        counts = dict(await SqliteStore.on(raft).query("SELECT target, count(*) FROM transfers GROUP BY 1", timeout=60))
        await engine.dispose()
    assert set(counts.values()) == {2} and counts.keys() >= set(done)


@pytest.mark.parametrize(("ours", "theirs"), [((3, 31, 1), (3, 45, 0)), ((3, 45, 0), (3, 31, 1))])
def test_features_depend_on_the_sqlite_of_the_nodes(
    url: str, monkeypatch: pytest.MonkeyPatch, ours: tuple[int, ...], theirs: tuple[int, ...]
) -> None:
    monkeypatch.setattr(dbapi, "sqlite_version_info", ours)
    monkeypatch.setattr(_connection, "_connect", lambda _: theirs)
    engine = sa.create_engine(url)
    engine.connect().close()
    dialect, is_new = engine.dialect, theirs > ours
    assert dialect.insert_returning == dialect.update_returning == dialect.delete_returning == is_new
    assert (dialect.insertmanyvalues_max_parameters > 999) == is_new
    engine.dispose()


def rebuild_accounts(op: Operations, column: str) -> None:
    with op.batch_alter_table("accounts", recreate="always") as batch:
        batch.add_column(sa.Column(column, sa.Text))


def migrate(url: str, *steps: Callable[[Operations], object], **options: object) -> None:
    """Applies the steps that the database lacks, as the `env.py` of `alembic init` does."""
    revisions = [Revision(str(number), str(number - 1) if number else None) for number in range(len(steps))]
    revision_map = RevisionMap(lambda: revisions)
    assert len(revision_map.heads) == 1  # this links the revisions

    def pending(heads: tuple[str, ...], context: MigrationContext) -> Iterator[RevisionStep]:
        for revision, step in list(zip(revisions, steps))[int(heads[0]) + 1 if heads else 0 :]:
            revision.doc, revision.module = "", SimpleNamespace(upgrade=partial(step, Operations(context)))
            yield RevisionStep(revision_map, revision, True)

    engine = sa.create_engine(url, poolclass=sa.NullPool)
    with engine.connect() as connection:
        context = MigrationContext.configure(connection, opts={"fn": pending, **options})
        with context.begin_transaction():
            context.run_migrations()


@pytest.fixture
def accounts(url: str) -> Iterator[sa.Engine]:
    engine = sa.create_engine(url)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        session.add_all([Account(id=1, balance=5), Transfer(source=1, target=1)])
    yield engine
    engine.dispose()


def columns_of(engine: sa.Engine) -> list[str]:
    inspector = sa.inspect(engine)
    assert set(inspector.get_table_names()) <= {"accounts", "alembic_version", "transfers"}
    return [column["name"] for column in inspector.get_columns("accounts")][2:]


def test_hosts_that_migrate_at_once_run_each_migration_once(url: str, accounts: sa.Engine) -> None:
    steps = [partial(rebuild_accounts, column=column) for column in "ab"]
    with ThreadPoolExecutor(3) as hosts:
        list(hosts.map(lambda _: migrate(url, *steps), range(3)))
    assert columns_of(accounts) == ["a", "b"]


@pytest.mark.parametrize(
    ("options", "kept"),
    [({}, []), ({"transaction_per_migration": True}, ["a"]), ({"transactional_ddl": False}, ["a", "b"])],
)
def test_a_failed_migration_is_undone(url: str, accounts: sa.Engine, options: dict, kept: list[str]) -> None:
    def fail(op: Operations) -> None:
        op.add_column("accounts", sa.Column("b", sa.Text))
        raise KeyError

    with pytest.raises(KeyError):
        migrate(url, partial(rebuild_accounts, column="a"), fail, **options)
    assert columns_of(accounts) == kept


def test_a_migration_can_turn_foreign_keys_off(url: str, accounts: sa.Engine) -> None:
    def rebuild(op: Operations) -> None:
        op.execute("PRAGMA foreign_keys = OFF")
        rebuild_accounts(op, "a")

    migrate(f"{url}&foreign_keys=on", lambda op: op.execute("UPDATE accounts SET balance = 6"), rebuild)
    with accounts.connect() as connection:
        assert connection.exec_driver_sql("SELECT balance, a, target FROM accounts, transfers").all() == [(6, None, 1)]


def test_a_batch_migration_that_would_delete_child_rows_fails(url: str, accounts: sa.Engine) -> None:
    with pytest.raises(sa.exc.IntegrityError, match=r'would delete rows of "transfers".*PRAGMA foreign_keys = OFF'):
        migrate(f"{url}&foreign_keys=on", lambda op: rebuild_accounts(op, "a"))
    with accounts.connect() as connection:
        assert connection.exec_driver_sql("SELECT target FROM accounts, transfers").all() == [(1,)]


def test_migrations_on_sqlite3_are_unchanged(accounts: sa.Engine) -> None:
    engine = sa.create_engine("sqlite://")
    with engine.connect() as connection:
        assert not MigrationContext.configure(connection).impl.transactional_ddl
    engine.dispose()


@pytest.mark.parametrize("scheme", ["raftify", "sqlite+raftify"])
def test_an_invalid_url_fails_when_the_engine_is_created(scheme: str) -> None:
    with pytest.raises(sa.exc.ArgumentError, match=re.escape(f"use {scheme}://HOST:PORT")):
        sa.create_engine(f"{scheme}:///data.db")


async def test_the_url_of_the_other_clients_works_for_engines_and_migrations(addr: str, accounts: sa.Engine) -> None:
    down, also_down = free_addrs(2)
    url = f"raftify://{down}?node={also_down}&node={addr}&timeout=60"

    def fail(op: Operations) -> None:
        rebuild_accounts(op, "b")
        raise ZeroDivisionError

    migrate(url, add_a := partial(rebuild_accounts, column="a"))
    with pytest.raises(ZeroDivisionError):
        migrate(url, add_a, fail)
    assert columns_of(accounts) == ["a"]
    engine = create_async_engine(url)
    async with engine.connect() as connection:
        assert await connection.scalar(sa.select(Account.balance)) == 5
    await engine.dispose()


@pytest.mark.deep
def test_concurrent_transfers_keep_their_total_when_the_leader_fails(tmp_path: Path, failure: Failure) -> None:
    cluster = ProcessCluster(tmp_path, serve("--sql"))
    engine = sa.create_engine(f"sqlite+{cluster.url()}")
    stop, committed, rolled_back = threading.Event(), [], []

    def transfer(seed: int) -> None:
        choices = random.Random(seed)
        while not stop.is_set():
            source, target = choices.sample(range(4), 2)
            number = choices.getrandbits(32)
            try:
                with orm.Session(engine) as session, session.begin():
                    if choices.random() < 0.5:
                        session.execute(sa.text("BEGIN"))  # reads a snapshot, and cannot write if that is out of date
                    else:
                        session.execute(sa.text("BEGIN IMMEDIATE"))
                    payer, payee = session.get_one(Account, source), session.get_one(Account, target)
                    payer.balance, payee.balance = payer.balance - 1, payee.balance + 1
                    session.add(Transfer(id=number, source=source, target=target))
                committed.append(number)
            except sa.exc.OperationalError as error:
                if error.orig.committed is False:
                    rolled_back.append(number)

    def wait_for_transfers() -> None:
        goal = len(committed) + 8
        eventually("transfers commit", lambda: len(committed) >= goal or any(one.done() for one in workers))

    def has_rows(node_id: int, expected: tuple[int, list[int]]) -> bool:
        with closing(sqlite3.connect(tmp_path / "logs" / f"sql-{node_id}" / "data.db")) as file:
            ((count,),) = file.execute("SELECT count(*) FROM transfers")
            return (count, [row[0] for row in file.execute("SELECT balance FROM accounts ORDER BY id")]) == expected

    with cluster, ExitStack() as stack:
        stack.callback(engine.dispose)
        Base.metadata.create_all(engine)
        with orm.Session(engine) as session, session.begin():
            session.add_all(Account(id=number, balance=100) for number in range(4))
        with ThreadPoolExecutor(3) as threads:
            workers = [threads.submit(transfer, seed) for seed in range(3)]
            try:
                wait_for_transfers()
                for _ in range(2):
                    leader = cluster.leader()
                    failure.fail_process(leader.process)
                    wait_for_transfers()
                    leader.restart()
            finally:
                stop.set()
        for worker in workers:
            worker.result()
        with orm.Session(engine) as session:
            transfers = session.scalars(sa.select(Transfer)).all()
            balances = session.scalars(sa.select(Account.balance).order_by(Account.id)).all()
        for number in cluster.addrs:
            eventually("the node has the same rows", partial(has_rows, number, (len(transfers), balances)))
    numbers = {one.id for one in transfers}
    assert numbers.issuperset(committed) and numbers.isdisjoint(rolled_back)
    assert balances == [100 + sum((one.target == n) - (one.source == n) for one in transfers) for n in range(4)]
    assert sum(balances) == 400


def test_the_examples_of_the_guide_run(url: str, addr: str, capsys: pytest.CaptureFixture[str]) -> None:
    for block in blocks(ROOT / "docs" / "guides" / "sqlalchemy.md"):
        exec(block.text.replace("127.0.0.1:7001", addr), {})
    assert capsys.readouterr().out == "[('chair', 5)]\n"
