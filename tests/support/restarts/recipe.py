"""Reads a page's programs and commands, and runs them with free ports."""

import re
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from support.locations import ROOT
from support.polling import TIMEOUT
from support.running.doc_examples import Workspace, blocks
from support.running.processes import free_ports

from .nodes import LocalNode
from .scenario import Increment, stop, wait_formed

#: The machines of the manual, and the ports that replace them on this one.
_HOSTS = {"ann": 7001, "bob": 7002, "eve": 7003}


class Page:
    """A document. Each method fails if the page no longer has what a test expects."""

    def __init__(self, name: str) -> None:
        self.path = ROOT / name

    def code(self, directive: str) -> str:
        found = [block.text for block in blocks(self.path) if block.directive == directive]
        assert found, f"{self.path} has no block for {directive!r}"
        return "".join(found)

    def saved(self, *names: str) -> dict[str, str]:
        """Returns the files that the page tells its reader to save."""
        return {name: self.code(f"save {name}") for name in names}

    def beside(self, *names: str) -> dict[str, str]:
        """Returns files from the page's folder."""
        return {name: self.path.with_name(name).read_text() for name in names}

    def commands(self, prefix: str) -> list[str]:
        """Returns the lines of its blocks that start with `prefix`, without a prompt."""
        code = "".join(block.text for block in blocks(self.path)).replace("\\\n", "")
        lines = [line.removeprefix("$ ") for line in code.splitlines()]
        found = [line for line in lines if line.startswith(prefix)]
        assert found, f"{self.path} has no command that starts with {prefix!r}"
        return found

    def command(self, prefix: str) -> str:
        (found,) = self.commands(prefix)
        return found

    def quote(self, text: str) -> str:
        """Returns a command or an option that the page gives in its prose."""
        assert f"`{text}`" in self.path.read_text(), f"{self.path} does not mention `{text}`"
        return text


def for_each_id(command: str) -> list[str]:
    """Returns the commands of three nodes, where a page shows only that of node 1."""
    return [re.sub(r"(?<= )1(?= |$)", node_id, command) for node_id in "123"]


@dataclass(frozen=True)
class Join:
    """A node that is added to the running cluster."""

    command: str
    #: Part of the line that the program prints when it is ready.
    ready: str = ""
    #: The files that are edited first.
    files: Mapping[str, str] = field(default_factory=dict)
    #: The operator's command, unless the program calls `join`.
    admit: str | None = None
    #: The id of a node that is lost first.
    replaces: int | None = None


@dataclass(frozen=True)
class Recipe:
    """A cluster whose programs run until they are stopped."""

    files: Mapping[str, str]
    #: The command of each initial member, in the order of their ports.
    commands: Sequence[str]
    increment: Increment
    #: Part of the line that each initial member prints when it is ready.
    ready: str = "serves at"
    joins: Sequence[Join] = ()
    first_port: int = 7001
    #: The optional Python packages that the programs import.
    packages: Sequence[str] = ()


@dataclass(frozen=True)
class Script:
    """A program with a cluster of one node, which exits when its work is done."""

    files: Mapping[str, str]
    command: str
    second_output: str
    build: str | None = None


@contextmanager
def running(recipe: Recipe, directory: Path) -> Iterator[list[LocalNode]]:
    """Forms the cluster, and yields its members in the order in which they were started."""
    workspace = workspace_with(recipe.files, directory)
    numbers = iter(range(recipe.first_port - 7000, 10))

    with ExitStack() as stack:

        def start(command: str, ready: str) -> LocalNode:
            for host, port in _HOSTS.items():
                command = command.replace(f"{host}:7001", f"127.0.0.1:{port}")
            node = LocalNode(workspace, next(numbers), command, ready)
            node.start()
            stack.callback(node.close)
            return node

        nodes = [start(command, recipe.ready) for command in recipe.commands]
        for join in recipe.joins:
            wait_formed(nodes)
            if join.replaces:
                stop([nodes.pop(join.replaces - 1)], signal.SIGKILL)

            _save(join.files, workspace)
            nodes.append(start(join.command, join.ready))
            if join.admit:
                done = workspace.run(f"{join.admit} --timeout={TIMEOUT}")
                assert done.returncode == 0, done.stderr
        yield nodes


def restore_deadlines(recipe: Recipe, workspace: Workspace) -> None:
    """Saves the programs again, without the longer deadlines that `Workspace.adapt` gives them."""
    for step in (recipe, *recipe.joins):
        for name, text in step.files.items():
            (workspace.directory / name).write_text(workspace.with_free_ports(text))


def workspace_with(files: Mapping[str, str], directory: Path) -> Workspace:
    ports = dict(enumerate(free_ports(6), 7001)) | dict(enumerate(_consecutive_ports(7), 8000))
    workspace = Workspace(directory, {str(written): str(free) for written, free in ports.items()})
    _save(files, workspace)
    return workspace


def _save(files: Mapping[str, str], workspace: Workspace) -> None:
    for name, text in files.items():
        (workspace.directory / name).write_text(workspace.adapt(text))


def _consecutive_ports(count: int) -> list[int]:
    """Some programs add their id to a port."""
    while True:
        ports = free_ports(count)
        if ports == list(range(ports[0], ports[0] + count)):
            return ports
