"""An object that a command creates for its own use follows that command's library format, so old entries replay.

A thread that the command starts cannot know the format, so it always follows format 8.
"""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftify_ffi import Datastore, Replicated, Table, command
from support.polling import TIMEOUT
from support.replicated.datastores import Pair
from support.replicated.replica import Replica
from support.state_machines.local_objects import IN_DIRECT_CALL, IN_FORMAT_9, USES, Scratch, outcome

each_use = pytest.mark.parametrize("name", USES)


class ScratchStore(Datastore, Scratch):
    pass


def on_worker(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


class Host(Replicated):
    totals: Table[tuple[str, int], int]

    def __init__(self) -> None:
        self.totals = Table()

    @command
    def run(self, name: str) -> str:
        return outcome(name)

    @command
    def run_on_worker(self, name: str) -> str:
        return on_worker(outcome, name)

    @command
    def scan(self) -> str:
        return str(list(Scratch().totals.scan(("a",))))

    @command
    def scan_on_worker(self) -> str:
        return str(on_worker(lambda: list(self.totals.scan(("a",)))))


@each_use
def test_a_local_object_has_the_outcome_of_the_entrys_format(name):
    _, in_format_8, in_format_9 = USES[name]
    assert Replica(Host, format=2).call(Host.run, name) == in_format_8
    assert Replica(Host, format=8).call(Host.run, name) == in_format_8
    assert Replica(Host, format=9).call(Host.run, name) == in_format_9


@each_use
@pytest.mark.parametrize("format", [2, 8, 9])
def test_a_commands_worker_thread_has_the_outcome_of_format_8(name, format):
    _, in_format_8, _ = USES[name]
    assert Replica(Host, format=format).call(Host.run_on_worker, name) == in_format_8


@each_use
def test_a_direct_call_has_the_newest_format_while_another_thread_runs_an_older_command(name):
    has_started, may_end = threading.Event(), threading.Event()

    class Busy(Replicated):
        @command
        def wait(self) -> None:
            has_started.set()
            may_end.wait(TIMEOUT)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(lambda: Replica(Busy, format=8).call(Busy.wait))
        assert has_started.wait(TIMEOUT)
        try:
            assert outcome(name) == IN_DIRECT_CALL[name]
        finally:
            may_end.set()
        running.result()


@pytest.mark.parametrize("name", [name for name in USES if name != "nan alarm outside a command"])
def test_a_datastores_tables_and_commands_have_the_newest_format_on_a_worker_thread(name):
    expected = "InvalidArgument" if name == "slow pattern" else IN_FORMAT_9[name]
    assert on_worker(outcome, name, ScratchStore) == outcome(name, ScratchStore) == expected


def test_a_local_table_rejects_a_shorter_bound_only_in_an_older_entry():
    with pytest.raises(TypeError) as raised:
        Replica(Host, format=8).call(Host.scan)
    assert str(raised.value) == "invalid key for Scratch.totals: expected a tuple of 2 items, got 1 items"

    assert Replica(Host, format=9).call(Host.scan) == "[]"


@pytest.mark.parametrize("format", [8, 9])
def test_a_table_of_the_state_rejects_a_shorter_bound_on_a_worker_thread(format):
    with pytest.raises(TypeError) as raised:
        Replica(Host, format=format).call(Host.scan_on_worker)
    assert str(raised.value) == "invalid key for Host.totals: expected a tuple of 2 items, got 1 items"
    assert "on a node's thread, or on the main thread" in str(raised.value.__cause__)


def test_a_local_table_rejects_an_invalid_row_in_a_datastores_command():
    class Store(Datastore):
        @command
        def run(self) -> str:
            with pytest.raises(TypeError, match=r"Scratch\.totals must be a valid int"):
                Scratch().totals["a", 1] = "one"
            return "rejected"

    assert Pair(Store).call(Store.run) == "rejected"
