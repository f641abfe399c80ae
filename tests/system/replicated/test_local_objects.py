"""An object that a command uses in a child process follows format 8, so old entries replay and replicas agree."""

import json
import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor

import pytest

from raftify_ffi import Raft, Replicated, Table, command, query
from raftify_ffi.testing import check
from support.harness import free_addrs, quick_config
from support.replicated.replica import Replica
from support.state_machines.local_objects import USES, outcomes

pytestmark = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")

IN_FORMAT_8 = {name: in_format_8 for name, (_, in_format_8, _) in USES.items()}
IN_FORMAT_9 = {name: in_format_9 for name, (_, _, in_format_9) in USES.items()}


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
    assert outcomes() == IN_FORMAT_9


@pytest.mark.parametrize("method", ["fork", "os.fork"])
async def test_a_child_has_the_same_outcomes_wherever_it_was_forked(method, tmp_path):
    # A pool forks at its first use, which can differ between the nodes. Later commands get the same workers.
    assert outcomes_in_child(method) == IN_FORMAT_8

    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, Host(), quick_config(tmp_path), peers={1: addr}) as raft:
        assert await raft.call(Host.ask, method) == IN_FORMAT_8
        assert await raft.call(Host.run, method) == IN_FORMAT_8
        assert outcomes_in_child(method) == IN_FORMAT_8


def test_the_forks_of_check_have_the_newest_format():
    check(Totals, [(Totals.add,)])
