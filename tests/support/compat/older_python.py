"""Records a deterministic class on an older Python. `cluster/compat/test_data_of_python_3_14.py` opens it.

Run `python -m support.compat.older_python PYTHON` in `tests/`, with an interpreter that has release 0.9.0 installed. Both
nodes have a snapshot, then commands and state hashes, and then a last command. One is killed, and one stops gracefully.
"""

import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from support.compat import directories
from support.locations import DATA

ARCHIVE = DATA / "python_3_14.tar.xz"
PORTS = range(28435, 28436)
PEERS = {1: f"127.0.0.1:{PORTS[0]}"}

#: It has what Python versions present differently: imports, f-strings, enums and generic classes.
RELEASE = """\
from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import Generic, TypeVar

from raftify_ffi import Replicated, Table, command, query

T = TypeVar("T")


class Order(str, enum.Enum):
    title = "title"
    date = "date"


@dataclass
class Entry(Generic[T]):
    value: T
    order: Order = Order.date


class App(Replicated):
    entries: Table[str, Entry[int]]

    def __init__(self) -> None:
        self.entries = Table()

    @command
    def add(self, name: str, number: int) -> None:
        import math

        self.entries[f"{name.title()!s:>{4}} {number=}"] = Entry(math.factorial(number), Order.title)

    @query
    def everything(self) -> dict[str, int]:
        return {name: entry.value for name, entry in self.entries.items()}
"""
NODE = f"""
import asyncio, os, signal, sys
from raftify_ffi import Config, Raft, __version__
from release_a import App

async def main():
    assert __version__ == "0.9.0"
    config = Config(log_dir="logs", changed_code="refuse")
    async with Raft.build(1, {PEERS[1]!r}, App(), config, {PEERS!r}) as raft:
        await raft.call(App.add, "ann", 3)
        await raft.snapshot()
        await raft.call(App.add, "bob", 4)
        await raft.verify()
        while not os.path.exists("logs/node-1/state-hashes"):
            await asyncio.sleep(0.1)
        await raft.call(App.add, "cy", 5)
        if sys.argv[1] == "killed":
            os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(main())
"""


def record(python: str, directory: Path) -> None:
    directory.mkdir()
    (directory / "release_a.py").write_text(RELEASE)
    done = subprocess.run([python, "-B", "-c", NODE, directory.name], cwd=directory, check=False)
    assert done.returncode == (-9 if directory.name == "killed" else 0)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as made, directories.addresses(ports=PORTS):
        for end in ("killed", "stopped"):
            record(sys.argv[1], Path(made, end))
        with tarfile.open(ARCHIVE, "w:xz", format=tarfile.GNU_FORMAT) as packed:
            packed.add(made, "released")
