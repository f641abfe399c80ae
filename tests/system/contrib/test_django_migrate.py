"""The migration lock, in the test's own process. test_django_database.py runs whole `migrate` commands."""

from contextlib import closing, contextmanager

import pytest
from django.core.management import CommandError
from django.db import migrations, transaction
from django.db.migrations.executor import MigrationExecutor

from raftify_ffi import Config, Raft, dbapi
from raftify_ffi.contrib.django.db import _migration_lock
from raftify_ffi.contrib.django.db._migration_lock import TABLE, MigrationLock
from raftify_ffi.kit import SqliteStore
from support.polling import TIMEOUT, eventually
from support.running.processes import free_ports
from support.sql.dbapi_connections import drop_all
from support.sql.django_databases import registered
from support.sql.transaction_faults import running_nodes

KEY = ("shop", "0001")


def connect(url):
    return closing(dbapi.connect(url, TIMEOUT, isolation_level=None))


@pytest.fixture
def url(sql_addr):
    drop_all(sql_addr)
    return f"raftify://{sql_addr}?timeout={TIMEOUT}"


@pytest.fixture(autouse=True)
def _frequent_renewals(monkeypatch):
    monkeypatch.setattr(_migration_lock, "_INTERVAL_S", 0.01)
    monkeypatch.setattr(_migration_lock, "_POLLS_BEFORE_TAKEOVER", 10**9)


def planned(connection, step, atomic=True):
    """Plans a migration that calls `step` between two statements, and returns a function that runs the plan."""
    executor, migration = MigrationExecutor(connection), migrations.Migration(*reversed(KEY))
    create = [migrations.RunSQL(f"CREATE TABLE {name} (n)") for name in "ab"]
    migration.operations = [create[0], migrations.RunPython(lambda *_: step()), create[1]]
    migration.atomic = atomic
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


@pytest.mark.deep
def test_a_migration_is_replayed_after_its_leader_is_killed(nodes):
    drop_all(nodes.cluster.addrs[1])

    def interrupt():
        nodes.start(nodes.suffer("kill")).result()
        nodes.start(nodes.restart_failed()).result()

    with registered(NAME=nodes.url) as connection:
        planned(connection, interrupt)()
    assert tables(nodes.url) == {"a", "b", "django_migrations"}


def test_a_migration_that_pauses_keeps_the_write_lock(tmp_path):
    store, addr = SqliteStore(tmp_path / "data.db", idle_timeout=3), f"127.0.0.1:{free_ports(1)[0]}"
    url = f"raftify://{addr}?timeout={TIMEOUT}"
    with Raft.build_blocking(1, addr, store, Config(log_dir=str(tmp_path))), registered(NAME=url) as connection:

        def pause():
            connection.cursor().execute("INSERT INTO a VALUES (random()) RETURNING n")  # no replay could repeat it
            with connect(url) as waiter, pytest.raises(dbapi.OperationalError, match="locked"):
                waiter.executescript("PRAGMA busy_timeout = 6000; BEGIN IMMEDIATE")

        planned(connection, pause)()
        assert tables(url) == {"a", "b", "django_migrations"}


def test_the_holder_renews_its_lock_between_transactions(url):
    with registered(NAME=url) as connection, connect(url) as db:

        def wait():
            before = db.execute(f"SELECT * FROM {TABLE}").fetchone()
            eventually("it is renewed", lambda: db.execute(f"SELECT * FROM {TABLE}").fetchone() != before)

        planned(connection, wait, atomic=False)()


@pytest.mark.parametrize("has_finished", [False, True])
@pytest.mark.parametrize(
    "how", ["execute", "executemany", "executescript", "atomic", "reconnect", "the next operation"]
)
def test_a_former_holder_writes_nothing(url, monkeypatch, how, has_finished):
    monkeypatch.setattr(MigrationLock, "_renew", lambda _: None)
    monkeypatch.setattr(_migration_lock, "_POLLS_BEFORE_TAKEOVER", 2)
    with registered(NAME=url) as connection, connect(url) as db:

        def lose_and_write():
            (successor := MigrationLock(db, print, bool)).wait_until_free()
            if has_finished:
                successor.release()
            if how == "reconnect":
                connection.close()
            cursor, sql = connection.cursor(), "INSERT INTO a VALUES (1)"
            if how == "executemany":
                cursor.executemany(sql, [(), ()])
            elif how == "atomic":
                transaction.atomic(connection.alias)(cursor.execute)(sql)
            elif how != "the next operation":
                getattr(cursor, how, cursor.execute)(sql)

        with pytest.raises(CommandError, match="another host took over"):
            planned(connection, lose_and_write, atomic=False)()
        assert db.execute("SELECT n FROM a UNION SELECT id FROM django_migrations").fetchall() == []
        assert "b" not in tables(url)
        connection.cursor().execute("INSERT INTO a VALUES ('after migrate')")


def test_a_step_takes_the_lock_at_its_first_write_and_starts_again_if_another_host_was_quicker(url):
    with registered(NAME=url) as first, registered(NAME=url) as second, connect(url) as db:
        db.execute("CREATE TABLE permissions (name)")

        def create_permission(connection, meanwhile=lambda: None):
            def step():
                if not connection.cursor().execute("SELECT * FROM permissions").fetchall():
                    meanwhile()
                    connection.cursor().execute("INSERT INTO permissions VALUES ('view')")

            _migration_lock._exclusively(connection, step)

        create_permission(first, lambda: create_permission(second))
        assert db.execute("SELECT * FROM permissions").fetchall() == [("view",)]
        before = db.execute("PRAGMA schema_version").fetchone()
        create_permission(first)
        assert db.execute("PRAGMA schema_version").fetchone() == before


def test_a_waiter_keeps_waiting_if_its_own_transaction_is_lost(nodes, monkeypatch):
    drop_all(nodes.cluster.addrs[1])
    read = _migration_lock._read
    with held_by(nodes.url, "another host") as release, connect(nodes.url) as db:

        def read_and_lose(*arguments):
            if not db.in_transaction:
                return read(*arguments)
            monkeypatch.setattr(_migration_lock, "_read", read)
            holder = read(*arguments)
            nodes.start(nodes.suffer("idle timeout")).result()
            release()
            return holder

        monkeypatch.setattr(_migration_lock, "_read", read_and_lose)
        MigrationLock(db, print, bool).wait_until_free()
        assert TABLE not in tables(nodes.url)


def test_the_name_of_the_holder_is_escaped(url):
    with held_by(url, "\x1b[2J\nforged") as release, connect(url) as db:
        reported = []
        MigrationLock(db, lambda line: (reported.append(line), release()), bool).wait_until_free()
    assert reported == [r"Waiting for the migrations of \x1b[2J\nforged..."]


@pytest.mark.parametrize("autocommit", [True, False])
def test_an_executor_takes_the_lock_and_skips_what_another_host_has_applied(url, autocommit, caplog):
    runs = []
    with registered(NAME=url, AUTOCOMMIT=autocommit) as first, registered(NAME=url) as second:
        plans = [planned(one, lambda: runs.append(TABLE in tables(url))) for one in (first, second)]
        for run in plans:
            run()
        assert first.get_autocommit() is autocommit
    assert "starts again" not in caplog.text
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
