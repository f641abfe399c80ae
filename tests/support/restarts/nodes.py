"""Nodes that are called only through `raftify_cli`, so they can be in any language or network."""

import json
import os
import signal
from abc import ABC, abstractmethod
from collections.abc import Callable
from subprocess import CompletedProcess
from typing import Any

from support.infrastructure.namespaces import Container
from support.running.cli_runner import raftify_cli
from support.running.doc_examples import Workspace
from support.running.processes import Process


class Node(ABC):
    addr: str

    @abstractmethod
    def start(self) -> None:
        """Runs the same command each time, and does not wait."""

    @abstractmethod
    def send_signal(self, number: signal.Signals) -> None:
        """Signals all processes of the program."""

    @abstractmethod
    def wait_stopped(self) -> None: ...

    @abstractmethod
    def is_ready(self) -> bool:
        """Whether the program has finished its own start, which may need a leader."""

    @abstractmethod
    def run_cli(self, *arguments: str) -> CompletedProcess[str]:
        """Runs `raftify_cli` with only this node's address."""

    def cli(self, *arguments: str) -> Any:
        """Returns the JSON output of a command that must succeed."""
        done = self.run_cli(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout or "null")

    def status(self) -> dict[str, Any] | None:
        """Returns None if the node does not reply."""
        done = self.run_cli("debug", "node")
        return json.loads(done.stdout) if done.returncode == 0 else None


class _ChildNode(Node):
    """A node whose program is a child of the test. It is ready once it has printed `ready`."""

    process: Process
    ready = ""

    def send_signal(self, number: signal.Signals) -> None:
        self._check_running()
        self._exit_codes = {0, -number, 128 + number}
        os.killpg(self.process.pid, number)

    def wait_stopped(self) -> None:
        output = self.process.wait_for_end_of_output()
        assert self.process.wait() in self._exit_codes, output

    def is_ready(self) -> bool:
        self._check_running()
        return self.ready in self.process.text()

    def status(self) -> dict[str, Any] | None:
        self._check_running()
        return super().status()

    def _check_running(self) -> None:
        assert self.process.is_running(), f"{self.process.name} has exited:\n{self.process.text()}"


class LocalNode(_ChildNode):
    """The node that has the ports 7000 + `number` and 8000 + `number` on its page."""

    def __init__(self, workspace: Workspace, number: int, command: str, ready: str) -> None:
        self.addr = workspace.adapt(f"127.0.0.1:700{number}")
        self.client_port = int(workspace.adapt(f"800{number}"))
        self.ready = ready
        self.workspace = workspace
        self._command = command
        self._processes: list[Process] = []

    def start(self) -> None:
        self.process = self.workspace.start(self._command)
        self._processes.append(self.process)

    def run_cli(self, *arguments: str) -> CompletedProcess[str]:
        environment = {**os.environ, "RAFTIFY_ENDPOINTS": self.addr}
        return raftify_cli(self.workspace.directory, *arguments, environment=environment)

    def close(self) -> None:
        self.process.kill_group()
        for process in self._processes:
            process.close()


class ContainerNode(_ChildNode):
    """`create` returns the container and its command, for each start."""

    ready = "serves at"

    def __init__(self, addr: str, create: Callable[[], tuple[Container, list[str]]]) -> None:
        self.addr = addr
        self._create = create

    def start(self) -> None:
        self._container, command = self._create()
        self.process = self._container.start(command)

    def run_cli(self, *arguments: str) -> CompletedProcess[str]:
        endpoint = f"RAFTIFY_ENDPOINTS={self.addr}"
        return self._container.run("env", endpoint, "raftify_cli", *arguments)
