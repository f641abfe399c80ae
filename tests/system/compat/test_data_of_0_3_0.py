"""The data that the adapters of release 0.3.0 wrote opens with every value intact."""

import sys
from pathlib import Path

import pytest

from raftify_ffi import kit
from support.compat.recorded_checks_0_3_0 import PEERS
from support.compat.recorded_checks_0_3_0 import data as data
from support.compat.recorded_checks_0_3_0 import ports as ports
from support.compat.released import running_in_thread
from support.locations import PROGRAMS
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.processes import run_command

pytestmark = pytest.mark.xdist_group("recorded members")


@pytest.mark.usefixtures("ports")
def test_the_data_of_the_adapters_opens_intact(data: Path) -> None:
    from raftify_ffi.contrib.django.db import add_functions

    database = data / "orm/logs/sql-1/data.db"
    # The node rebuilds its database, which has an index on one of Django's functions.
    for file in database.parent.glob("data.db*"):
        file.unlink()
    with (
        running_in_thread(data / "adapters/logs", PEERS["adapters"], lambda _: kit.SharedState()),
        running_in_thread(
            data / "orm/logs", PEERS["orm"], lambda _: kit.SqliteStore(database, on_connect=add_functions)
        ),
    ):
        urls = [f"raftify://{PEERS[name][1]}" for name in ("adapters", "orm")]
        program = [sys.executable, str(PROGRAMS / "recorded_adapters.py"), *urls]
        done = run_command(program, data / "adapters", environment(), timeout=4 * TIMEOUT)
    assert (done.returncode, done.stdout) == (0, "intact\nintact with the additions of 0.3.0\n"), done.stderr
