"""`raftify_cli serve`, `lock` and `elect`, as their users type them."""

import os
import signal
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from raftify_ffi import connect_blocking
from raftify_ffi.cli import _serve
from raftify_ffi.kit import Leases
from raftify_ffi.kit._leases.state import ANY
from support.harness import ProcessCluster, serve
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT
from support.running.cli_runner import raftify_cli
from support.running.processes import CLI, Process, free_ports, run_command

ENVIRONMENT: Mapping[str, str] = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), "PYTHONUNBUFFERED": "1"}


def started(directory: Path, *arguments: str) -> Process:
    return Process([*CLI, *arguments], directory, ENVIRONMENT)


@pytest.fixture
def service(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path, serve()) as cluster:
        yield cluster


@pytest.mark.deep
def test_three_commands_are_a_service_that_goes_on_without_one_of_them(
    service: ProcessCluster, tmp_path: Path, failure: Failure
) -> None:
    addrs = service.addrs
    all_of_them = ",".join(addrs.values())
    done = run_command(
        [*CLI, "lock", all_of_them, "report", "--", "sh", "-c", "echo $RAFTIFY_TOKEN; exit 5"], tmp_path, ENVIRONMENT
    )
    assert (done.returncode, int(done.stdout) > 0, done.stderr) == (5, True, "")
    first = (
        "elect",
        "--value",
        "first",
        all_of_them,
        "mailer",
        "--",
        "sh",
        "-c",
        "echo elected; read line; echo $line",
    )
    second = ("elect", "--value", "second", all_of_them, "mailer", "--", "sh", "-c", "echo elected; exec sleep 60")
    with started(tmp_path, *first) as one:
        one.wait_for_line("elected")
        with started(tmp_path, *second) as other:
            busy = run_command([*CLI, "lock", "--timeout", "0", addrs[1], "none", "true"], tmp_path, ENVIRONMENT)
            assert busy.returncode == 0
            failure.fail_process(service.leader().process)
            assert elected_mailer(all_of_them, tmp_path) == '"first"'
            one.close_input()
            assert one.wait(TIMEOUT) == 0
            other.wait_for_line("elected")
            assert elected_mailer(all_of_them, tmp_path) == '"second"'
            other.interrupt(signal.SIGTERM)
            assert other.wait(TIMEOUT) == 128 + signal.SIGTERM
    for node in [node.process for node in service.running]:
        node.interrupt(signal.SIGINT)
        assert node.wait(TIMEOUT) == 0


def elected_mailer(addrs: str, directory: Path) -> str:
    asked = raftify_cli(directory, "query", "--at", '["leases"]', addrs, "leader", "election/mailer")
    return asked.stdout.strip() or asked.stderr


@pytest.mark.deep
def test_a_program_is_killed_with_all_it_has_started_when_its_lock_is_lost(
    service: ProcessCluster, tmp_path: Path
) -> None:
    addrs = service.addrs
    with started(
        tmp_path, "lock", "--ttl", "3", addrs[1], "report", "--", "sh", "-c", "echo has it; sleep 600; true"
    ) as one:
        one.wait_for_line("has it")
        busy = run_command([*CLI, "lock", "--timeout", "0", addrs[1], "report", "true"], tmp_path, ENVIRONMENT)
        assert (busy.returncode, "lock/report is not available" in busy.stderr) == (7, True)
        with started(tmp_path, "lock", addrs[1], "report", "true") as waits:
            with connect_blocking(addrs[1]) as client:
                while client.at("leases").call(Leases.head, "lock/report", 0) == ANY:
                    time.sleep(0.01)
            waits.interrupt(signal.SIGINT)
            assert waits.wait(TIMEOUT) == 128 + signal.SIGINT
        for node in service.nodes:
            node.pause(settle=False)
        one.wait_for_line("sh was killed")
        one.wait_for_line("lock/report may be lost")
        assert one.wait(TIMEOUT) == 1


@pytest.mark.parametrize("command", ["lock", "queue work"])
@pytest.mark.deep
def test_a_program_is_killed_with_all_it_has_started_when_the_command_is(
    service: ProcessCluster, tmp_path: Path, command: str
) -> None:
    addrs = service.addrs
    if command == "queue work":
        assert raftify_cli(tmp_path, "queue", "put", addrs[1], "report", "a").returncode == 0
    program = ("sh", "-c", "trap '' TERM; echo begins; sleep 600; true")
    with started(tmp_path, *command.split(), addrs[1], "report", "--", *program) as one:
        one.wait_for_line("begins")
        one.kill()  # as `kill -9` does, and this process alone
        # Its output ends when the last process is gone that could write there.
        one.wait_for_end_of_output()


def test_what_a_program_has_left_in_the_background_outlives_the_command(
    service: ProcessCluster, tmp_path: Path
) -> None:
    addrs = service.addrs
    program = ("sh", "-c", "(sleep 2; echo later) & echo now; exit 3")
    with started(tmp_path, "lock", addrs[1], "report", "--", *program) as one:
        one.wait_for_line("now")
        assert one.wait(TIMEOUT) == 3
        one.wait_for_line("later")


@pytest.mark.deep
def test_a_lock_outlives_a_leader_that_hangs(service: ProcessCluster, tmp_path: Path) -> None:
    addrs = service.addrs
    all_of_them = ",".join(addrs.values())
    leader = service.leader()
    with started(
        tmp_path, "lock", "--ttl", "20", all_of_them, "report", "sh", "-c", "echo has it; sleep 24; echo end"
    ) as one:
        one.wait_for_line("has it")
        leader.pause(settle=False)
        one.wait_for_line("end")
        assert one.wait(TIMEOUT) == 0


@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (("lock", "ADDR", "a", "--"), 2, "the program is missing"),
        (("lock", "ADDR", "a", "there-is-none"), 2, "there-is-none: program not found"),
        (("lock", "ADDR", "a", "--timeout", "0", "true"), 2, "options must come before ADDR"),
        (("elect", "ADDR", "a", "true"), 3, "connection refused"),
        (("serve", "--id", "4", "--peers", "1=ADDR"), 1, "node_id: 4 is not one of the nodes"),
        (("serve", "--config", "none.toml"), 2, "none.toml: No such file or directory"),
    ],
)
def test_what_cannot_work_is_said(arguments: tuple[str, ...], code: int, said: str, tmp_path: Path) -> None:
    nobody = f"127.0.0.1:{free_ports(1)[0]}"
    done = run_command([*CLI, *(one.replace("ADDR", nobody) for one in arguments)], tmp_path, ENVIRONMENT)
    assert (done.returncode, said in done.stderr) == (code, True), done.stderr


@pytest.mark.parametrize("node_id", [1, 2])
def test_serve_without_peers_does_not_start_on_the_data_of_a_member(
    node_id: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    peers = f"{node_id}=127.0.0.1:{free_ports(1)[0]}"
    with started(tmp_path, "serve", "--id", str(node_id), "--peers", peers) as node:
        node.wait_for_line("serves at")
    done = run_command([*CLI, "serve"], tmp_path, ENVIRONMENT)
    assert (done.returncode, f"add --id {node_id} --peers {peers};" in done.stderr) == (2, True), done.stderr
    assert os.listdir(tmp_path / "logs") == [f"node-{node_id}"]
    # A node that already has the default address passes. Tests cannot rely on the real default port being free.
    monkeypatch.setattr(_serve, "_DEFAULT_PEERS", peers)
    _serve._check_default_peers(str(tmp_path / "logs"), node_id)


def test_serve_takes_its_id_from_the_file_and_stops_gracefully_on_sighup(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text(f'raft.id = 2\ninitial_peers.2 = "127.0.0.1:{free_ports(1)[0]}"')
    command = ["env", "--default-signal=HUP", *CLI, "serve", "--config", "node.toml"]
    with Process(command, tmp_path, ENVIRONMENT) as node:
        node.wait_for_line("node 2 serves at")
        node.interrupt(signal.SIGHUP)
        node.wait_for_line("node 2 is shutting down after SIGHUP")
        assert node.wait(TIMEOUT) == 0


def test_a_signal_leaves_no_temporary_copy_behind(tmp_path: Path) -> None:
    program = (
        "import signal; from raftify_ffi.cli._temporary import temporary_directory\n"
        "with temporary_directory() as path: open(f'{path}/backup', 'w'); signal.raise_signal(signal.SIGTERM)"
    )
    done = run_command([sys.executable, "-c", program], tmp_path, {**ENVIRONMENT, "TMPDIR": str(tmp_path)})
    assert (done.returncode, [*tmp_path.glob("raftify-*")]) == (-signal.SIGTERM, [])
