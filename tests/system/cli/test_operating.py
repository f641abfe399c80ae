"""What an operator is promised: the log in an outage, the status, the replacement of a machine,
probes, and the commands of the operations guides."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import pty
import select
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cli_runner import status_of, unreachable
from cluster import free_addrs, leader_of, nodes_in_one_loop, one_node, quick_config
from deadlines import times_out
from doc_examples import START_TIMEOUT, Workspace, blocks_of, three_in, workspace_in
from monitoring import wait_for_status
from polling import until
from processes import Process, free_ports, run_command
from skips import need
from stores import KeyValue
from terminals import in_terminal

from raftify_ffi import MembershipError, NoLeader, Raft
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.cli._status import View, look
from raftify_ffi.cli._watch import History, look_later

PAGE = {
    block.directive: block.text
    for block in blocks_of("operations", "monitoring.md", "metrics.md", "membership.md", "upgrading.md")
    + blocks_of("reference", "cli.md")
    if block.directive
}
PATIENCE = 60.0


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
    for line in PAGE[directive].splitlines():
        run_line(workspace, line)


def test_every_block_of_the_page_is_run() -> None:
    shells = {f"complete {shell}" for shell in ("bash", "zsh", "fish")}
    files = {f"save {name}" for name in ("monitored.py", "prometheus.yml", "alerts.yml")}
    running = {"while the three processes run", "the new process", "while the new process runs"}
    assert PAGE.keys() == shells | files | running | {
        "while the learner runs",
        "while two of the nodes run",
        "one node has moved",
        "before an upgrade",
        "after each node",
    }


# ---- the log


def test_the_log_says_who_is_gone_who_is_back_and_that_there_is_no_majority(
    workspace: Workspace, three: list[Process]
) -> None:
    one, two, three_ = three
    addrs = {node: workspace.adapt(f"127.0.0.1:700{node}") for node in (1, 2, 3)}
    three_.kill()
    assert "WARNING" in one.wait_for_line(f"node 3 ({addrs[3]}) is unreachable: ", PATIENCE)
    with workspace.start("python kv.py 3") as again:
        one.wait_for_line(f"node 3 ({addrs[3]}) has reconnected", PATIENCE)
        again.kill()
        two.kill()
        missing = f"missing 2 at {addrs[2]}, 3 at {addrs[3]}"
        assert "ERROR" in one.wait_for_line(f"no majority: 1 of 3 voters reachable, 2 needed; {missing}", PATIENCE)
        with workspace.start("python kv.py 2"):
            one.wait_for_line("there is a majority again: 2 of 3 voters reachable", PATIENCE)


async def test_a_changed_level_of_the_log_counts_while_the_node_runs(
    tmp_path: Path,
) -> None:
    logger, came = logging.getLogger("raftify"), asyncio.Event()
    before = logger.level

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.levelno == logging.DEBUG:
                came.set()

    handler = Handler()
    logger.addHandler(handler)
    try:
        logger.setLevel(logging.ERROR)
        peers = dict(enumerate(free_addrs(2), start=1))
        async with Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path), peers):
            logger.setLevel(logging.DEBUG)
            await came.wait()  # each try to reach node 2 is worth a line
    finally:
        logger.removeHandler(handler)
        logger.setLevel(before)


async def test_a_node_without_a_leader_says_for_whom_it_waits(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(2), start=1))
    async with Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path), peers) as raft:
        reason = f"is waiting for a majority, 2 of 2 voters; start node 2 at {peers[2]}"
        await times_out(lambda timeout: raft.wait_for(leader=True, timeout=timeout), NoLeader, reason)


async def test_initial_members_that_were_given_different_addresses_show_both_lists(tmp_path: Path) -> None:
    one, two = free_addrs(2)
    other = two.replace("127.0.0.1", "localhost")
    async with (
        Raft.build(1, one, KeyValue(), quick_config(tmp_path), {1: one, 2: other}) as first,
        Raft.build(2, two, KeyValue(), quick_config(tmp_path), {1: one, 2: two}),
    ):
        while not (refused := first.status.peers[2].refused):
            await asyncio.sleep(0.05)
        assert (
            f"Node 1 was given 1 at {one}, 2 at {other}" in refused
            or f"Node 2 was given 1 at {one}, 2 at {two}" in refused
        )


# ---- the status


def seen(**seconds: float | None) -> dict[str, Any]:
    """Returns the peers of node 1, which hears from them so many seconds ago."""
    return {
        key[1:]: {"addr": f"n:{key[1:]}", "connected": since is not None and since < 60, "last_seen": since}
        for key, since in seconds.items()
    }


def test_a_process_that_was_stopped_counts_as_not_answering_and_one_behind_a_firewall_as_up() -> None:
    answers = {"n:1": status_of(1, peers=seen(_2=0.1, _3=2.1)), "n:2": status_of(2), "n:3": unreachable("n:3")}
    # The leader was asked again 2 seconds after node 3 was, and has heard nothing from it since.
    assert View(answers, {"n:3": 2.0}).judge()[1].startswith("2/3 voters up")
    answers["n:1"] = status_of(1, peers=seen(_2=0.1, _3=0.2))
    assert View(answers, {"n:3": 2.0}).judge()[1].startswith("3/3 voters up")


def test_a_voter_that_stays_away_comes_with_the_commands_that_replace_and_remove_it() -> None:
    def advice(since: float | None, **more: float) -> list[str]:
        status = status_of(1, peers=seen(_2=0.1, _3=since), **more)
        return list(map(str, View({"n:1": status, "n:3": unreachable("n:3")}).advice()))

    assert advice(30.0) == []
    (text,) = advice(1500.0)
    assert text.startswith("node 3 has been unreachable for 25 minutes")
    assert "raftify_cli member replace n:1 3 NEW-ID NEW-ADDR" in text and "raftify_cli member remove n:1 3" in text
    assert advice(None) == advice(None, uptime=30.0) == [], "nodes that were just started know nothing of the others"
    assert advice(None, uptime=1500.0) == [text]
    wiped = status_of(1, peers=seen(_2=0.1, _3=30.0))
    wiped["peers"]["3"]["refused"] = "node 3 is recorded with a different directory"
    (refused,) = map(str, View({"n:1": wiped, "n:3": unreachable("n:3")}).advice())
    assert refused.startswith("node 3 is refused") and refused.endswith(text.partition(": ")[2])
    useless = {
        f"n:{node}": status_of(node, role=role) for node, role in ((1, "leader"), (2, "follower"), (3, "waiting"))
    }
    summary = "2/3 voters up, tolerates 0 failures; the cluster still serves requests"
    assert View(useless).judge() == (False, summary), "although the leader hears from it"
    (other,) = map(str, View(useless).advice())
    assert other.startswith("node 3 is running, but has no data from its cluster") and other.endswith(
        text.partition(": ")[2]
    )
    lost = status_of(1, role="candidate", leader_id=None, peers=seen(_2=1500.0, _3=1500.0))
    (without,) = map(str, View({"n:1": lost}).advice())
    assert without.startswith("nodes 2, 3 have been unreachable for 25 minutes. Start enough of them for a majority")
    assert without.endswith("raftify_cli recover --help"), "without a majority, no member can be replaced"
    lost["peers"]["2"]["last_seen"] = lost["peers"]["3"]["last_seen"] = 30.0
    assert View({"n:1": lost}).advice() == [], "nobody should begin anew after half a minute"


def test_a_healthy_cluster_says_whose_program_holds_a_version_up_and_whose_language_differs() -> None:
    known = {"1": [1, 2], "2": [1, 2], "3": [1]}
    languages = "nodes 1, 2 run Python 3.11 and node 3 runs Python 3.12"
    leader = status_of(1, versions={"in_force": 1, "since_index": 0, "known": known}, languages=languages)
    answers = {"n:1": leader, "n:2": status_of(2), "n:3": status_of(3)}
    healthy, why = View(answers).judge()
    assert healthy and f"version 2 is waiting for the new application on node 3; {languages}, which may" in why
    leader.update(versions={"in_force": 2, "since_index": 5, "known": known}, languages=None)
    assert View(answers).judge() == (True, "3/3 voters up, tolerates 1 failure; leader 1, term 2")


def test_what_is_watched_has_rates_and_changes() -> None:
    history = History()
    busy = {"commit_index": 1009, "applied_index": 509}
    history.add(View({f"n:{node}": status_of(node) for node in (1, 2, 3)}), 100.0, "a")
    assert (history.committed, history.applied, list(history.changes)) == (None, {}, [])
    history.add(View({"n:1": unreachable("n:1"), "n:2": status_of(2, term=3, leader_id=2, **busy)}), 102.0, "b")
    assert (history.committed, history.applied) == (500.0, {2: 250.0})
    assert list(history.changes) == ["b  node 1 does not answer", "b  node 2 leads in term 3"]
    gone = View({addr: unreachable(addr) for addr in ("n:1", "n:2")}, known={"n:1": 1, "n:2": 2})
    history.add(gone, 103.0, "c")
    assert history.changes[-1] == "c  node 2 does not answer"
    assert gone.verdict().reasons == ["n:1: connection refused", "n:2: connection refused"]


async def test_who_watches_a_cluster_sees_its_members_and_none_that_was_removed(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, KeyValue) as (one, two, three):
        # Only one address was given. The others are asked also when that one is silent.
        first = await look([one.addr], 30.0)
        await one.members.remove(3)
        await two.read()  # it has applied the removal, too
        await three.close()
        after = await look_later([one.addr], first, 30.0, 0)
        assert {two.addr, three.addr} <= after.answers.keys()
        last = await look_later([one.addr], after, 30.0, 0)
        assert last.answers.keys() == {one.addr, two.addr} and last.judge()[0]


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
        first = await leader_of(rafts)
        others = [raft.node_id for raft in rafts if raft is not first]
        chosen = others[1]
        steps = [
            ("3/3 voters up", b"t"),
            (f"Transfer leadership to which node? {others[0]}, {others[1]}, or t for any", b"\x1b[A"),
            ("transfer cancelled", b"t9"),
            ("transfer cancelled: 9 is not another running voter", b"t%d" % chosen),
            (f"node {chosen} is now the leader", b"tt"),
            ("is now the leader", b"q"),
        ]
        code, written = await asyncio.to_thread(in_terminal, watching(first.addr), tmp_path, steps)
        assert (code, steps) == (0, []), written
        assert (await leader_of(rafts)).node_id != chosen


# ---- a machine that is lost


def test_the_commands_of_the_page_run_while_the_cluster_does(workspace: Workspace, three: list[Process]) -> None:
    run_lines(workspace, "while the three processes run")


def test_a_lost_node_is_removed_while_the_others_serve(workspace: Workspace, three: list[Process]) -> None:
    three[2].kill()
    run_lines(workspace, "while two of the nodes run")


def test_a_lost_machine_is_replaced_in_one_step_and_refused_when_it_comes_back(workspace: Workspace) -> None:
    (workspace.directory / "node.toml").write_text("tick_interval = 0.2\nrequest_timeout = 60\n")
    peers = "1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003"
    with contextlib.ExitStack() as stack:

        def start(command: str) -> Process:
            return stack.enter_context(workspace.start(f"{command} --config node.toml"))

        three = [start(f"raftify_cli serve --id {node_id} --peers {peers}") for node_id in (1, 2, 3)]
        for node in three:
            node.wait_for_line("serves at", START_TIMEOUT)
        run_line(workspace, "raftify_cli set raftify://127.0.0.1:7001?timeout=60 theme colour blue")
        three[2].kill()
        node = start(PAGE["the new process"].strip())
        node.wait_for_line("raftify_cli member add", START_TIMEOUT)
        run_lines(workspace, "while the new process runs")
        node.wait_for_line("serves at", START_TIMEOUT)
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
        back.wait_for_line("node 3 cannot serve: node 3 was removed from its cluster", START_TIMEOUT)


@pytest.mark.parametrize("same_address", [False, True], ids=["elsewhere", "at the same address"])
async def test_a_node_joins_in_the_place_of_a_lost_one(tmp_path: Path, same_address: bool) -> None:
    async with nodes_in_one_loop(tmp_path / "old", 3, KeyValue) as rafts:
        await rafts[0].propose(b"a=1")
        leader = await leader_of(rafts)
        lost = next(raft for raft in rafts if raft is not leader)
        await lost.close()
        seeds = [raft.addr for raft in rafts if raft is not lost]
        addr = lost.addr if same_address else free_addrs(1)[0]
        config = quick_config(tmp_path / "new")
        with pytest.raises(MembershipError, match=r"replace=9: no member has this id; the members are \[1, 2, 3\]"):
            await Raft.join_cluster(free_addrs(1)[0], KeyValue(), config, seeds=seeds, replace=9)
        for _ in range(2):  # the same call again makes the same member
            joined = await Raft.join_cluster(addr, KeyValue(), config, seeds=seeds, replace=lost.node_id, timeout=60)
            assert await joined.read(lambda store: store.data) == {"a": "1"}
            voters = {*(raft.node_id for raft in rafts if raft is not lost), joined.node_id}
            assert set(joined.status.voters) == voters and len(voters) == 3
            await joined.close()


async def test_a_node_that_joins_beside_a_lost_one_says_so(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with nodes_in_one_loop(tmp_path / "old", 3, KeyValue) as rafts:
        leader = await leader_of(rafts)
        lost = next(raft for raft in rafts if raft is not leader)
        await lost.close()
        await until(lambda: not leader.status.peers[lost.node_id].connected)
        caplog.set_level(logging.WARNING, "raftify")
        joined = await Raft.join_cluster(
            free_addrs(1)[0], KeyValue(), quick_config(tmp_path / "new"), seeds=[leader.addr], timeout=60
        )
        await joined.close()
        assert f"join_cluster(replace={lost.node_id})" in caplog.text


def test_a_learner_is_in_reserve_and_a_node_moves(workspace: Workspace, three: list[Process]) -> None:
    program = workspace.directory / "kv.py"
    before = program.read_text()
    program.write_text(before.replace("NODES = {", workspace.adapt('NODES = {4: "127.0.0.1:7004", ')))
    with workspace.start("python kv.py 4") as learner:
        learner.wait_for_line("raftify_cli member add", START_TIMEOUT)
        run_lines(workspace, "while the learner runs")

        def members() -> dict[int, tuple[str, str]]:
            found = json.loads(workspace.run("raftify_cli member list 127.0.0.1:7001").stdout)["members"]
            return {member["id"]: (member["kind"], member["addr"]) for member in found}

        assert members()[4] == ("learner", workspace.adapt("127.0.0.1:7004"))
    run_line(workspace, "raftify_cli member remove 127.0.0.1:7001 4")
    three[2].interrupt(signal.SIGINT)
    assert three[2].wait(PATIENCE) == 0
    program.write_text(before.replace(workspace.adapt('3: "127.0.0.1:7003"'), workspace.adapt('3: "127.0.0.1:7004"')))
    with workspace.start("python kv.py 3") as moved:
        run_lines(workspace, "one node has moved")
        assert "'node-1': 'was here'" in moved.wait_for_line("'node-3': 'was here'", START_TIMEOUT)
        assert members()[3] == ("voter", workspace.adapt("127.0.0.1:7004"))


def test_all_nodes_move_at_once_with_their_data(workspace: Workspace) -> None:
    with three_in(workspace) as nodes:
        for node in nodes:
            node.interrupt(signal.SIGINT)
        for node in nodes:
            assert node.wait(PATIENCE) == 0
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
            assert node.wait(PATIENCE) == 0
            again = upgraded.enter_context(workspace.start(f"python kv.py {node_id}"))
            again.wait_for_line(f"'node-{node_id}': 'was here'", START_TIMEOUT)
            waits = run_command(
                ["sh", "-c", workspace.adapt(PAGE["after each node"])], workspace.directory, workspace.environment()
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
            assert select.select([terminal], [], [], PATIENCE)[0], written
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


async def test_the_probes_tell_a_node_that_runs_from_one_that_serves(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(2), start=1))
    async with Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path), peers) as raft:
        assert raft.healthz() == (200, "ok")
        status, text = await raft.readyz(timeout=0.2)
        assert status == 503 and "node 1" in text
        async with Raft.build(2, peers[2], KeyValue(), quick_config(tmp_path), peers):
            assert await raft.readyz(timeout=60) == (200, "ok")
    assert raft.healthz() == (503, "stopped")
    assert (await raft.readyz())[0] == 503


def test_the_web_server_of_the_page_answers_probes_and_metrics(workspace: Workspace) -> None:
    for package in ("fastapi", "uvicorn"):
        pytest.importorskip(package, reason=f"make setup installs {package}")
    (workspace.directory / "monitored.py").write_text(workspace.adapt(PAGE["save monitored.py"]))
    with workspace.start("python monitored.py 1") as server, workspace.start("python kv.py 2"):
        for path, part in (("healthz", "ok"), ("readyz", "ok"), ("metrics", 'raftify_has_leader{node_id="1"} 1')):
            wait_for_status(workspace.adapt("127.0.0.1:8001"), f"/{path}", 200, part)
        server.interrupt(signal.SIGTERM)
        assert server.wait(PATIENCE) == 0
