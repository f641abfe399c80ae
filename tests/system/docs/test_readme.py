"""Runs the README and the tutorial. Every fenced block runs as written, except that it gets free
ports and longer deadlines, so that it also passes on a loaded machine.

A comment before a block says how to run it (`<!-- test: ... -->`). A block that no test here knows
how to run is a failure.
"""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from doc_examples import START_TIMEOUT, Block, Workspace, blocks, directed, three_in, workspace_in
from locations import ROOT
from processes import Process, run_command


@pytest.fixture
def workspace(tmp_path: Path) -> Workspace:
    return workspace_in(tmp_path)


@pytest.fixture
def three(workspace: Workspace) -> Iterator[list[Process]]:
    with three_in(workspace) as nodes:
        yield nodes


def test_the_readme_and_the_tutorial_work_in_one_directory(workspace: Workspace) -> None:
    check_that_the_counter_keeps_its_value_across_runs(workspace)
    check_the_kit_commands_against_serve(workspace)
    with three_in(workspace):
        pass


def check_that_the_counter_keeps_its_value_across_runs(workspace: Workspace) -> None:
    (program,) = directed("save counter.py")
    text = program.text.replace("raft.call(", "raft.within(60).call(")
    (workspace.directory / "counter.py").write_text(workspace.adapt(text))
    for expected in ("1\n", "2\n"):
        done = run_command([sys.executable, "counter.py"], workspace.directory, workspace.environment())
        assert (done.returncode, done.stdout) == (0, expected), done.stderr


def check_the_kit_commands_against_serve(workspace: Workspace) -> None:
    (serve,), (commands,) = directed("serve"), directed("run while it serves")
    printed = []
    # --peers moves the node from its default address to a free port.
    with workspace.start(f"{serve.text} --peers 1=127.0.0.1:7001") as node:
        node.wait_for_line("serves at", START_TIMEOUT)
        for line in commands.text.splitlines():
            done = workspace.run(line)
            assert done.returncode == 0, f"{line}\n{done.stderr}"
            printed.append(done.stdout.strip())
    assert printed[1:] == ['"blue"', "only one process runs this at a time"]


def test_the_first_program_runs_in_three_processes_and_outlives_one(workspace: Workspace, three: list[Process]) -> None:
    three[0].kill()
    (block,) = directed("three processes")
    with workspace.start(block.text.splitlines()[0]) as node:
        line = node.wait_for_line("'node-1': 'was here'", START_TIMEOUT)
        for node_id in (1, 2, 3):
            assert f"'node-{node_id}': 'was here'" in line
        node.interrupt(signal.SIGINT)
        assert node.wait(START_TIMEOUT) == 0
    assert "Traceback" not in node.text()


def test_a_fourth_node_says_which_command_makes_it_a_member(workspace: Workspace, three: list[Process]) -> None:
    program = workspace.directory / "kv.py"
    program.write_text(program.read_text().replace("NODES = {", workspace.adapt('NODES = {4: "127.0.0.1:7004", ')))
    (start,), (command,) = directed("a fourth process"), directed("run while the fourth process runs")
    shown = workspace.adapt(command.text)
    with workspace.start(start.text) as node:
        # Any member may be named.
        said = node.wait_for_line("raftify_cli member add", START_TIMEOUT)
        assert re.search(rf"raftify_cli member add \S+ {re.escape(' '.join(shown.split()[-2:]))}\b", said), said
        done = workspace.run(command.text)
        assert done.returncode == 0, done.stderr
        assert "'node-1': 'was here'" in node.wait_for_line("'node-4': 'was here'", START_TIMEOUT)
        alarming = [line for line in node.text().splitlines() if "ERROR" in line or "majority" in line]
        assert alarming == [] and "remove" not in node.text()
        assert node.text().count("member add") == 1 and "node 1: " not in node.text()


def test_the_shell_commands_succeed_while_it_runs(workspace: Workspace, three: list[Process]) -> None:
    (block,) = directed("run while the three processes run")
    for line in block.text.splitlines():
        done = workspace.run(line)
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"


def wrapped(body: str, indent: int) -> str:
    return textwrap.indent(body, " " * indent)


def run_python(workspace: Workspace, text: str) -> None:
    path = workspace.directory / f"block-{time.monotonic_ns()}.py"
    path.write_text(workspace.adapt(text))
    done = run_command([sys.executable, str(path)], workspace.directory, workspace.environment())
    assert done.returncode == 0, f"{text}\n{done.stdout}{done.stderr}"


STORE = "from kv import Store\nfrom raftify_ffi import Config, Raft\n"


@pytest.mark.parametrize("number", range(len(directed("in a node"))))
def test_what_is_shown_inside_a_node_runs_inside_a_node(workspace: Workspace, number: int) -> None:
    body = directed("in a node")[number].text
    run_python(
        workspace,
        "import asyncio\n"
        + STORE
        + "async def main():\n"
        + "    async with Raft.build(1, '127.0.0.1:7001', Store(), Config(log_dir='./one'), None) as raft:\n"
        + "        await raft.wait_for(leader=True, timeout=60)\n"
        + wrapped(body, 8)
        + "asyncio.run(main())\n",
    )


def test_what_is_shown_beside_the_cluster_runs_beside_it(workspace: Workspace, three: list[Process]) -> None:
    for block in directed("in a client"):
        run_python(
            workspace,
            "import asyncio\n" + STORE + "async def main():\n" + wrapped(block.text, 4) + "asyncio.run(main())\n",
        )


def local(text: str) -> str:
    """Replaces the hosts of the guide to certificates by this machine."""
    return re.sub(r"\b10\.0\.0\.\d\b", "127.0.0.1", text)


@pytest.mark.parametrize("way", ["tls init", "openssl"])
def test_the_guide_to_certificates_works_as_written(workspace: Workspace, way: str) -> None:
    found = blocks(ROOT / "docs" / "operations" / "tls.md")
    *ways, shell, program, roles, watch = [
        block for block in found if not block.text.startswith(("audit:", "[tls.roles]"))
    ]
    directives = [*["make certificates"] * 2, "in a node with certificates", *["while it runs"] * 3]
    assert [block.directive for block in (*ways, program, shell, roles, watch)] == directives
    (made,) = [block for block in ways if way in block.text]
    if way == "openssl" and shutil.which("openssl") is None:
        pytest.skip("there is no OpenSSL")

    def run_shell(block: Block) -> None:
        command = ["bash", "-euo", "pipefail", "-c", workspace.adapt(local(block.text))]
        done = run_command(command, workspace.directory, workspace.environment())
        assert done.returncode == 0, f"{block.text}\n{done.stdout}{done.stderr}"

    run_shell(made)
    (workspace.directory / "node.py").write_text(
        "import asyncio\nfrom kv import Store\nstore, nodes = Store(), None\n"
        + "async def main():\n"
        + wrapped(workspace.adapt(local(program.text)), 4)
        + "    async with raft:\n"
        + "        await raft.wait_for(leader=True, timeout=60)\n"
        + "        print('up', flush=True)\n"
        + "        await raft.serve_forever()\n"
        + "asyncio.run(main())\n"
    )
    with Process([sys.executable, "node.py"], workspace.directory, workspace.environment()) as node:
        node.wait_for_line("up", START_TIMEOUT)
        run_shell(shell)
        run_shell(roles)
        if shutil.which("openssl") is not None:
            run_shell(watch)


def test_the_repository_has_the_files_the_readme_speaks_of() -> None:
    for name in ("LICENSE-MIT", "LICENSE-APACHE", "include/raftify.h"):
        assert (ROOT / name).exists(), name
    assert subprocess.run(["make", "-n", "help"], cwd=ROOT, capture_output=True, check=False).returncode == 0
