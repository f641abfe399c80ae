"""The harness fails a test whose process prints a traceback or exits, and reports the statuses and logs."""

import re
import sys

import pytest

from support.harness import free_addrs
from support.running.child_environment import environment
from support.running.processes import run_command

SUITE = """
import os, signal, sys
import pytest
from support.harness import LoopCluster, ProcessCluster, serve
from support.polling import eventually
from support.running.processes import Process, run_command
from support.state_machines.stores import KeyValue

CHAIN = '''
import logging
try:
    try:
        1 / 0
    finally:
        int("x")
except ValueError:
    logging.exception("the request failed")
'''

def run(program):
    with Process([sys.executable, "-c", program], ".") as process:
        eventually("it exits", lambda: not process.is_running())
    return process

def test_traceback():
    run(CHAIN)

@pytest.mark.prints_traceback("ValueError")
def test_expected_traceback():
    run(CHAIN)

@pytest.mark.prints_traceback("KeyError")
def test_other_traceback():
    run(CHAIN)

def test_traceback_of_a_command():
    run_command([sys.executable, "-c", CHAIN], ".")

def test_exit():
    run("exit(3)")

def test_awaited_exit():
    assert run("exit(3)").wait() == 3

@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("node"), serve(), {7: os.environ["ADDR"]}) as cluster:
        yield cluster

def test_assertion_beside_a_node(shared):
    assert False

def test_node_that_exits_with_code_0(shared):
    os.kill(shared[7].process.pid, signal.SIGTERM)
    eventually("it exits", lambda: not shared.running)

def test_after_that_exit(shared):
    pass

async def test_assertion_in_the_loop(tmp_path):
    async with LoopCluster(KeyValue, tmp_path):
        assert False
"""


@pytest.mark.deep
def test_tracebacks_and_exits_fail_a_test_and_a_failure_shows_the_nodes(tmp_path):
    (tmp_path / "test_suite.py").write_text(SUITE)
    (addr,) = free_addrs(1)
    options = [
        "-v",
        "-p",
        "support.harness.plugin",
        "-p",
        "no:django",
        "--asyncio-mode=auto",
        f"--basetemp={tmp_path / 'run'}",
    ]
    report = run_command([sys.executable, "-m", "pytest", *options], tmp_path, environment() | {"ADDR": addr}).stdout

    passed = re.findall(r"::test_(\w+) PASSED", report)
    assert passed == ["expected_traceback", "awaited_exit", "after_that_exit"], report
    assert "7 failed, 3 passed" in report
    assert "printed an unexpected traceback:\nERROR:root:the request failed" in report
    assert "exited unexpectedly with code 3" in report
    assert f"node 7 at {addr}, start 1 exited unexpectedly with code 0" in report
    assert f"node 7 at {addr}: leader in term" in report
    assert "node 7 is shutting down after SIGTERM" in report
    assert re.search(r"node \d at \S+ follower in term", report)
