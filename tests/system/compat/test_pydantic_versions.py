"""One cluster whose nodes have the oldest and the newest pydantic. `make deep-oldest` runs this."""

import os
import sys
from datetime import UTC, datetime
from pathlib import Path

import pydantic

from raftify_ffi._replicated.codec.model_fields import OLDEST_PYDANTIC
from support.harness import Launch, ProcessCluster, ProcessNode
from support.harness.profile import free_addrs
from support.locations import PROGRAMS
from support.plugins.skips import not_applicable
from support.polling import TIMEOUT
from support.programs.model_node import Line, Order, Shop
from support.replicated.models import described
from support.running.cli_runner import run_line


def test_nodes_with_the_oldest_and_the_newest_pydantic_agree(tmp_path: Path) -> None:
    newest_python = os.environ.get("RAFTIFY_TEST_NEWEST_PYDANTIC")
    if not newest_python:
        not_applicable("make deep-oldest has both versions of pydantic")
    assert "{}.{}.0".format(*OLDEST_PYDANTIC) == pydantic.VERSION

    addrs = free_addrs(3)
    pythons = {1: sys.executable, 2: newest_python, 3: newest_python}

    def launch(node: ProcessNode) -> Launch:
        return Launch([pythons[node.id], "-u", str(PROGRAMS / "model_node.py"), str(node.id), "data", *addrs])

    order = Order(placed="2027-01-02T03:04:05+02:00", lines=[Line(item="tea")], total=1, details={"a": [None]})
    with ProcessCluster(tmp_path, launch, dict(enumerate(addrs, 1))) as cluster:
        for turn in range(2):
            assert len({node.process.wait_for_output("pydantic ") for node in cluster.nodes}) == 2
            for node in cluster.nodes:
                cluster.transfer(node)
                with node.connect() as client:
                    client.call(Shop.put, node.id + 10 * turn, order)
                    client.call(Shop.create, 100 + node.id, datetime(2027, 1, 1, tzinfo=UTC))
                    assert described(client.call(Shop.both, 1)) == described((order, order))

            done = run_line(f"raftify_cli verify --timeout {TIMEOUT} {addrs[0]}", tmp_path)
            assert done.returncode == 0, done.stdout + done.stderr

            # Each node reads the snapshot that the other version has written.
            pythons = {1: newest_python, 2: sys.executable, 3: sys.executable}
            for node in cluster.nodes if turn == 0 else ():
                node.restart(graceful=True)
