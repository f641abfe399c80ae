"""Runs the example key-value stores as clusters."""

from __future__ import annotations

import json
import os
import select
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from processes import free_ports

# Long enough for a loaded machine. It is reached only if something is wrong.
PATIENCE = 120.0


@dataclass(frozen=True)
class Program:
    """The way to start an example: the words before its arguments, and its environment."""

    command: Sequence[str]
    environment: Mapping[str, str] = field(default_factory=dict)


class Cluster:
    def __init__(self, programs: Sequence[Program], directory: Path) -> None:
        """Each node runs one of the programs."""
        self.programs = dict(zip((1, 2, 3), programs, strict=True))
        self.directory = directory
        ports = free_ports(6)
        self.raft_ports = dict(zip((1, 2, 3), ports[:3], strict=True))
        self.ports = dict(zip((1, 2, 3), ports[3:], strict=True))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, node: int) -> None:
        peers = [f"{i}=127.0.0.1:{port}" for i, port in self.raft_ports.items()]
        program = self.programs[node]
        self.processes[node] = subprocess.Popen(
            [*program.command, str(node), str(self.directory), str(self.ports[node]), *peers],
            stdout=subprocess.PIPE,
            env={**os.environ, **program.environment},
        )

    def wait_ready(self, node: int) -> None:
        out = self.processes[node].stdout
        assert out is not None
        readable, _, _ = select.select([out], [], [], PATIENCE)
        assert readable, f"node {node} does not become ready"
        line = out.readline().decode()
        assert line.startswith("ready {"), (line, self.processes[node].poll())

    def ask(self, node: int, request: str) -> str:
        with socket.create_connection(("127.0.0.1", self.ports[node]), timeout=PATIENCE) as s:
            s.sendall(request.encode() + b"\n")
            with s.makefile("r", encoding="utf-8") as answers:
                return answers.readline().rstrip("\n")

    def ask_until(self, node: int, request: str, good: Callable[[str], bool]) -> str:
        """Asks again as long as the answer is not good, for example while the cluster has no
        leader."""
        deadline = time.monotonic() + PATIENCE
        while True:
            answer = self.ask(node, request)
            if good(answer):
                return answer
            assert time.monotonic() < deadline, f"{request!r} is still answered by {answer!r}"
            time.sleep(0.05)

    def leader(self, of: int) -> int:
        def known(answer: str) -> bool:
            return json.loads(answer)["leader_id"] in self.processes

        return int(json.loads(self.ask_until(of, "status", known))["leader_id"])

    def kill(self, node: int) -> None:
        # Leaving the block closes the output and waits for the process.
        with self.processes.pop(node) as process:
            process.kill()

    def start_all(self) -> None:
        for node in (1, 2, 3):
            self.start(node)
        for node in (1, 2, 3):
            self.wait_ready(node)

    def close(self) -> None:
        for node in list(self.processes):
            self.kill(node)


def is_answer(answer: str) -> bool:
    return not answer.startswith("error")


def is_ok(answer: str) -> bool:
    return answer.startswith("ok ")
