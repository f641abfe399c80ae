"""Nodes are killed with kill -9, again and again, under writes. Every acknowledged value is there
in the end, on every node."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest
from child_environment import environment
from processes import Process, free_ports
from writing_nodes import PATIENCE, PROGRAM

#: The tests make hundreds of writes one after the other, on any disk.
pytestmark = pytest.mark.hangs_after(600)

ROUNDS = 6


class Member:
    """The process of one member, started again and again in the same directory, and the values that
    were acknowledged to it."""

    def __init__(self, directory: Path, node_id: int, peers: dict[int, str], log_engine: str) -> None:
        self._command = [sys.executable, str(PROGRAM), str(node_id), str(directory), json.dumps(peers), log_engine]
        self._directory = directory
        self.outputs: list[list[str]] = []

    def start(self) -> None:
        self.process = Process(self._command, self._directory, environment())
        self.outputs.append(self.process.output)

    def writes(self, count: int) -> None:
        """Waits until so many more values were acknowledged."""
        for _ in range(count):
            self.process.wait_for_line("ack ", PATIENCE)

    def kill(self) -> None:
        """Kills the process. Everything that it reported before still counts."""
        self.process.kill()
        self.process.close_input()
        self.process._reader.join(PATIENCE)
        while (line := self.process._lines.get()) is not None:
            self.process.output.append(line)

    def acknowledged(self) -> set[str]:
        return {line.removeprefix("ack ") for output in self.outputs for line in output if line.startswith("ack ")}

    def ask(self, question: str, answer: str) -> str:
        stdin = self.process._process.stdin
        assert stdin is not None
        stdin.write(question + "\n")
        stdin.flush()
        return self.process.wait_for_line(answer, PATIENCE).removeprefix(answer)


def test_no_acknowledged_write_is_lost_by_kill_9(tmp_path: Path, log_engine: str) -> None:
    peers = {node_id: f"127.0.0.1:{port}" for node_id, port in enumerate(free_ports(3), start=1)}
    members = [Member(tmp_path, node_id, peers, log_engine) for node_id in peers]
    try:
        for member in members:
            member.start()
        for round_ in range(ROUNDS):
            for member in members:
                member.writes(100)
            # The members are killed one at a time, and all at once in the last round.
            victims = members if round_ == ROUNDS - 1 else [members[round_ % 3]]
            for member in victims:
                member.kill()
            if len(victims) == 1:
                next(member for member in members if member not in victims).writes(50)
            for member in victims:
                member.start()
        for member in members:
            member.writes(20)
        # All members stop their writes before the first one is read. Otherwise one could
        # acknowledge a value that another cannot have yet.
        for member in members:
            member.ask("stop", "stopped")
        found = [set(json.loads(member.ask("dump", "all "))) for member in members]
        acknowledged = set().union(*(member.acknowledged() for member in members))
        assert len(acknowledged) > ROUNDS * 300
        for keys in found:
            assert acknowledged - keys == set()
    finally:
        for member in members:
            member.process.close()
