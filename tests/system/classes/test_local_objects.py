"""An object that a command uses in a child process follows format 8, so old entries replay and replicas agree."""

import json
import multiprocessing
import os
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor

import pytest

from raftify_ffi import Raft, Replicated, Table, command, query
from raftify_ffi.testing import check
from support.harness import free_addrs, quick_config
from support.replicated.replica import Replica
from support.state_machines.local_objects import IN_DIRECT_CALL, IN_FORMAT_8, outcomes

pytestmark = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")


def outcomes_in_child(method):
    """With the method "os.fork", the child does not belong to multiprocessing, as in the pools of other libraries."""
    if method != "os.fork":
        with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
            return pool.submit(outcomes).result()

    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            os.write(writing, json.dumps(outcomes()).encode())
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading) as stream:
        text = stream.read()
    os.waitpid(child, 0)
    return json.loads(text)


class Host(Replicated):
    @command
    def run(self, method: str) -> dict[str, str]:
        return outcomes_in_child(method)

    @query
    def ask(self, method: str) -> dict[str, str]:
        return outcomes_in_child(method)

    @query
    def ask_for_mean(self) -> float:
        with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
            return pool.submit(stored_mean).result()


class Means(Replicated):
    means: Table[int, float]

    def __init__(self) -> None:
        self.means = Table()


def stored_mean():
    import numpy

    scratch = Means()
    scratch.means[0] = numpy.mean([1.0, 2.0])
    return scratch.means[0]


class Totals(Replicated):
    totals: Table[tuple[str, int], int]
    initial_count: int

    def __init__(self) -> None:
        self.totals = Table()
        self.initial_count = len(list(self.totals.scan(("a",))))

    @command
    def add(self) -> None:
        self.totals["a", 1] = 1


@pytest.mark.parametrize("method", ["spawn", "fork", "os.fork"])
@pytest.mark.parametrize("format", [8, 9])
def test_a_commands_child_process_has_the_outcomes_of_format_8(method, format):
    assert Replica(Host, format=format).call(Host.run, method) == IN_FORMAT_8
    assert outcomes() == IN_DIRECT_CALL


@pytest.mark.parametrize("method", ["fork", "os.fork"])
async def test_a_child_has_the_same_outcomes_wherever_it_was_forked(method, tmp_path):
    # A pool forks at its first use, which can differ between the nodes. Later commands get the same workers.
    assert outcomes_in_child(method) == IN_FORMAT_8

    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, Host(), quick_config(tmp_path), peers={1: addr}) as raft:
        assert await raft.call(Host.ask, method) == IN_FORMAT_8
        assert await raft.call(Host.run, method) == IN_FORMAT_8
        assert outcomes_in_child(method) == IN_FORMAT_8


def test_a_child_has_the_outcomes_of_format_8_if_it_was_forked_before_any_class_was_imported():
    program = """
import json, os, raftify_ffi
if not os.fork():
    from support.state_machines.local_objects import outcomes
    print(json.dumps(outcomes()))
else:
    os.wait()
"""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    output = subprocess.check_output([sys.executable, "-c", program], env=environment, cwd=os.sep)
    assert json.loads(output) == IN_FORMAT_8


async def test_a_querys_forked_child_can_store_numpy_numbers(tmp_path):
    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, Host(), quick_config(tmp_path), peers={1: addr}) as raft:
        assert await raft.call(Host.ask_for_mean) == 1.5


def test_the_forks_of_check_have_the_newest_format():
    check(Totals, [(Totals.add,)])
