"""What an operator is promised: the log in an outage, the status, the replacement of a machine,
probes, and the commands of the operations guides."""

import asyncio
import contextlib
import json
import os
import pty
import re
import select
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftify_ffi.cli._exit import ExitCode
from support.harness import nodes_in_one_loop, one_node, wait_settled
from support.plugins.skips import need
from support.polling import TIMEOUT
from support.running.doc_examples import Workspace, blocks_of, three_in, workspace_in
from support.running.operator_pages import code_of
from support.running.processes import Process, free_ports, run_command
from support.running.terminals import in_terminal
from support.state_machines.stores import KeyValue

PAGE = {block.directive: block.text for block in blocks_of("reference", "cli.md") if block.directive}


@pytest.fixture
def workspace(tmp_path: Path) -> Workspace:
    return workspace_in(tmp_path)


@pytest.fixture
def three(workspace: Workspace) -> Iterator[list[Process]]:
    with three_in(workspace) as nodes:
        yield nodes


def run_line(workspace: Workspace, line: str) -> None:
    done = workspace.run(line)
    assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"


def run_lines(workspace: Workspace, directive: str) -> None:
    for line in code_of(directive).splitlines():
        run_line(workspace, line)


# ---- the log


def test_the_log_says_who_is_gone_who_is_back_and_that_there_is_no_majority(
    workspace: Workspace, three: list[Process]
) -> None:
    one, two, three_ = three
    addrs = {node: workspace.adapt(f"127.0.0.1:700{node}") for node in (1, 2, 3)}
    one.wait_for_output(f"node 3 ({addrs[3]}) is connected")
    three_.kill()
    assert "WARNING" in one.wait_for_line(f"node 3 ({addrs[3]}) is unreachable: ")
    with workspace.start("python kv.py 3") as again:
        one.wait_for_line(f"node 3 ({addrs[3]}) has reconnected")
        again.kill()
        two.kill()
        missing = f"missing 2 at {addrs[2]}, 3 at {addrs[3]}"
        assert "ERROR" in one.wait_for_line(f"no majority: 1 of 3 voters reachable, 2 needed; {missing}")
        with workspace.start("python kv.py 2"):
            one.wait_for_line("there is a majority again: 2 of 3 voters reachable")


# ---- the status


def watching(addr: str) -> list[str]:
    return [sys.executable, "-m", "raftify_ffi.cli", "status", addr, "--watch"]


@pytest.mark.parametrize("key", [b"q", b"\x03"], ids=["q", "Ctrl-C"])
async def test_the_status_is_watched_until_a_key_ends_it(tmp_path: Path, key: bytes) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        command = watching(raft.addr)
        steps = [("1/1 voters up", b"t"), ("node 1 stays the leader: no other voter is up", key)]
        code, written = await asyncio.to_thread(in_terminal, command, tmp_path, steps)
        assert code == 0, written
        assert "leader *" in written and "Traceback" not in written
        done = await asyncio.to_thread(run_command, command, tmp_path)
        assert done.returncode == ExitCode.USAGE and "--watch requires a terminal" in done.stderr
        code, written = await asyncio.to_thread(in_terminal, ["/usr/bin/env", "TERM=dumb", *command], tmp_path, [])
        assert code == ExitCode.USAGE and "a terminal that can move the cursor" in written


async def test_who_watches_the_status_hands_the_leadership_over_with_a_key(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, KeyValue) as rafts:
        first = await wait_settled(rafts)
        others = [raft.node_id for raft in rafts if raft is not first]
        chosen = others[1]
        steps = [
            ("3/3 voters up", b"t"),
            (f"Transfer leadership to which node? {others[0]}, {others[1]}, or t for any", b"\x1b[A"),
            ("transfer cancelled", b"t9"),
            ("transfer cancelled: 9 is not another running voter", b"t%d" % chosen),
            (f"node {chosen} is now the leader", b"tt"),
            (re.compile(b"node [^%d] is now the leader|leadership was transferred" % chosen), b"q"),
        ]
        code, written = await asyncio.to_thread(in_terminal, watching(first.addr), tmp_path, steps)
        assert (code, steps) == (0, []), written
        assert (await wait_settled(rafts)).node_id != chosen


# ---- a machine that is lost


def test_the_commands_of_the_page_run_while_the_cluster_does(workspace: Workspace, three: list[Process]) -> None:
    run_lines(workspace, "while the three processes run")


def test_a_lost_node_is_removed_while_the_others_serve(workspace: Workspace, three: list[Process]) -> None:
    three[2].kill()
    workspace.wait_settled(1, 2)
    run_lines(workspace, "while two of the nodes run")


def test_a_lost_machine_is_replaced_in_one_step_and_refused_when_it_comes_back(workspace: Workspace) -> None:
    (workspace.directory / "node.toml").write_text("tick_interval = 0.2\nrequest_timeout = 60\n")
    peers = "1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003"
    with contextlib.ExitStack() as stack:

        def start(command: str) -> Process:
            return stack.enter_context(workspace.start(f"{command} --config node.toml"))

        three = [start(f"raftify_cli serve --id {node_id} --peers {peers}") for node_id in (1, 2, 3)]
        workspace.wait_settled(1, 2, 3)
        run_line(workspace, "raftify_cli set raftify://127.0.0.1:7001?timeout=60 theme colour blue")
        three[2].kill()
        workspace.wait_settled(1, 2)
        node = start(code_of("the new process").strip())
        node.wait_for_line("raftify_cli member add")
        run_lines(workspace, "while the new process runs")
        node.wait_for_line("serves at")
        assert (
            json.loads(workspace.run("raftify_cli get raftify://127.0.0.1:7004?timeout=60 theme colour").stdout)
            == "blue"
        )
        run_lines(workspace, "while the new process runs")  # a second time, nothing is left to do
        done = workspace.run("raftify_cli member list 127.0.0.1:7001")
        assert [member["id"] for member in json.loads(done.stdout)["members"]] == [1, 2, 4]
        done = workspace.run("raftify_cli member replace 127.0.0.1:7001 9 5 127.0.0.1:7003")
        assert (done.returncode, "node 9 is not a member; the members are 1 at" in done.stderr) == (4, True), (
            done.stderr
        )
        back = start(f"raftify_cli serve --id 3 --peers {peers}")
        back.wait_for_line("node 3 cannot serve: node 3 was removed from its cluster")
        assert back.wait() == 1


@pytest.mark.deep
def test_a_learner_is_in_reserve_and_a_node_moves(workspace: Workspace, three: list[Process]) -> None:
    program = workspace.directory / "kv.py"
    before = program.read_text()
    program.write_text(before.replace("NODES = {", workspace.adapt('NODES = {4: "127.0.0.1:7004", ')))
    with workspace.start("python kv.py 4") as learner:
        learner.wait_for_line("raftify_cli member add")
        run_lines(workspace, "while the learner runs")

        def members() -> dict[int, tuple[str, str]]:
            found = json.loads(workspace.run("raftify_cli member list 127.0.0.1:7001").stdout)["members"]
            return {member["id"]: (member["kind"], member["addr"]) for member in found}

        assert members()[4] == ("learner", workspace.adapt("127.0.0.1:7004"))
    run_line(workspace, "raftify_cli member remove 127.0.0.1:7001 4")
    three[2].interrupt(signal.SIGINT)
    assert three[2].wait(TIMEOUT) == 0
    program.write_text(before.replace(workspace.adapt('3: "127.0.0.1:7003"'), workspace.adapt('3: "127.0.0.1:7004"')))
    with workspace.start("python kv.py 3") as moved:
        run_lines(workspace, "one node has moved")
        assert "'node-1': 'was here'" in moved.wait_for_line("'node-3': 'was here'")
        assert members()[3] == ("voter", workspace.adapt("127.0.0.1:7004"))


@pytest.mark.deep
def test_all_nodes_move_at_once_with_their_data(workspace: Workspace) -> None:
    with three_in(workspace) as nodes:
        for node in nodes:
            node.interrupt(signal.SIGINT)
        for node in nodes:
            assert node.wait(TIMEOUT) == 0
    moved = Workspace(
        workspace.directory, dict(zip(workspace.ports, map(str, free_ports(len(workspace.ports))), strict=True))
    )
    program = workspace.directory / "kv.py"
    text = program.read_text()
    for port in ("7001", "7002", "7003"):
        text = text.replace(f"127.0.0.1:{workspace.ports[port]}", f"127.0.0.1:{moved.ports[port]}")
    program.write_text(text)
    with three_in(moved) as nodes:
        assert "'node-2': 'was here'" in nodes[0].text(), "written before the move"


def test_a_cluster_is_upgraded_one_machine_after_the_other(workspace: Workspace, three: list[Process]) -> None:
    run_lines(workspace, "before an upgrade")
    with contextlib.ExitStack() as upgraded:
        for node_id, node in enumerate(three, start=1):
            node.interrupt(signal.SIGTERM)
            assert node.wait(TIMEOUT) == 0
            again = upgraded.enter_context(workspace.start(f"python kv.py {node_id}"))
            again.wait_for_line(f"'node-{node_id}': 'was here'")
            waits = run_command(
                ["sh", "-c", workspace.adapt(code_of("after each node"))], workspace.directory, workspace.environment()
            )
            assert waits.returncode == 0 and '"healthy": true' in waits.stdout, waits.stderr


# ---- completion in the shell


def completed(shell: str, home: Path, environment: dict[str, str]) -> str:
    """Returns what this shell offers for `raftify_cli memb` and the Tab key."""
    if shell == "bash":
        script = (
            ". ~/.local/share/bash-completion/completions/raftify_cli; COMP_WORDS=(raftify_cli memb); COMP_CWORD=1; "
            '_raftify_cli_completion raftify_cli; echo "${COMPREPLY[@]}"'
        )
        return run_command(["bash", "--norc", "-c", script], home, environment).stdout
    if shell == "fish":
        return run_command(["fish", "-c", "complete -C 'raftify_cli memb'"], home, environment).stdout
    zshrc = home / ".zshrc"
    zshrc.write_text(f"PS1='ready> '\nautoload -U compinit\ncompinit -u\n{zshrc.read_text()}")
    child, terminal = pty.fork()
    if child == 0:
        os.chdir(home)
        os.execvpe("zsh", ["zsh", "-i"], environment)
    written = b""
    try:
        typed = b"raftify_cli memb\t"
        while b"raftify_cli member" not in written:
            assert select.select([terminal], [], [], TIMEOUT)[0], written
            written += os.read(terminal, 1 << 16)
            if typed and b"ready> " in written:
                os.write(terminal, typed)
                typed = b""
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        os.close(terminal)
    return written.decode(errors="replace")


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_the_tab_key_completes_a_command(workspace: Workspace, shell: str) -> None:
    need(shell)
    home = workspace.directory / "home"
    home.mkdir()
    environment = {**workspace.environment(), "HOME": str(home), "TERM": "xterm"}
    for name in ("XDG_CONFIG_HOME", "XDG_DATA_HOME", "ZDOTDIR"):
        environment.pop(name, None)
    done = run_command(["bash", "-euc", PAGE[f"complete {shell}"]], home, environment)
    assert (done.returncode, done.stderr) == (0, "")
    assert "member" in completed(shell, home, environment)


# ---- probes
