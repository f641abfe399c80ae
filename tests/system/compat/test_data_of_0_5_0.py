"""Django's `migrate` respects the lock of release 0.5.0. Otherwise, two releases could migrate at the same time."""

import sys

import pytest

from raftify_ffi import kit
from support.compat.recorded_checks_0_2_0 import connected
from support.compat.released import load, recorded, running_in_thread
from support.polling import TIMEOUT
from support.running.processes import run_command

pytestmark = pytest.mark.xdist_group("recorded members")

MIGRATE = """
import sys

import django
from django.conf import settings
from django.contrib.auth import get_user_model
from django.core.management import call_command

settings.configure(
    DATABASES={"default": {"ENGINE": "raftify_ffi.contrib.django.db", "NAME": sys.argv[1]}},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth"],
)
django.setup()
from raftify_ffi.contrib.django.db import _migration_lock

_migration_lock._INTERVAL_S = 0.05
call_command("migrate")
get_user_model().objects.create(username="ann")
"""


def test_migrate_takes_over_the_lock_of_a_killed_command(tmp_path):
    from raftify_ffi.contrib.django.db import add_functions

    with recorded("8c29328", "migration", range(28505, 28506), tmp_path) as (directory, peers):
        store = kit.SqliteStore(directory / "logs/sql-1/data.db", on_connect=add_functions)
        with running_in_thread(directory / "logs", peers, lambda _: store), connected(peers[1]) as client:
            done = run_command([sys.executable, "-c", MIGRATE, f"raftify://{peers[1]}?timeout={TIMEOUT}"], directory)
            assert done.returncode == 0, done.stderr
            db = kit.SqliteStore.on(client)
            repeated = "SELECT name FROM django_migrations GROUP BY app, name HAVING count(*) > 1"
            assert db.query(repeated, timeout=TIMEOUT) == []
            assert db.query("SELECT username FROM auth_user", timeout=TIMEOUT) == [("ann",)]

    holder = load(directory / "expected.json")
    assert holder in done.stdout
    assert "auth.0004" not in done.stdout and "auth.0005" in done.stdout
