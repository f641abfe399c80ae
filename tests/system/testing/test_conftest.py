"""Ctrl-C ends a run of these tests cleanly."""

import signal
import sys

import pytest

from support.locations import ROOT
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.processes import Process

SUITE = """
import asyncio
from support.state_machines.stores import KeyValue

async def test_waits(raft_cluster):
    await raft_cluster(KeyValue)
    print("the test is waiting", flush=True)
    await asyncio.Event().wait()
"""


def test_ctrl_c_in_an_async_test_ends_the_run_without_a_traceback(tmp_path):
    (tmp_path / "test_suite.py").write_text(SUITE)
    (tmp_path / "conftest.py").symlink_to(ROOT / "tests" / "conftest.py")
    command = [sys.executable, "-m", "pytest", "-s", "-p", "no:django", "--asyncio-mode=auto"]
    with Process(command, tmp_path, environment()) as run:
        run.wait_for_line("the test is waiting", TIMEOUT)
        run.interrupt(signal.SIGINT)
        run.wait_for_line("no tests ran", TIMEOUT)
        assert run.wait(TIMEOUT) == pytest.ExitCode.INTERRUPTED
    assert "Traceback" not in run.text()
