"""Runs the example key-value stores as clusters."""

import os
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from support.harness import Launch, ProcessCluster, ProcessNode, peer_list
from support.polling import TIMEOUT
from support.running.processes import free_ports


@dataclass(frozen=True)
class Program:
    """The way to start an example: the words before its arguments, and its environment."""

    command: Sequence[str]
    environment: Mapping[str, str] = field(default_factory=dict)


class Cluster(ProcessCluster):
    """Three nodes that each run one of the programs, and answer requests on `ports`."""

    def __init__(self, programs: Sequence[Program], directory: Path) -> None:
        super().__init__(directory, self._launch)
        self.ports = dict(zip(self.addrs, free_ports(3), strict=True))
        self._programs = dict(zip(self.addrs, programs, strict=True))

    def _launch(self, node: ProcessNode) -> Launch:
        program = self._programs[node.id]
        arguments = [str(node.id), str(self.directory), str(self.ports[node.id]), *peer_list(self.addrs).split(",")]
        return Launch([*program.command, *arguments], {**os.environ, **program.environment}, ready="ready {")

    def ask(self, node: int, request: str) -> str:
        with socket.create_connection(("127.0.0.1", self.ports[node]), timeout=TIMEOUT) as s:
            s.sendall(request.encode() + b"\n")
            with s.makefile("r", encoding="utf-8") as answers:
                return answers.readline().rstrip("\n")

    def ask_until(self, node: int, request: str, good: Callable[[str], bool]) -> str:
        """Asks again as long as the answer is not good, for example while the cluster has no
        leader."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            answer = self.ask(node, request)
            if good(answer):
                return answer
            assert time.monotonic() < deadline, f"{request!r} is still answered by {answer!r}"
            time.sleep(0.05)


def is_answer(answer: str) -> bool:
    return not answer.startswith("error")


def is_ok(answer: str) -> bool:
    return answer.startswith("ok ")
