"""Nodes and clients of the release 6caa62d and of today work together. `make test-older` builds that
release out of the repository's history; elsewhere these tests are skipped."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from cluster import free_addrs
from processes import Process
from skips import not_applicable
from test_seed_program import environment

from raftify_ffi import InvalidArgument, connect_blocking
from raftify_ffi._library import PATH_VARIABLE

PROGRAMS = Path(__file__).resolve().parent / "programs"
PATIENCE = 90.0


@pytest.fixture(scope="module")
def older() -> dict[str, str]:
    """The environment in which a program uses the older release."""
    place = os.environ.get("RAFTIFY_OLDER")
    if not place:
        not_applicable("make test-older builds the older release")
    (library,) = (Path(place) / "target" / "debug").glob("libraftify_capi.[sd][oy]*")
    return {**os.environ, "PYTHONPATH": str(Path(place) / "source"), PATH_VARIABLE: str(library)}


class Speaker:
    """A client in a process of its own."""

    def __init__(self, process: Process) -> None:
        self._process = process

    def propose(self, text: str) -> Iterator[int]:
        """Proposes a command twice, and yields the numbers that it got."""
        stdin = self._process._process.stdin
        assert stdin is not None
        stdin.write(f"{text}\n")
        stdin.flush()
        for _ in range(2):
            yield int(self._process.wait_for_line(f" {text}", PATIENCE).partition(" ")[0])


@pytest.mark.hangs_after(600)
def test_a_cluster_and_its_clients_are_upgraded_one_by_one(tmp_path: Path, older: dict[str, str]) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))

    def node(node_id: int, release: dict[str, str]) -> Process:
        program = [sys.executable, str(PROGRAMS / "older_node.py"), str(node_id), str(tmp_path), json.dumps(peers)]
        return Process(program, tmp_path, release)

    with ExitStack() as running:
        nodes = {node_id: running.enter_context(node(node_id, older)) for node_id in peers}
        for process in nodes.values():
            process.wait_for_line("up", PATIENCE)
        program = [sys.executable, str(PROGRAMS / "older_client.py"), *peers.values()]
        clients = [
            Speaker(running.enter_context(Process(program, tmp_path, release))) for release in (older, environment())
        ]
        blocking = running.enter_context(connect_blocking(*peers.values()))
        numbers: list[int] = []

        def everybody_writes(when: str) -> None:
            for client in clients:
                numbers.extend(client.propose(when))
            numbers.append(int(blocking.propose(when.encode(), timeout=PATIENCE).partition(b" ")[0]))
            assert blocking.status(timeout=PATIENCE).voters == (1, 2, 3)

        everybody_writes("before")
        with pytest.raises(InvalidArgument, match="does not know the request; it may be of an older version"):
            blocking.query(b"newest", timeout=PATIENCE)
        for node_id in peers:
            nodes[node_id].close_input()
            assert nodes[node_id].wait(PATIENCE) == 0, nodes[node_id].text()
            nodes[node_id] = running.enter_context(node(node_id, environment()))
            nodes[node_id].wait_for_line("up", PATIENCE)
            everybody_writes(f"with-{node_id}")
    # Each command was applied once, in the order of the answers.
    assert numbers == list(range(1, 21))
