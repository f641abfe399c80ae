"""Applications that were written for SQLite work on a cluster, and see no error while its nodes are restarted or killed."""

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from support.harness import ProcessCluster, ProcessNode, serve
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT
from support.running.processes import Process, run_command

HERE = Path(__file__).resolve().parent
APPLICATIONS = ["apscheduler", "optuna", "fastapi"]
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(900), pytest.mark.xdist_group("applications")]


class Site:
    """Three nodes, and the processes of one application."""

    def __init__(self, directory: Path, environment: dict[str, str], stack: contextlib.ExitStack) -> None:
        self._directory, self._environment, self._stack = directory, environment, stack
        # A stalled machine must not be mistaken for a transaction that takes too long.
        self.cluster = stack.enter_context(ProcessCluster(directory, serve("--sql", drain_timeout=TIMEOUT)))
        self.url = f"sqlite+{self.cluster.url()}"
        self._workers: list[Process] = []

    def run_tool(self, name: str, url: str) -> Any:
        command = [sys.executable, str(HERE / "data_tools.py"), name, url]
        done = run_command(command, self._directory, self._environment, timeout=5 * TIMEOUT)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout.splitlines()[-1])

    def start_worker(self, name: str, *options: str) -> None:
        command = [sys.executable, str(HERE / "applications.py"), name, self.url, *options]
        worker = self._stack.enter_context(Process(command, self._directory, self._environment))
        worker.wait_for_line("progress")
        self._workers.append(worker)

    def fail_leader(self, failure: Failure) -> None:
        leader = self.cluster.leader()
        if failure.is_silent:  # a restart would close its connections, which ends any wait
            failure.fail_process(leader.process)
            for _ in range(2):  # the first commit may have been acknowledged already
                self._wait_for_commits()
        self.restart(leader, graceful=False)

    def restart(self, node: ProcessNode, *, graceful: bool) -> None:
        """Returns once the node is back, and each worker has committed since."""
        node.restart(graceful=graceful)
        self._wait_for_commits()

    def _wait_for_commits(self) -> None:
        for worker in self._workers:
            worker.send_line("")
            worker.wait_for_line("mark")
            worker.wait_for_line("progress")

    def finish(self) -> None:
        for worker in self._workers:
            worker.close_input()
        for worker in self._workers:
            worker.wait_for_line("finished")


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
        for node in [site.cluster.leader(), *site.cluster.followers()]:
            site.restart(node, graceful=True)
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
