"""Reads the code blocks of the documentation, and runs them with free ports."""

import contextlib
import re
import shlex
import subprocess
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support.harness import wait_settled_at
from support.locations import ROOT
from support.running.cli_runner import environment_with_scripts, run_line
from support.running.processes import Process, free_ports

README = ROOT / "README.md"
TUTORIAL = ROOT / "docs" / "tutorial.md"


@dataclass(frozen=True)
class Block:
    """A fenced block: its language, the directive before it, its text and its line."""

    language: str
    directive: str
    text: str
    line: int


def blocks(path: Path) -> list[Block]:
    found: list[Block] = []
    directive = ""
    lines = path.read_text().splitlines()
    at = 0
    while at < len(lines):
        line = lines[at]
        comment = re.fullmatch(r"<!-- test: (.+) -->", line)
        fence = re.fullmatch(r"```(\w*)", line)
        if comment:
            directive = comment[1]
        elif fence:
            end = lines.index("```", at + 1)
            found.append(Block(fence[1], directive, "\n".join(lines[at + 1 : end]) + "\n", at + 1))
            directive, at = "", end
        at += 1
    return found


def blocks_of(folder: str, *pages: str) -> list[Block]:
    """Returns the blocks of several pages in one folder of docs/, in order."""
    return [block for page in pages for block in blocks(ROOT / "docs" / folder / page)]


def directed(directive: str) -> list[Block]:
    found = [block for page in (README, TUTORIAL) for block in blocks(page) if block.directive == directive]
    assert found, f"neither the README nor the tutorial has a block for: {directive}"
    return found


def patched(program: str, diff: str) -> str:
    """Applies a `diff` block, whose hunks are separated by lines of `@@`."""
    for hunk in diff.split("@@\n"):
        lines = hunk.splitlines(keepends=True)
        old = "".join(line[1:] for line in lines if not line.startswith("+"))
        new = "".join(line[1:] for line in lines if not line.startswith("-"))
        assert program.count(old) == 1, hunk
        program = program.replace(old, new)
    return program


async def run_block(code: str, **names: Any) -> None:
    """Runs a block that uses `await` outside a function."""
    exec("async def block():\n" + textwrap.indent(code, "    "), names)
    await names["block"]()


@dataclass(frozen=True)
class Workspace:
    """A directory with the tutorial's kv.py in it, and the ports that replace those of the documents."""

    directory: Path
    ports: dict[str, str]

    def with_free_ports(self, text: str) -> str:
        return re.sub(r"\b[78]00\d\b", lambda match: self.ports[match[0]], text)

    def adapt(self, text: str) -> str:
        text = self.with_free_ports(text)
        # With these settings, the test does not depend on how long the machine's disk takes.
        settings = "Config(tick_interval=0.2, request_timeout=60"
        text = text.replace(" Config(log_dir", f" {settings}, log_dir")
        return re.sub(r"\b(timeout=|within\()[12]\.0\b", r"\g<1>60.0", text)

    def environment(self) -> dict[str, str]:
        return environment_with_scripts()

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        return run_line(self.adapt(line), self.directory)

    def start(self, command: str) -> Process:
        return Process(shlex.split(self.adapt(command)), self.directory, self.environment())

    def wait_settled(self, *node_ids: int) -> int:
        """Waits until the documents' nodes with these ids are settled, and returns the leader's id."""
        return wait_settled_at(self.adapt(f"127.0.0.1:700{node_id}") for node_id in node_ids)


def workspace_in(directory: Path) -> Workspace:
    names = ["7001", "7002", "7003", "7004", "8001"]
    made = Workspace(directory, dict(zip(names, map(str, free_ports(len(names))), strict=True)))
    (program,) = directed("save kv.py")
    (directory / "kv.py").write_text(made.adapt(program.text))
    return made


@contextlib.contextmanager
def three_in(workspace: Workspace) -> Iterator[list[Process]]:
    """Runs the three processes. Each of them has written its value and read it back."""
    (block,) = directed("three processes")
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(workspace.start(line)) for line in block.text.splitlines()]
        for node_id, node in enumerate(nodes, 1):
            node.wait_for_line(f"'node-{node_id}': 'was here'")
        workspace.wait_settled(1, 2, 3)
        yield nodes
