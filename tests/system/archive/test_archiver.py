"""`raftify_cli archive run` as a process."""

import sys

from raftify_ffi import Raft
from support.harness import free_addrs, quick_config
from support.running.processes import Process
from support.state_machines.stores import KeyValue


def test_the_command_waits_for_a_node_that_starts_after_it(tmp_path):
    (addr,) = free_addrs(1)
    command = [sys.executable, "-m", "raftify_ffi.cli", "archive", "run", addr, "archive"]
    with Process(command, tmp_path) as archiver:
        assert addr in archiver.wait_for_line("reading the log failed, and will be retried")
        with Raft.build_blocking(1, addr, KeyValue(), quick_config(tmp_path / "node")):
            archiver.wait_for_line("uploaded a base backup")
