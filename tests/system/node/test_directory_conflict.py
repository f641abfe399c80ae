"""Which nodes wait for their directory in a gunicorn worker."""

import os
import signal
import sys
from contextlib import contextmanager

from raftify_ffi import Raft, kit
from support.harness import free_addrs, quick_config
from support.locations import TESTS
from support.running.child_environment import environment
from support.running.processes import Process
from support.state_machines.stores import KeyValue

APPLICATION = """
from raftify_ffi import Config, DirectoryInUse, Raft, kit
from support.state_machines.stores import KeyValue

class Durable(KeyValue):
    def applied_index(self):
        return 0

for store in [{stores}]:
    try:
        Raft.build_blocking(1, "{addr}", store, Config(log_dir="."))
        print("node started", flush=True)
    except DirectoryInUse as error:
        print("node failed:", error, flush=True)
application = print
"""


@contextmanager
def gunicorn(directory, addr, stores):
    (directory / "application.py").write_text(APPLICATION.format(addr=addr, stores=stores))
    options = ["--bind=127.0.0.1:0", "--no-control-socket", "--timeout=120", f"--pythonpath={TESTS}"]
    with Process([sys.executable, "-m", "gunicorn", *options, "application"], directory, environment()) as server:
        try:
            yield server
        finally:
            server.kill_group()


def test_an_sql_node_waits_for_its_file(tmp_path):
    (addr,) = free_addrs(1)
    with Raft.build_blocking(1, addr, kit.SqliteStore(tmp_path / "data.db"), quick_config(tmp_path)) as old:
        kit.SqliteStore.on(old).execute("CREATE TABLE t (a)")
        with gunicorn(tmp_path, addr, "kit.SqliteStore('data.db')") as server:
            server.wait_for_line("waiting for gunicorn's old worker")
            old.close()
            server.wait_for_line("node started")


def test_a_worker_that_is_dismissed_while_it_waits_exits_and_leaves_the_server_running(tmp_path):
    (addr,) = free_addrs(1)
    with (
        Raft.build_blocking(1, addr, KeyValue(), quick_config(tmp_path)) as old,
        gunicorn(tmp_path, addr, "KeyValue()") as server,
    ):
        worker = int(server.wait_for_line("Booting worker with pid").split()[-1])
        server.wait_for_line("waiting for gunicorn's old worker")
        os.kill(worker, signal.SIGTERM)

        server.wait_for_line("Booting worker with pid")
        old.close()
        server.wait_for_line("node started")
        assert "node failed" not in server.text()


def test_a_store_that_has_read_its_own_files_does_not_wait(tmp_path):
    (addr,) = free_addrs(1)
    with (
        Raft.build_blocking(1, addr, KeyValue(), quick_config(tmp_path)),
        gunicorn(tmp_path, addr, "Durable()") as server,
    ):
        assert "restart gunicorn instead" in server.wait_for_line("node failed:")


def test_a_node_does_not_wait_for_its_own_process(tmp_path):
    with gunicorn(tmp_path, "127.0.0.1:0", "KeyValue(), KeyValue()") as server:
        assert "another node of this process" in server.wait_for_line("node failed:")
