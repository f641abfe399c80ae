"""The first user's program: the blocks of its README as they are written, in three processes."""

import json
import pickle
import re
import sys
import textwrap
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import RaftServiceClient
from support.harness import wait_settled_at
from support.locations import DATA, PROGRAMS
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.processes import Process, free_ports

README = DATA / "seed_readme.md"
BLOCKS = re.findall(r"^```py\n(.*?)^```", README.read_text(), re.DOTALL | re.MULTILINE)
PROGRAM = PROGRAMS / "seed_node.py"


class Node(Process):
    def __init__(self, directory: Path, what: str, addr: str, peer: str, peers: dict[int, str] | None) -> None:
        command = [sys.executable, str(PROGRAM), str(README), what, str(directory), addr, peer, json.dumps(peers)]
        super().__init__(command, directory, environment())

    def __enter__(self) -> Node:
        return self

    def get(self, key: str) -> str:
        self.send_line(f"get {key}")
        return self.wait_for_line("got ").removeprefix("got ")


@pytest.mark.parametrize("named", [False, True], ids=["peers=None", "peers={first}"])
async def test_the_readme_of_the_seed_runs_as_written(tmp_path: Path, named: bool) -> None:
    addrs = [f"127.0.0.1:{port}" for port in free_ports(3)]
    first = {1: addrs[0]} if named else None
    with ExitStack() as running:
        nodes: list[Node] = [running.enter_context(Node(tmp_path, "bootstrap", addrs[0], "", first))]
        nodes[0].wait_for_line("running 1")
        for addr in addrs[1:]:
            nodes.append(running.enter_context(Node(tmp_path, "join", addr, addrs[0], first)))
            nodes[-1].wait_for_line("joined")
        wait_settled_at(addrs)
        await run_client_block(addrs[0])
        assert [node.get("1") for node in nodes] == ["A", "A", "A"]
        for number, node in enumerate(nodes):
            node.send_line(f"set key{number} value{number}")
            node.wait_for_line(f"set key{number}")
        for node in nodes:
            assert [node.get(f"key{number}") for number in range(3)] == ["value0", "value1", "value2"]

        # The program also restarts its nodes: all of them in reverse order, or those that have joined.
        wait_settled_at(addrs)
        for node in nodes:
            node.kill()
        nodes = [running.enter_context(Node(tmp_path, "join", addr, addrs[0], first)) for addr in reversed(addrs[1:])]
        if not named:
            nodes.append(running.enter_context(Node(tmp_path, "bootstrap", addrs[0], "", first)))
        assert [node.wait_for_line("joined") for node in nodes[:2]] == ["joined 3", "joined 2"]
        assert [node.get("key2") for node in nodes] == ["value2"] * len(nodes)
        async with RaftServiceClient.connect(addrs[1]) as client:
            assert sorted((await client.status(timeout=TIMEOUT)).voters) == [1, 2, 3]

        for node in nodes:
            node.send_line("close")
            node.wait_for_line("ended")
            assert node.wait(TIMEOUT) == 0
    assert sorted(path.name for path in tmp_path.glob("node-*")) == ["node-1", "node-2", "node-3"]


async def run_client_block(addr: str) -> None:
    """Runs the client of the README, as written but for its address."""
    names: dict[str, Any] = {"pickle": pickle, "RaftServiceClient": RaftServiceClient}
    exec(BLOCKS[0], names)
    body = BLOCKS[4].replace("127.0.0.1:60061", addr)
    assert body != BLOCKS[4]
    exec("async def program():\n    global client\n" + textwrap.indent(body, "    "), names)
    await names["program"]()
    await names["client"].close()
