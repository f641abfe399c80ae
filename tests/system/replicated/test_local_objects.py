"""An object that a command uses in a process pool follows format 8, so old entries replay."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor

import pytest

from raftify_ffi import Replicated, command
from support.replicated.replica import Replica
from support.state_machines.zoned_rows import stored_zone


class Host(Replicated):
    @command
    def run(self) -> str:
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            return pool.submit(stored_zone).result()


@pytest.mark.parametrize("format", [8, 9])
def test_a_commands_child_process_keeps_only_the_offset_of_a_time(format):
    assert stored_zone() == "Europe/Berlin"
    assert Replica(Host, format=format).call(Host.run) == "UTC+01:00"
