"""Applications that were written for SQLite work on a cluster, and see no error while its nodes are restarted or killed."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from leader_failures import Failure
from polling import eventually
from processes import Process, free_ports, run_command
from sql_nodes import node

from raftify_ffi import Role, connect_blocking

HERE = Path(__file__).resolve().parent
TIMEOUT_S = 120.0
APPLICATIONS = ["apscheduler", "optuna", "fastapi"]
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(900), pytest.mark.xdist_group("applications")]


class Site:
    """Three nodes, and the processes of one application."""

    def __init__(self, directory: Path, environment: dict[str, str], stack: contextlib.ExitStack) -> None:
        self._directory, self._environment, self._stack = directory, environment, stack
        self._addrs = [f"127.0.0.1:{port}" for port in free_ports(3)]
        self.url = "sqlite+raftify://{}?node={}&node={}&timeout={}".format(*self._addrs, TIMEOUT_S)
        # A stalled machine must not be mistaken for a transaction that takes too long.
        (directory / "node.toml").write_text(f"drain_timeout = {TIMEOUT_S}\n")
        self._nodes = {number: self._start_node(number) for number in (1, 2, 3)}
        self._workers: list[Process] = []
        for process in self._nodes.values():
            process.wait_for_line("serves at", TIMEOUT_S)

    def _start_node(self, number: int) -> Process:
        return self._stack.enter_context(node(self._directory, number, self._addrs, "--config", "node.toml"))

    def run_tool(self, name: str, url: str) -> Any:
        command = [sys.executable, str(HERE / "data_tools.py"), name, url]
        done = run_command(command, self._directory, self._environment, timeout=5 * TIMEOUT_S)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout.splitlines()[-1])

    def start_worker(self, name: str, *options: str) -> None:
        command = [sys.executable, str(HERE / "applications.py"), name, self.url, *options]
        worker = self._stack.enter_context(Process(command, self._directory, self._environment))
        worker.wait_for_line("progress", TIMEOUT_S)
        self._workers.append(worker)

    def leader(self) -> int:
        def leaders() -> list[int]:
            found = []
            for addr in self._addrs:
                with connect_blocking(addr) as client:
                    status = client.status(timeout=TIMEOUT_S)
                found += [status.node_id] * (status.role is Role.LEADER)
            return found

        return eventually("a leader", leaders)[0]

    def fail_leader(self, failure: Failure) -> None:
        leader = self.leader()
        if failure.is_silent:  # a restart would close its connections, which ends any wait
            failure.fail_process(self._nodes[leader].pid)
            for _ in range(2):  # the first commit may have been acknowledged already
                self._wait_for_commits()
        self.restart(leader, signal.SIGKILL)

    def restart(self, number: int, signal_number: int) -> None:
        """Returns once the node is back, and each worker has committed since."""
        self._nodes[number].interrupt(signal_number)
        assert self._nodes[number].wait(2 * TIMEOUT_S) == (0 if signal_number == signal.SIGTERM else -signal_number)
        self._nodes[number] = self._start_node(number)
        self._nodes[number].wait_for_line("serves at", TIMEOUT_S)
        self._wait_for_commits()

    def _wait_for_commits(self) -> None:
        for worker in self._workers:
            worker.send_line("")
            worker.wait_for_line("mark", TIMEOUT_S)
            worker.wait_for_line("progress", TIMEOUT_S)

    def finish(self) -> None:
        for worker in self._workers:
            worker.close_input()
        for worker in self._workers:
            worker.wait_for_line("finished", TIMEOUT_S)


@pytest.fixture
def site(tmp_path: Path, environment: dict[str, str]) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        yield Site(tmp_path, environment, stack)


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Returns the variables with which a program finds the packages that the test environment lacks."""
    directory = tmp_path_factory.mktemp("packages")
    options = ["--quiet", "--disable-pip-version-check", "--require-hashes", "--no-compile", f"--target={directory}"]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, "-r", HERE / "applications.txt"], check=True)
    return {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(directory)]))}


@pytest.mark.parametrize("application", APPLICATIONS)
def test_no_error_during_three_rolling_restarts(site: Site, application: str) -> None:
    for _ in range(4 if application == "optuna" else 1):
        site.start_worker(application, "--unrepeatable")
    for _ in range(3):
        leader = site.leader()
        for number in sorted((1, 2, 3), key=lambda number: number != leader):
            site.restart(number, signal.SIGTERM)
    site.finish()


@pytest.mark.parametrize("application", APPLICATIONS)
def test_one_writer_sees_no_error_while_ten_leaders_fail(site: Site, application: str, failure: Failure) -> None:
    site.start_worker(application)
    for _ in range(10):
        site.fail_leader(failure)
    site.finish()


def test_mlflow_tracks_runs_as_it_does_in_an_sqlite_file(site: Site) -> None:
    found = site.run_tool("mlflow", site.url)
    assert found == site.run_tool("mlflow", "sqlite:///tracking.db")
    assert (found["like"], found["deleted"], len(found["history"])) == (["run 4", "run 2", "run 0"], ["run 5"], 300)


def test_pandas_writes_and_reads_a_million_rows(site: Site) -> None:
    assert site.run_tool("pandas", site.url) == {"inserted": 1_000_000, "read": 1_000_000}
