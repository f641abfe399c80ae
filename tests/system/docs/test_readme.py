"""Runs the README and the tutorial. Every fenced block runs as written, except that it gets free
ports and longer deadlines, so that it also passes on a loaded machine. Its output is compared with the page.

A comment before a block says how to run it (`<!-- test: ... -->`). A block that no test here knows
how to run is a failure.
"""

import itertools
import json
import re
import shutil
import signal
import subprocess
import textwrap
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.harness import free_addrs, wait_settled_at
from support.locations import ROOT
from support.polling import TIMEOUT
from support.running.directories import copy_running
from support.running.doc_examples import README, TUTORIAL, Workspace, blocks, directed, three_in, workspace_in
from support.running.processes import Process


@pytest.fixture
def workspace(tmp_path: Path) -> Workspace:
    return workspace_in(tmp_path)


#: What differs between runs, and what replaces it before a comparison.
VARIABLE_OUTPUT = {
    r"^\d{4}-\d\d-\d\d \S+ ": "",
    r"\b(term|count|leader) \d+": r"\1 N",
    r"node \d is the leader": "node N is the leader",
    r"node \d at (\S+) belongs(.*) \1": r"node N at ADDR belongs\2 ADDR",
    r"^\d+ +\d+ +(\w+) +\d+": r"INDEX TERM \1 SIZE",
    r"([ ━─])\1+": r"\1",
}


def normalized(line: str) -> str:
    for pattern, replacement in VARIABLE_OUTPUT.items():
        line = re.sub(pattern, replacement, line)
    return line.strip()


def text_of(directive: str) -> str:
    (block,) = directed(directive)
    return block.text


def output_of(directive: str) -> str:
    """Returns the output that the page shows after the blocks with this directive."""
    pairs = itertools.pairwise(blocks(README) + blocks(TUTORIAL))
    shown = [after.text for block, after in pairs if (block.directive, after.directive) == (directive, "output")]
    assert shown, f"no output follows {directive!r}"
    return "".join(shown)


def expect(workspace: Workspace, process: Process, shown: str, since_line: int = 0) -> None:
    """Waits until the process has printed these lines. Its log and its own output may interleave in any order."""
    expected = Counter(map(normalized, workspace.adapt(shown).splitlines()))
    deadline = time.monotonic() + TIMEOUT
    while missing := expected - Counter(map(normalized, process.output[since_line:])):
        try:
            process.wait_for_line("", deadline - time.monotonic())
        except AssertionError:
            pytest.fail(f"the output lacks {list(missing)}:\n{process.text()}")


def run_until_successful(workspace: Workspace, command: str) -> str:
    """Returns the output of a command. `health`, for example, fails until every node knows of a new leader."""
    deadline = time.monotonic() + TIMEOUT
    while (done := workspace.run(command)).returncode != 0:
        assert time.monotonic() < deadline, f"{command}\n{done.stdout}{done.stderr}"
        time.sleep(0.1)
    return done.stdout


def check_console(workspace: Workspace, directive: str) -> None:
    """Runs each `$` line of a block, and checks that it prints the lines below it."""
    for step in text_of(directive).split("$ ")[1:]:
        command, _, shown = step.partition("\n")
        if re.search("health|member list|debug entries|table scan", command):
            command += " -o table"  # the default in a terminal
        printed = run_until_successful(workspace, command)
        expected = {normalized(line) for line in workspace.adapt(shown).splitlines() if line != "..."}
        assert expected <= set(map(normalized, printed.splitlines())), f"{command}\n{printed}"


def save(workspace: Workspace, name: str) -> None:
    (workspace.directory / name).write_text(workspace.adapt(text_of(f"save {name}")))


def run_client(workspace: Workspace, directive: str) -> str:
    program = text_of(directive).replace("client.call(", "client.within(60).call(").replace('b"7"', 'b"7", timeout=60')
    (workspace.directory / "client.py").write_text(workspace.adapt(program))
    done = workspace.run("python client.py")
    assert done.returncode == 0, done.stderr
    return done.stdout


def wrapped(body: str, indent: int) -> str:
    return textwrap.indent(body, " " * indent)


def test_the_counter_keeps_counting_after_its_leader_is_killed(workspace: Workspace) -> None:
    save(workspace, "counter.py")
    with ExitStack() as stack:
        nodes = {node_id: stack.enter_context(workspace.start(f"python counter.py {node_id}")) for node_id in "123"}
        for node in nodes.values():
            node.wait_for_line(", leader ")
        leader = str(workspace.wait_settled(1, 2, 3))
        nodes.pop(leader).kill()
        for node in nodes.values():
            while node.wait_for_line(", leader ").split()[-1] not in nodes:
                pass
            expect(workspace, node, output_of("save counter.py"))
        counts = [int(count) for node in nodes.values() for count in re.findall(r"count (\d+)", node.text())]
        assert len(counts) == len(set(counts))
        with workspace.start(f"python counter.py {leader}") as restarted:
            assert int(restarted.wait_for_line(", leader ").split()[1].rstrip(",")) > max(counts)
    assert not (workspace.directory / "logs").exists(), "the tutorial needs this directory for its own cluster"


def test_the_counter_keeps_its_own_count_beside_a_running_copy_of_its_directories(workspace: Workspace) -> None:
    save(workspace, "counter.py")
    (workspace.directory / "staging").mkdir()
    staging = workspace_in(workspace.directory / "staging")
    # The copy counts in millions, so any of its writes would show in the original's count.
    program = staging.adapt(text_of("save counter.py")).replace("Counter.add, 1)", "Counter.add, 1_000_000)")
    (staging.directory / "counter.py").write_text(program)

    def next_count(node: Process) -> int:
        return int(node.wait_for_line(", leader ").split()[1].rstrip(","))

    with ExitStack() as stack:
        nodes = [stack.enter_context(workspace.start(f"python counter.py {node_id}")) for node_id in "123"]
        for node in nodes:
            next_count(node)
        workspace.wait_settled(1, 2, 3)
        # As in a snapshot of a disk, nothing is written during the copy.
        for node in nodes:
            node.pause()
        copy_running(workspace.directory / "counter-data", staging.directory / "counter-data")
        for node in nodes:
            node.resume()
        copies = [stack.enter_context(staging.start(f"python counter.py {node_id}")) for node_id in "123"]
        assert all(next_count(copy) > 1_000_000 for copy in copies)
        staging.wait_settled(1, 2, 3)

        workspace.wait_settled(1, 2, 3)
        newest = max(int(count) for node in nodes for count in re.findall(r"count (\d+)", node.text()))
        for node in nodes:
            while (count := next_count(node)) <= newest:
                pass
            assert count < 1_000_000


def test_the_counter_keeps_its_count_when_the_old_directory_of_a_moved_node_starts(workspace: Workspace) -> None:
    save(workspace, "counter.py")
    program = (workspace.directory / "counter.py").read_text()
    (new_addr,) = free_addrs(1)
    (workspace.directory / "moved.py").write_text(
        program.replace(workspace.adapt("127.0.0.1:7003"), new_addr).replace("counter-data", "moved-data")
    )

    def next_count(node: Process) -> int:
        return int(node.wait_for_line(", leader ").split()[1].rstrip(","))

    with ExitStack() as stack:
        first, second, third = (stack.enter_context(workspace.start(f"python counter.py {one}")) for one in "123")
        for node in (first, second, third):
            next_count(node)
        workspace.wait_settled(1, 2, 3)
        for node in (second, third):
            node.kill()
            node.wait(TIMEOUT)
        shutil.copytree(workspace.directory / "counter-data/node-3", workspace.directory / "moved-data/node-3")
        moved = stack.enter_context(workspace.start("python moved.py 3"))
        acknowledged = next_count(moved)

        old = stack.enter_context(workspace.start("python counter.py 3"))
        old.wait_for_output("older copy of its directory")
        assert old.wait(TIMEOUT) != 0
        returned = stack.enter_context(workspace.start("python counter.py 2"))
        assert next_count(returned) > acknowledged
        wait_settled_at([workspace.adapt("127.0.0.1:7001"), workspace.adapt("127.0.0.1:7002"), new_addr])
        nodes = (first, second, third, moved, returned)
        counts = [int(count) for node in nodes for count in re.findall(r"count (\d+)", node.text())]
        assert len(counts) == len(set(counts))


def test_the_counter_reports_a_lost_majority_and_resumes(workspace: Workspace) -> None:
    program = workspace.adapt(text_of("save counter.py")).replace("request_timeout=60", "request_timeout=3")
    (workspace.directory / "counter.py").write_text(program)
    with ExitStack() as stack:
        last, *others = (stack.enter_context(workspace.start(f"python counter.py {node_id}")) for node_id in "123")
        last.wait_for_line(", leader ")
        workspace.wait_settled(1, 2, 3)
        for node in others:
            node.kill()
        last.wait_for_line("cannot count: ")
        stack.enter_context(workspace.start("python counter.py 2"))
        last.wait_for_line(", leader ")


def test_the_byte_level_store_answers_a_client_and_restores_its_snapshot(workspace: Workspace) -> None:
    save(workspace, "total.py")
    with workspace.start("python total.py") as node:
        node.wait_for_line("serves at")
        assert run_client(workspace, "call total.py") == text_of("call total.py").rpartition("# ")[2]
        check_console(workspace, "inspect total.py")
        run_until_successful(workspace, "raftify_cli snapshot create 127.0.0.1:7004")
    with workspace.start("python total.py") as node:
        node.wait_for_line("serves at")
        assert run_client(workspace, "call total.py") == "b'14'\n"


def test_each_step_of_the_tutorial_prints_what_it_shows(workspace: Workspace) -> None:
    program = workspace.directory / "kv.py"
    with three_in(workspace) as nodes, ExitStack() as stack:
        log, _, contents = output_of("three processes").rstrip().rpartition("\n")
        expect(workspace, nodes[0], log)
        # Only the node that wrote last is certain to print all three keys.
        assert normalized(contents) in [normalized(line) for node in nodes for line in node.output]

        run_until_successful(workspace, "raftify_cli leader transfer 127.0.0.1:7001 3")  # the leader on the page
        workspace.wait_settled(1, 2, 3)
        check_console(workspace, "inspect the cluster")
        check_console(workspace, "inspect the log")

        term = json.loads(run_until_successful(workspace, "raftify_cli debug node 127.0.0.1:7001"))["term"]
        nodes[1].wait_for_output(f"is the leader in term {term}")
        lines_before = len(nodes[1].output)
        nodes[0].kill()
        expect(workspace, nodes[1], text_of("output after the kill"), since_line=lines_before)
        check_console(workspace, "write without node 1")
        with workspace.start("python kv.py 1") as node:
            expect(workspace, node, text_of("output after the restart"))
            stop(node)

        # A terminal shows each line as it is printed, but a pipe needs a flush.
        added = workspace.adapt("".join(block.text for block in directed("in a node"))) + "sys.stdout.flush()\n"
        program.write_text(program.read_text().replace("\n\nif __name__", wrapped(added, 4) + "\n\nif __name__"))
        with workspace.start("python kv.py 1") as node:
            expect(workspace, node, output_of("in a node"))
            assert run_client(workspace, "in a client") == output_of("in a client")
            stop(node)

        program.write_text(program.read_text().replace("    @query", text_of("a new command") + "\n    @query"))
        stack.enter_context(workspace.start("python kv.py 1")).wait_for_line("ProposalTooLarge")
        for node_id, old in enumerate(nodes[1:], 2):
            stop(old)
            stack.enter_context(workspace.start(f"python kv.py {node_id}")).wait_for_line("ProposalTooLarge")
        check_console(workspace, "call the new command")
        check_adding_a_node(workspace)


def stop(node: Process) -> None:
    node.interrupt(signal.SIGINT)
    assert node.wait(TIMEOUT) == 0


def check_adding_a_node(workspace: Workspace) -> None:
    program = workspace.directory / "kv.py"
    program.write_text(program.read_text().replace("NODES = {", workspace.adapt('NODES = {4: "127.0.0.1:7004", ')))
    with workspace.start(text_of("a fourth process")) as node:
        expect(workspace, node, output_of("a fourth process"))
        check_console(workspace, "run while the fourth process runs")
        expect(workspace, node, output_of("run while the fourth process runs"))
        alarming = [line for line in node.output if "ERROR" in line or "majority" in line]
        assert alarming == [] and "remove" not in node.text()
        assert node.text().count("member add") == 1 and "node 1: " not in node.text()


def test_the_repository_has_the_files_the_readme_speaks_of() -> None:
    for name in ("LICENSE-MIT", "LICENSE-APACHE", "include/raftify.h"):
        assert (ROOT / name).exists(), name
    assert subprocess.run(["make", "-n", "help"], cwd=ROOT, capture_output=True, check=False).returncode == 0
