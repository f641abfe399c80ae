"""`run`, a whole program for a node: what it says, and how it ends."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, run
from support.harness import Launch, ProcessCluster, ProcessNode, free_addrs, quick_config
from support.locations import PROGRAMS
from support.plugins.skips import need, not_applicable
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.cli_runner import raftify_cli
from support.running.processes import Process
from support.state_machines.stores import KeyValue

PROGRAM = PROGRAMS / "run_node.py"


def start(directory: Path, node_id: int, nodes: dict[int, str], *before: str) -> Process:
    command = [*before, sys.executable, str(PROGRAM), str(node_id), json.dumps(nodes), str(directory)]
    return Process(command, directory, environment())


def counting(node: ProcessNode) -> Launch:
    command = [sys.executable, str(PROGRAM), str(node.id), json.dumps(node.cluster.addrs), str(node.cluster.directory)]
    return Launch(command, environment(), ready="counted to ")


# ---- what it says


def test_a_node_that_is_alone_names_the_others_and_ends_on_ctrl_c_without_a_traceback(tmp_path: Path) -> None:
    nodes = dict(enumerate(free_addrs(3), start=1))
    with start(tmp_path, 1, nodes) as process:
        process.wait_for_line(
            f"WARNING node 1 is waiting for node 2 at {nodes[2]} and node 3 at {nodes[3]}, because",
        )
        process.interrupt(signal.SIGINT)
        assert process.wait(TIMEOUT) == 0
        said = process.wait_for_end_of_output()
    assert "returned in term None" in said
    assert "Traceback" not in said


def test_a_program_that_has_set_up_logging_keeps_its_own(tmp_path: Path) -> None:
    program = f"""
import logging, sys
from support.harness import quick_config
from raftify_ffi import run
from support.state_machines.stores import KeyValue

if sys.argv[1:]:
    logging.basicConfig(format="mine: %(message)s", level=logging.INFO)

async def main(raft):
    await raft.close()

run(KeyValue(), nodes={{1: {free_addrs(1)[0]!r}}}, node_id=1, config=quick_config("."), main=main)
"""
    for arguments, line in (
        (["mine"], r"mine: node 1 serves at "),
        ([], r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d INFO node 1 serves at "),
    ):
        command = [sys.executable, "-c", program, *arguments]
        ran = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=TIMEOUT, cwd=tmp_path)
        assert ran.returncode == 0, ran.stderr
        assert len(re.findall(f"^{line}", ran.stderr, re.MULTILINE)) == ran.stderr.count("serves at") == 1, ran.stderr


def test_a_node_that_is_removed_says_so_and_does_not_start_again(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, counting) as cluster:
        assert raftify_cli(tmp_path, "member", "remove", cluster[1].addr, "3").returncode == 0
        cluster[3].process.wait_for_line("WARNING node 3 was removed from its cluster; stop it")
        cluster[3].process.interrupt(signal.SIGTERM)
        assert cluster[3].process.wait(TIMEOUT) == 0
        with start(tmp_path, 3, cluster.addrs) as again:
            again.wait_for_line("node 3 cannot serve: node 3 was removed from its cluster; join again")
            assert again.wait(TIMEOUT) == 1


# ---- how it ends


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_leader_that_is_told_to_end_hands_over_first(tmp_path: Path, number: signal.Signals) -> None:
    with ProcessCluster(tmp_path, counting) as cluster:
        leader = cluster.leader().id
        cluster[leader].process.interrupt(number)
        said = cluster[leader].process.wait_for_end_of_output()
        assert cluster[leader].process.wait(TIMEOUT) == 0
        assert f"node {leader} is shutting down after {number.name}" in said
        # It has heard of its successor's election. A leader that just goes ends in its own term.
        (last,) = re.findall(r"returned in term (\d+)", said)
        assert int(last) > int(re.findall(rf"node {leader} is the leader in term (\d+)", said)[-1])
        assert "Traceback" not in said


def test_process_1_of_a_container_ends_in_order_on_sigterm(tmp_path: Path) -> None:
    need("unshare")
    if subprocess.run(["unshare", "--pid", "--fork", "true"], capture_output=True).returncode != 0:
        not_applicable("creating a PID namespace is not permitted here")
    with start(tmp_path, 1, {1: free_addrs(1)[0]}, "unshare", "--pid", "--fork", "--kill-child") as outside:
        outside.wait_for_line("counted to 1")
        (inside,) = Path(f"/proc/{outside.pid}/task/{outside.pid}/children").read_text().split()
        assert Path(f"/proc/{inside}/status").read_text().split("NSpid:")[1].split()[1] == "1"
        os.kill(int(inside), signal.SIGTERM)
        assert "returned in term" in outside.wait_for_end_of_output()
        assert outside.wait(TIMEOUT) == 0


def run_here(directory: Path, main: Any = None, **arguments: Any) -> None:
    """Runs a cluster of one in this process, whose main thread this has to be."""
    run(KeyValue(), nodes={1: free_addrs(1)[0]}, node_id=1, config=quick_config(directory), main=main, **arguments)


@pytest.mark.parametrize("error", [ValueError("mine"), SystemExit("mine"), KeyboardInterrupt("mine")])
def test_what_main_raises_is_raised_once_the_node_has_ended(tmp_path: Path, error: BaseException) -> None:
    rafts = []

    async def main(raft: Raft[KeyValue]) -> None:
        rafts.append(raft)
        raise error

    with pytest.raises(type(error), match="mine"):
        run_here(tmp_path, main)
    assert rafts[0].is_finished()
    run_here(tmp_path, lambda raft: raft.close())  # the directory is free


def test_a_second_ctrl_c_ends_a_program_at_once_that_does_not_end(tmp_path: Path) -> None:
    program = f"""
import asyncio
from support.harness import quick_config
from raftify_ffi import run
from support.state_machines.stores import KeyValue

async def main(raft):
    print("up", flush=True)
    while True:
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            print("no", flush=True)

run(KeyValue(), nodes={{1: {free_addrs(1)[0]!r}}}, node_id=1, config=quick_config(".", request_timeout=600), main=main)
"""
    with Process([sys.executable, "-c", program], tmp_path, environment()) as process:
        process.wait_for_line("up")
        process.interrupt(signal.SIGTERM)
        process.wait_for_line("no")
        process.interrupt(signal.SIGTERM)  # a supervisor may repeat it
        process.interrupt(signal.SIGINT)
        assert process.wait(TIMEOUT) == -signal.SIGINT
        assert "Traceback" not in process.wait_for_end_of_output()


# ---- what cannot be


def test_a_start_that_fails_ends_the_program_with_the_reason(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    one, two = tmp_path / "one", tmp_path / "two"
    one.mkdir()
    two.mkdir()
    with start(one, 1, {1: addr}) as first:
        first.wait_for_line("counted to 1")
        with start(two, 1, {1: addr}) as second:
            said = second.wait_for_end_of_output()
            assert second.wait(TIMEOUT) == 1
    assert re.search(rf"^node 1 did not start: .*{addr}.*stop it or use another port$", said, re.MULTILINE), said
    assert "Traceback" not in said


def test_a_node_that_waits_for_its_own_name_says_so(tmp_path: Path) -> None:
    with start(tmp_path, 1, {1: "nobody.invalid:7001"}) as node:
        node.wait_for_line("is waiting for its own host name, nobody.invalid")
        node.interrupt(signal.SIGINT)
        node.wait_for_line("node 1 is shutting down after SIGINT; press Ctrl-C to exit immediately")
        node.interrupt(signal.SIGINT)
        assert node.wait(TIMEOUT) != 0
