"""The migration lock, in the test's own process. test_django_database.py runs whole `migrate` commands."""

from contextlib import closing, contextmanager

import pytest
from django.core.management import CommandError
from django.db import migrations, transaction
from django.db.migrations.executor import MigrationExecutor
from django_databases import registered
from kit_nodes import PATIENCE_S
from polling import eventually
from sql_faults import running_nodes
from sql_nodes import drop_all

from raftify_ffi import dbapi
from raftify_ffi.contrib.django.db import _migration_lock
from raftify_ffi.contrib.django.db._migration_lock import TABLE, MigrationLock

KEY = ("shop", "0001")


def connect(url):
    return closing(dbapi.connect(url, PATIENCE_S, isolation_level=None))


@pytest.fixture
def url(sql_addr):
    drop_all(sql_addr)
    return f"raftify://{sql_addr}?timeout={PATIENCE_S}"


@pytest.fixture(autouse=True)
def _frequent_renewals(monkeypatch):
    monkeypatch.setattr(_migration_lock, "_INTERVAL_S", 0.01)
    monkeypatch.setattr(_migration_lock, "_POLLS_BEFORE_TAKEOVER", 10**9)


def planned(connection, step):
    """Plans a migration that calls `step` between two statements, and returns a function that runs the plan."""
    executor, migration = MigrationExecutor(connection), migrations.Migration(*reversed(KEY))
    create = [migrations.RunSQL(f"CREATE TABLE {name} (n)") for name in "ab"]
    migration.operations = [create[0], migrations.RunPython(lambda *_: step()), create[1]]
    executor.loader.graph.add_node(KEY, migration)
    plan = executor.migration_plan([KEY])
    return lambda: executor.migrate([KEY], plan)


def tables(url):
    with connect(url) as db:
        return {name for (name,) in db.execute("SELECT name FROM sqlite_master WHERE name NOT LIKE 'sqlite%'")}


@contextmanager
def held_by(url, process):
    """Holds the lock with the table of release 0.3.0."""
    with connect(url) as db:
        db.execute(f"CREATE TABLE {TABLE} (token TEXT, process TEXT, renewals INTEGER)")
        db.execute(f"INSERT INTO {TABLE} VALUES ('theirs', ?, 0)", [process])
        yield lambda: db.execute(f"DROP TABLE {TABLE}")


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("nodes")) as nodes:
        yield nodes


@pytest.mark.parametrize("fault", ["idle timeout", pytest.param("kill", marks=pytest.mark.deep)])
def test_a_migration_is_replayed_although_its_lock_is_renewed(nodes, fault):
    drop_all(nodes.cluster.addrs[1])
    with registered(NAME=nodes.url) as connection, connect(nodes.url) as other:

        def interrupt():
            before = other.execute(f"SELECT renewals FROM {TABLE}").fetchone()
            nodes.start(nodes.suffer(fault)).result()
            nodes.start(nodes.restart_failed()).result()
            if fault != "kill":  # after that, the replay may take the write lock first
                eventually("it is renewed", lambda: other.execute(f"SELECT renewals FROM {TABLE}").fetchone() != before)

        planned(connection, interrupt)()
    assert tables(nodes.url) == {"a", "b", "django_migrations"}


def test_a_waiter_keeps_waiting_if_its_own_transaction_is_lost(nodes, monkeypatch):
    drop_all(nodes.cluster.addrs[1])
    read = _migration_lock._read
    with held_by(nodes.url, "another host") as release, connect(nodes.url) as db:

        def read_and_lose(*arguments):
            monkeypatch.setattr(_migration_lock, "_read", read)
            holder = read(*arguments)
            nodes.start(nodes.suffer("idle timeout")).result()
            release()
            return holder

        monkeypatch.setattr(_migration_lock, "_read", read_and_lose)
        (lock := MigrationLock(db)).acquire(print)
        assert lock.is_held(db)
        lock.release()


def test_the_name_of_the_holder_is_escaped(url):
    with held_by(url, "\x1b[2J\nforged") as release, connect(url) as db:
        lock, reported = MigrationLock(db), []
        lock.acquire(lambda line: (reported.append(line), release()))
        lock.release()
    assert reported == [r"Waiting for the migrations of \x1b[2J\nforged..."]


@pytest.mark.parametrize("autocommit", [True, False])
def test_an_executor_takes_the_lock_and_skips_what_another_host_has_applied(url, autocommit):
    runs = []
    with registered(NAME=url, AUTOCOMMIT=autocommit) as first, registered(NAME=url) as second:
        plans = [planned(one, lambda: runs.append(TABLE in tables(url))) for one in (first, second)]
        for run in plans:
            run()
        assert first.get_autocommit() is autocommit
    assert (runs, tables(url)) == ([True], {"a", "b", "django_migrations"})


def test_inside_a_transaction_migrations_fail_while_another_host_has_the_lock(url):
    with registered(NAME=url) as connection:
        run = planned(connection, lambda: None)

        def run_in_transaction():
            with connection.constraint_checks_disabled(), transaction.atomic(connection.alias):
                run()

        with held_by(url, "host\x07") as release:
            with pytest.raises(CommandError, match=r"host\\x07 holds the migration lock"):
                run_in_transaction()
            release()
        assert tables(url) == set()
        run_in_transaction()
    assert tables(url) == {"a", "b", "django_migrations"}
