"""The database backend, through `manage.py` and real servers. Django's own tests for it run from tests/integrations."""

import json
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from urllib.request import ProxyHandler, build_opener

import pytest

from raftify_ffi import dbapi, kit
from raftify_ffi.contrib.django.db import _checks, _migration_lock
from support.harness import ProcessCluster, serve
from support.infrastructure.secrets import new_secret, token_of
from support.locations import PROGRAMS
from support.polling import TIMEOUT, eventually
from support.running.processes import Process, free_ports, run_command
from support.sql.dbapi_connections import drop_all
from support.sql.django_databases import ENGINE, wrapper

pytestmark = [pytest.mark.xdist_group("django_database"), pytest.mark.hangs_after(600)]
WITH_FUNCTIONS = ("--on-connect", f"{ENGINE}:add_functions")
MANAGE = [sys.executable, "-m", "django"]
CASES = [f"django_notes.cases.{name}" for name in ("Queries", "Mirror", "Undeclared", "Caches")]


def addresses(count):
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


def connect(addr, **options):
    return closing(dbapi.connect(f"raftify://{addr}", timeout=TIMEOUT, isolation_level=None, **options))


def rows(addr, sql):
    with connect(addr) as db:
        return db.execute(sql).fetchall()


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("node"), serve("--sql", *WITH_FUNCTIONS), 1) as cluster:
        yield cluster[1].addr


@pytest.fixture
def addr(running):
    drop_all(running)
    return running


@pytest.fixture
def environment(addr, tmp_path):
    """Every alias names the running node, in one of two ways. Temporary nodes keep their data in `tmp_path / "tmp"`."""
    url = f"raftify://{addr}?timeout={TIMEOUT}"
    by_host = {"HOST": addr, "OPTIONS": {"node": addr, "timeout": TIMEOUT}}
    databases = {
        "default": by_host,
        "other": {"NAME": url, "TEST": {"NAME": "other"}},
        "replica": {**by_host, "TEST": {"MIRROR": "default"}},
        "unused": by_host,
    }
    (tmp_path / "tmp").mkdir()
    return {
        **os.environ,
        "DATABASES": json.dumps(databases),
        "DJANGO_SETTINGS_MODULE": "django_notes.settings",
        "PYTHONPATH": os.pathsep.join([*sys.path, str(PROGRAMS)]),
        "PYTHONUNBUFFERED": "1",
        "TMPDIR": str(tmp_path / "tmp"),
    }


@pytest.fixture
def manage(environment, tmp_path):
    def run(*arguments, status=0, program=MANAGE, **more):
        done = run_command([*program, *arguments], tmp_path, environment | more, timeout=300)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    return run


# ---- checks ----------------------------------------------------------------------------------------------------------


def reports(addr):
    return [(message.id, message.msg) for message in _checks._check(wrapper(NAME=f"raftify://{addr}"))]


@pytest.fixture
def patient_checks(monkeypatch):
    monkeypatch.setattr(_checks, "_TIMEOUT_S", TIMEOUT)


@pytest.mark.usefixtures("patient_checks")
def test_the_check_asks_members_that_the_url_omits(tmp_path):
    cluster = ProcessCluster(tmp_path, serve("--sql"), 2)
    cluster[1].program = serve("--sql", *WITH_FUNCTIONS)
    addrs = list(cluster.addrs.values())
    with cluster:
        rows(addrs[0], "CREATE TABLE started (a)")
        expected = f"Node 2 of DATABASES['default'], at {addrs[1]}, lacks Django's SQL functions."
        eventually("only node 2 is reported", lambda: reports(addrs[0]) == [("raftify.E003", expected)])


@pytest.mark.usefixtures("patient_checks")
def test_the_check_names_the_functions_of_a_newer_django(addr, monkeypatch):
    assert reports(addr) == []
    needed = _checks._needed_functions()
    assert {"django_date_trunc", "stddev_pop"} <= needed
    monkeypatch.setattr(_checks, "_needed_functions", lambda: needed | {"newer"})
    assert reports(addr) == [
        ("raftify.W002", f"Node 1 of DATABASES['default'], at {addr}, lacks the SQL functions newer.")
    ]


@pytest.mark.deep
@pytest.mark.usefixtures("patient_checks")
def test_the_check_reports_a_cluster_with_the_kit(tmp_path):
    with ProcessCluster(tmp_path, serve(), 1) as nodes:
        addr = nodes[1].addr
        assert [id for id, _ in reports(addr)] == ["raftify.E002"]


def test_plain_check_runs_it_and_an_outage_is_only_a_warning(manage):
    databases = {"default": {"NAME": f"raftify://{addresses(1)[0]}"}}
    assert "(raftify.W001) The cluster of DATABASES['default']" in manage("check", DATABASES=json.dumps(databases))


FEATURES = """
import sqlite3, sys
sqlite3.sqlite_version_info = sqlite3.dbapi2.sqlite_version_info = (3, int(sys.argv[1]), 0)
from django.db import connection
names = [name for name in dir(connection.features) if not name.startswith(("_", "django_test"))]
values = {name: getattr(connection.features, name) for name in names}
print({name: value for name, value in values.items() if isinstance(value, int)}, connection.ops.force_group_by())
print(connection.get_database_version())
"""


@pytest.mark.deep
def test_features_do_not_depend_on_the_sqlite_of_the_client(manage):
    old, new = (manage(minor, program=[sys.executable, "-c", FEATURES]) for minor in ("31", "99"))
    assert old == new
    assert "'can_return_columns_from_insert': True" in old


# ---- migrate and dbshell ---------------------------------------------------------------------------------------------


def test_a_second_migrate_waits_for_the_first(addr, environment, tmp_path):
    command = [*MANAGE, "migrate", "--skip-checks"]
    with Process(command, tmp_path, environment | {"PAUSE": "1"}) as first:
        first.wait_for_line("paused")
        with Process(command, tmp_path, environment) as second:
            second.wait_for_line(f"Waiting for the migrations of process {first.pid} on")
            first.send_line("")
            second.wait_for_line("No migrations to apply")
            assert (first.wait(TIMEOUT), second.wait(TIMEOUT)) == (0, 0)
    assert rows(addr, "SELECT text FROM django_notes_note") == [("first",)]
    assert rows(addr, "SELECT name FROM sqlite_master WHERE name LIKE 'raftify%'") == []


LATE_IMPORT = """
import sys, django
from django.conf import settings
from django.core.management import call_command
from django.db.models.signals import post_migrate

settings.DATABASES["default"]["ENGINE"] = "django.db.backends.dummy"
django.setup()
assert "raftify_ffi.contrib.django.db.base" not in sys.modules
post_migrate.connect(lambda **_: print("is locked:", bool(django.db.connections["other"].migration_lock)), weak=False)
call_command("migrate", database="other")
"""


def test_a_migrate_that_is_the_first_to_import_the_backend_waits_too(addr, environment, tmp_path):
    with connect(addr) as db:
        (lock := _migration_lock.MigrationLock(db, print, bool)).fence()
        with Process([sys.executable, "-c", LATE_IMPORT], tmp_path, environment) as waiter:
            try:
                waiter.wait_for_line(f"Waiting for the migrations of process {os.getpid()} on")
            finally:
                lock.release()
            waiter.wait_for_line("is locked: True")
            assert waiter.wait(TIMEOUT) == 0
    assert rows(addr, "SELECT text FROM django_notes_note") == [("first",)]


def test_dbshell_runs_a_statement(manage):
    assert json.loads(manage("dbshell", "--", "SELECT reverse('ab') AS text")) == [{"text": "ba"}]


# ---- manage.py test --------------------------------------------------------------------------------------------------


def assert_nothing_is_left(addr, tmp_path):
    assert rows(addr, "SELECT name FROM sqlite_master WHERE name NOT LIKE 'sqlite%'") == []
    eventually("the nodes have deleted their data", lambda: not list(tmp_path.glob("tmp/raftify-*")))


@pytest.fixture
def real_cache(environment, kit_url):
    """Gives the site's caches a running cluster, and checks that the tests leave it alone."""
    environment |= {"CACHE_URL": kit_url}
    with kit.connect_blocking(kit_url) as shared:
        (keys := shared.dict("django.cache")).set(":1:real", 1)
        yield kit_url
        assert (keys.size(), keys.get(":1:real")) == (1, 1)


@pytest.mark.deep
@pytest.mark.usefixtures("real_cache")
def test_tests_use_temporary_nodes(addr, manage, tmp_path):
    assert "Ran 8 tests" in manage("test", *CASES)
    assert_nothing_is_left(addr, tmp_path)


@pytest.mark.deep
@pytest.mark.usefixtures("real_cache")
@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_parallel_tests_use_clones(addr, manage, tmp_path, method):
    start = f"import multiprocessing as m, django.core.management as d; m.set_start_method({method!r}); "
    program = [sys.executable, "-c", start + "d.execute_from_command_line()"]
    output = manage("test", "--parallel=2", *CASES, program=program)
    assert "Ran 8 tests" in output
    assert output.count("Cloning test database") == 4
    assert_nothing_is_left(addr, tmp_path)


@pytest.mark.deep
def test_keepdb_keeps_a_backup_until_a_run_without_it(addr, manage, tmp_path):
    runs = [manage("test", *options, CASES[0]) for options in (["--keepdb"], ["--keepdb"], [])]
    assert [output.count("adding the first note") for output in runs] == [2, 0, 2]
    assert not list(tmp_path.glob("*.raftify"))
    assert_nothing_is_left(addr, tmp_path)


@pytest.mark.deep
def test_tests_need_no_cluster_for_their_caches_and_ignore_its_token(manage):
    url = f"raftify://{addresses(1)[0]}?timeout={TIMEOUT}"
    output = manage("test", CASES[-1], CACHE_URL=url, RAFTIFY_ACCESS_TOKEN=token_of(new_secret(), "read-only"))
    assert "Ran 2 tests" in output
    assert "No cluster answers" not in output


PYTEST_CASES = """
from django.core.cache import cache
from django_notes.models import Note

cache.clear()

def test_it(db):
    assert Note.objects.count() == 1
    assert cache.add("real", 2)
"""


@pytest.mark.deep
@pytest.mark.usefixtures("real_cache")
@pytest.mark.parametrize("workers", [[], ["-n1"]], ids=["plain", "xdist"])
def test_pytest_reuses_the_database(addr, manage, tmp_path, workers):
    pytest.importorskip("pytest_django")
    (tmp_path / "test_notes.py").write_text(PYTEST_CASES)
    program, migrated = [sys.executable, "-m", "pytest", "-rP", *workers], []
    for options in (["--reuse-db", "--create-db"], ["--reuse-db"], []):
        migrated.append(manage(*options, program=program).count("adding the first note"))
        assert len(list(tmp_path.glob("*.raftify"))) == bool(options)
    assert migrated == [1, 0, 1]
    assert_nothing_is_left(addr, tmp_path)


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_run_leaves_no_node(addr, environment, tmp_path, number):
    with Process([*MANAGE, "test", "django_notes.cases.Paused"], tmp_path, environment) as tests:
        tests.wait_for_line("paused")
        assert list(tmp_path.glob("tmp/raftify-*"))
        os.killpg(tests.pid, number)
        if number == signal.SIGINT:  # the running test finishes
            tests.send_line("")
            tests.wait_for_line("OK")
        tests.wait(TIMEOUT)
    assert_nothing_is_left(addr, tmp_path)


@pytest.mark.deep
@pytest.mark.prints_traceback("ImproperlyConfigured")
def test_a_test_node_that_cannot_start_names_the_setting(manage):
    databases = {"default": {"TEST": {"ON_CONNECT": "missing:add"}}}
    output = manage("test", "django_notes.cases.Paused", status=1, DATABASES=json.dumps(databases))
    assert "No module named 'missing'; check DATABASES['default']['TEST']['ON_CONNECT']" in output


# ---- servers ---------------------------------------------------------------------------------------------------------


@pytest.mark.deep
@pytest.mark.parametrize("server", ["gunicorn", "uvicorn"])
def test_concurrent_requests_are_serialized(manage, environment, tmp_path, server):
    manage("migrate")
    (port,) = free_ports(1)
    if server == "gunicorn":
        command = ["django_notes.site:wsgi", "--preload", "--workers=2", "--threads=4", "--timeout=0"]
        command, ready = [*command, f"--bind=127.0.0.1:{port}"], "Booting worker"
    else:
        command, ready = ["django_notes.site:asgi", f"--port={port}", "--lifespan=off"], "Uvicorn running"
    environment |= {"URLS": "django_notes.site", "HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}

    def get(path):
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/{path}", timeout=TIMEOUT) as reply:
            return int(reply.read())

    with ExitStack() as stack:
        site = stack.enter_context(Process([sys.executable, "-m", server, *command], tmp_path, environment))
        stack.callback(site.kill_group)
        site.wait_for_line(ready)
        with ThreadPoolExecutor(8) as pool:
            assert sorted(pool.map(get, ["add"] * 40)) == list(range(1, 41))
        assert get("count") == 41
