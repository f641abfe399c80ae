"""Applications that were written for SQLite see no error while the nodes of their cluster are restarted or killed."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from polling import eventually
from processes import Process, free_ports
from sql_nodes import node

from raftify_ffi import Role, connect_blocking

HERE = Path(__file__).resolve().parent
TIMEOUT_S = 120.0
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(900), pytest.mark.xdist_group("applications")]


class Site:
    """Three nodes, and the processes of one application."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self._directory, self._stack = directory, stack
        self._addrs = [f"127.0.0.1:{port}" for port in free_ports(3)]
        # A stalled machine must not be mistaken for a transaction that takes too long.
        (directory / "node.toml").write_text(f"drain_timeout = {TIMEOUT_S}\n")
        self._nodes = {number: self._start_node(number) for number in (1, 2, 3)}
        self._workers: list[Process] = []
        for process in self._nodes.values():
            process.wait_for_line("serves at", TIMEOUT_S)

    def _start_node(self, number: int) -> Process:
        return self._stack.enter_context(node(self._directory, number, self._addrs, "--config", "node.toml"))

    def start_worker(self, name: str, packages: str, *options: str) -> None:
        url = "sqlite+raftify://{}?node={}&node={}&timeout={}".format(*self._addrs, TIMEOUT_S)
        path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), packages]))
        command = [sys.executable, str(HERE / "applications.py"), name, url, *options]
        worker = self._stack.enter_context(Process(command, self._directory, {**os.environ, "PYTHONPATH": path}))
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

    def restart(self, number: int, signal_number: int) -> None:
        """Returns once the node is back, and each worker has committed since."""
        self._nodes[number].interrupt(signal_number)
        assert self._nodes[number].wait(2 * TIMEOUT_S) == (0 if signal_number == signal.SIGTERM else -signal_number)
        self._nodes[number] = self._start_node(number)
        self._nodes[number].wait_for_line("serves at", TIMEOUT_S)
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
def site(tmp_path: Path) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.fixture(scope="module", params=["apscheduler", "optuna", "fastapi"])
def application(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> tuple[str, str]:
    """Returns an application's name, and the directory of the packages that the test environment lacks."""
    if request.param != "optuna":
        return request.param, ""
    directory = tmp_path_factory.mktemp("optuna")
    options = ["--quiet", "--disable-pip-version-check", "--require-hashes", "--no-compile", f"--target={directory}"]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, "-r", HERE / "optuna.txt"], check=True)
    return request.param, str(directory)


def test_no_error_during_three_rolling_restarts(site: Site, application: tuple[str, str]) -> None:
    for _ in range(4 if application[0] == "optuna" else 1):
        site.start_worker(*application, "--unrepeatable")
    for _ in range(3):
        leader = site.leader()
        for number in sorted((1, 2, 3), key=lambda number: number != leader):
            site.restart(number, signal.SIGTERM)
    site.finish()


def test_one_writer_sees_no_error_while_ten_leaders_are_killed(site: Site, application: tuple[str, str]) -> None:
    site.start_worker(*application)
    for _ in range(10):
        site.restart(site.leader(), signal.SIGKILL)
    site.finish()
