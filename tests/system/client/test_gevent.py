"""The blocking clients and adapters in a process that gevent has patched. `programs/gevent_client.py` has the checks."""

import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from raftify_ffi import kit
from support.locations import PROGRAMS
from support.running.child_environment import environment
from support.running.processes import run_command

pytest.importorskip("gevent")
pytestmark = pytest.mark.hangs_after(600)
DEEP = pytest.mark.deep
Run = Callable[..., str]


@pytest.fixture
def run(tmp_path: Path, kit_url: str, sql_addr: str) -> Run:
    def run_case(case: str, before_patching: str = "nothing", **variables: str) -> str:
        program = PROGRAMS / "gevent_client.py"
        command = [sys.executable, str(program), case, kit_url, f"raftify://{sql_addr}", before_patching]
        done = run_command(command, tmp_path, {**environment(), **variables}, 300)
        assert (done.returncode, done.stderr, done.stdout.splitlines()[-1:]) == (0, "", ["done"]), done.stderr
        return done.stdout

    return run_case


@pytest.mark.parametrize("before_patching", ["nothing", *(pytest.param(one, marks=DEEP) for one in ("import", "call"))])
def test_greenlets_wait_for_each_other_and_time_out(run: Run, before_patching: str) -> None:
    run("basics", before_patching)


@DEEP
def test_the_hub_may_run_on_libuv(run: Run) -> None:
    run("basics", GEVENT_LOOP="libuv")


@DEEP
@pytest.mark.parametrize("case", ["interrupted_leases", "interrupted_jobs", "interrupted_transactions", "django_locks"])
def test_a_killed_greenlet_leaks_nothing_and_commits_nothing(run: Run, case: str) -> None:
    run(case)


@DEEP
@pytest.mark.parametrize("case", ["busy_greenlet", "outage", "large_result", "fork", "signals", "adapters"])
def test_everything_works_as_it_does_with_threads(run: Run, case: str) -> None:
    run(case)


@DEEP
def test_a_program_exits_quietly_while_greenlets_wait(run: Run, kit_url: str) -> None:
    run("exit_while_waiting")
    with kit.connect_blocking(kit_url) as shared:
        assert len(shared.locks("lock")) == 1  # the block that was still running


@DEEP
def test_a_node_warns_and_still_stops_on_a_signal(run: Run) -> None:
    assert "gevent has monkey-patched this process" in run("node")
