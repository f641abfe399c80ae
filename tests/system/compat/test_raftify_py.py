"""Programs of raftify-py's users move with the page "Coming from raftify-py" alone, and find
everything that its compiled module had."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

import raftify_ffi
from raftify_ffi import WrongDirectory, compat
from support.harness import free_addrs
from support.locations import ROOT
from support.polling import TIMEOUT
from support.running.cli_runner import raftify_cli
from support.running.processes import Process, free_ports

PAGE = (ROOT / "docs" / "guides" / "raftify-py.md").read_text(encoding="utf-8")
RECORDED = ROOT / "tests" / "data" / "raftify-py"


def commands(name: str) -> str:
    """Returns the commands of a block of that page."""
    (found,) = re.findall(rf"^ *<!-- test: {name} -->\n *```sh\n(.*?)^ *```", PAGE, re.DOTALL | re.MULTILINE)
    return str(found)


class Program(Process):
    """A user's program that was moved with the commands of that page."""

    def __init__(self, directory: Path, name: str, arguments: Sequence[str]) -> None:
        package = Path(raftify_ffi.__file__).resolve().parent.parent
        path = os.pathsep.join([str(package), os.environ.get("PYTHONPATH", "")])
        super().__init__([sys.executable, name, *arguments], directory, {**os.environ, "PYTHONPATH": path})

    def __enter__(self) -> Program:
        return self

    def says(self, part: str) -> str:
        return self.wait_for_line(part)

    def ends(self) -> None:
        """Ends the program. An empty line closes each of them."""
        self.send_line("")
        self.says("closed")
        assert self.wait(TIMEOUT) == 0


@pytest.fixture
def running() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def moved(directory: Path, name: str, imports: str) -> None:
    shutil.copy(RECORDED / name, directory)
    subprocess.run(["sh", "-ec", commands(imports)], cwd=directory, check=True)


def test_a_program_of_0_1_28_moves(tmp_path: Path, running: ExitStack) -> None:
    moved(tmp_path, "shopping.py", "earlier imports")
    mother, father = (f"127.0.0.1:{port}" for port in free_ports(2))
    first = running.enter_context(Program(tmp_path, "shopping.py", [mother]))
    first.says("ready, node 1")
    first.send_line("bread")
    first.says("missing: bread")
    second = running.enter_context(Program(tmp_path, "shopping.py", [father, mother]))
    second.says("ready, node 2")
    second.send_line("!milk")
    for one in (first, second):
        one.says("missing: bread, milk")
    second.ends()


def test_a_program_of_0_1_67_moves(tmp_path: Path, running: ExitStack) -> None:
    """The program binds to its own IP address and is named by its host's name. Its logger gets the
    log, and its commands are lists of numbers."""
    moved(tmp_path, "scores.py", "later imports")
    ports = free_ports(3)
    named = [f"localhost:{port}" for port in ports]
    referees = [running.enter_context(Program(tmp_path, "scores.py", [f"127.0.0.1:{p}", *named])) for p in ports]
    for number, referee in enumerate(referees, start=1):
        referee.says(f"info: node {number} is listening on localhost:")
        referee.says(f"referee {number} of 3")
    for referee in referees:
        referee.send_line("blue")
    for referee in referees:
        referee.says("scores: [('blue', 3)]")
    for referee in referees:
        referee.ends()
    assert sorted(path.name for path in (tmp_path / "logs").iterdir()) == ["node-1", "node-2", "node-3"]


def test_a_program_of_0_1_78_moves(tmp_path: Path, running: ExitStack) -> None:
    """The first node leads alone under any id, until others join it. Each node names its own
    directory."""
    moved(tmp_path, "rota.py", "later imports")
    first_addr, second_addr = (f"127.0.0.1:{port}" for port in free_ports(2))
    first = running.enter_context(Program(tmp_path, "rota.py", [first_addr, "7"]))
    first.says("members: 7 Voter")
    first.send_line("Ann")
    first.says("on duty: Ann after 0")
    second = running.enter_context(Program(tmp_path, "rota.py", [second_addr, "join", first_addr]))
    second.says("members: 7 Voter, 8 ")
    second.send_line("Bob")
    for one in (first, second):
        one.says("on duty: Bob after 1")
    second.ends()
    assert "node 8 is the leader" not in (tmp_path / "logs" / "node-8.log").read_text()
    assert "node 7 is the leader" in (tmp_path / "logs" / "node-7.log").read_text()


class Pairs:
    """The store whose commands are in the recorded directory."""

    def __init__(self) -> None:
        self.data: dict[str, str] = {}

    async def apply(self, command: bytes) -> bytes:
        self.data.update([json.loads(command)])
        return command

    async def snapshot(self) -> bytes:
        return json.dumps(self.data).encode()

    async def restore(self, snapshot: bytes) -> None:
        self.data = json.loads(snapshot)


@pytest.mark.parametrize("log_dir", ["my logs", "my logs/node-1"], ids=["0.1.67", "0.1.78"])
async def test_a_node_does_not_begin_without_its_old_data_and_says_how_it_comes_along(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, log_dir: str
) -> None:
    monkeypatch.chdir(tmp_path)
    shutil.copytree(ROOT / "tests" / "data" / "upstream" / "pairs", "my logs/node-1")
    peers = compat.Peers({node_id: compat.Peer(addr) for node_id, addr in enumerate(free_addrs(3), start=1)})
    old = compat.Raft.bootstrap(1, peers[1], Pairs(), compat.Config(log_dir=log_dir, initial_peers=peers))
    with pytest.raises(WrongDirectory) as refused:
        await old.run()
    assert os.listdir("my logs/node-1") == ["data.mdb"]
    ((command, new_dir),) = re.findall(r'raftify_cli (import .+?); .*log_dir="(.+?)"', str(refused.value))
    shape = re.sub(r"127.0.0.1:\d+", "ADDR", f"raftify_cli {command}\n".replace("'", "").replace("my logs", "./logs"))
    assert shape == re.sub(r"127.0.0.1:\d+", "ADDR", commands("import"))
    imported = raftify_cli(tmp_path, *shlex.split(command))
    assert imported.returncode == 0, imported.stderr

    nodes = []
    for node_id, addr in peers.items():
        config = compat.Config(log_dir=new_dir, initial_peers=peers, request_timeout=TIMEOUT)
        raft = compat.Raft.bootstrap(node_id, addr, Pairs(), config)
        nodes.append((raft, raft.run()))
    for node_id, addr in peers.items():
        async with raftify_ffi.RaftServiceClient.connect(addr) as client:
            await client.propose(json.dumps([f"of {node_id}", "new"]).encode(), timeout=TIMEOUT)
    known = {**{f"k{n}": str(n) for n in range(2, 6)}, "of 1": "new", "of 2": "new", "of 3": "new"}
    for raft, _ in nodes:
        assert await raft.read(lambda store: dict(store.data)) == known
    for raft, running in reversed(nodes):
        await raft.close()
        await running
