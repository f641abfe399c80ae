"""The key-value store in each language: built as its README says against the installed library, run
as three processes, and killed with kill -9."""

import json
import os
import shutil
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from support.harness import free_addrs, remote
from support.infrastructure.example_builds import build, built, c_shared, c_static, cpp, go, java, node
from support.locations import PROGRAMS, ROOT
from support.plugins.skips import need
from support.polling import TIMEOUT
from support.restarts.inventory import key_value_store
from support.restarts.recipe import running
from support.restarts.scenario import check_restarts
from support.running.example_clusters import Cluster, Program, is_answer, is_ok
from support.running.processes import Process, free_ports, run_command

pytestmark = pytest.mark.deep


def in_one_process(make: Callable[[Path], Program]) -> Any:
    """Runs all tests of a program in one process, so that it is built once. The static library is
    built in the process of everything else that cargo builds, because they would wait for each other.
    """
    group = "cargo" if make is c_static else make.__name__
    return pytest.param(make, marks=pytest.mark.xdist_group(group), id=make.__name__)


@pytest.fixture(scope="module", params=map(in_one_process, [c_static, c_shared, cpp, go, java, node]))
def program(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Program:
    return built(request.param, tmp_path_factory)


@pytest.fixture
def cluster(program: Program, tmp_path: Path) -> Iterator[Cluster]:
    with Cluster([program] * 3, tmp_path) as cluster:
        yield cluster


def test_data_survives_kill_9_of_the_leader_and_the_killed_node_catches_up(cluster: Cluster) -> None:
    cluster.ask_until(1, "put first one value with blanks", is_ok)
    for i in range(30):
        cluster.ask_until(1 + i % 3, f"put key{i} {i}", is_ok)
    assert is_ok(cluster.ask(2, "del key7"))
    for node_id in (1, 2, 3):
        assert cluster.ask(node_id, "get key29") == "value 29"
        assert cluster.ask(node_id, "get key7") == "none"

    leader = cluster.leader().id
    cluster[leader].kill()
    left = [node.id for node in cluster.running]
    cluster.ask_until(left[0], "get key0", lambda answer: answer == "value 0")
    assert json.loads(cluster.ask(left[0], "status"))["leader_id"] in left
    for i in (i for i in range(30) if i != 7):
        assert cluster.ask_until(left[i % 2], f"get key{i}", is_answer) == f"value {i}"
    cluster.ask_until(left[1], "put after kill", is_ok)

    cluster[leader].start()
    assert cluster.ask_until(leader, "get after", is_answer) == "value kill"
    assert cluster.ask(leader, "get first") == "value one value with blanks"

    # All nodes are killed at once, and all the data is still there.
    cluster.kill()
    cluster.start()
    assert cluster.ask_until(3, "get after", is_answer) == "value kill"
    assert cluster.ask(3, "get key7") == "none"


def test_the_cluster_restarts_with_its_data_and_members(program: Program, tmp_path: Path) -> None:
    variables = [f"{name}={value}" for name, value in program.environment.items()]
    recipe = key_value_store(["env", *variables, *program.command])
    with running(recipe, tmp_path) as nodes:
        check_restarts(nodes, recipe.increment)


def test_a_command_that_makes_no_sense_fails_alone_and_a_snapshot_brings_the_state_back(cluster: Cluster) -> None:
    """`raftify_cli` sends requests that the clients of these programs never send."""

    def cli(*arguments: str) -> tuple[int, str]:
        members = ",".join(cluster.addrs.values())
        command = [sys.executable, "-m", "raftify_ffi.cli", *arguments, members, "--timeout", str(TIMEOUT / 2)]
        done = run_command(command, cluster.directory, timeout=TIMEOUT)
        return done.returncode, done.stdout + done.stderr

    cluster.ask_until(1, "put before the snapshot", is_ok)
    cluster.ask_until(1, "put gone the snapshot", is_ok)
    status, said = cli("propose", "--data", "neither put nor del")
    assert (status != 0, "malformed command" in said) == (True, True), said
    leader = cluster.leader().id
    status, said = cli("snapshot", "create")
    assert status == 0, said
    cluster.ask_until(leader, "put after the snapshot", is_ok)
    cluster.ask_until(leader, "del gone", is_ok)

    cluster.kill()
    cluster.start()
    expected = {"before": "value the snapshot", "after": "value the snapshot", "gone": "none"}
    for key, answer in expected.items():
        assert cluster.ask_until(leader, f"get {key}", is_answer) == answer


def test_a_64_bit_node_id_is_exact_in_the_status(cluster: Cluster) -> None:
    node_id = 2**62 + 1
    with remote.connect(cluster.addrs.values(), None) as client:
        client.members.add(node_id, free_addrs(1)[0], learner=True, timeout=TIMEOUT)

    status = cluster.ask_until(1, "status", lambda answer: bool(json.loads(answer)["learners"]))
    assert [int(learner) for learner in json.loads(status)["learners"]] == [node_id]


def peak_memory(process: Process) -> int:
    """Returns the peak memory in bytes."""
    lines = Path(f"/proc/{process.pid}/status").read_text().splitlines()
    return 1024 * next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:"))


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="reads the memory of a process from /proc")
def test_a_client_that_takes_no_answers_fills_no_memory_and_gets_all_of_them_later(cluster: Cluster) -> None:
    value, asked = "v" * 60_000, 3000
    cluster.ask_until(1, f"put large {value}", is_ok)
    before = peak_memory(cluster[1].process)
    with (
        socket.create_connection(("127.0.0.1", cluster.ports[1]), timeout=TIMEOUT) as lazy,
        socket.create_connection(("127.0.0.1", cluster.ports[1]), timeout=TIMEOUT) as other,
    ):
        lazy.sendall(b"get large\n" * asked)
        lazy.shutdown(socket.SHUT_WR)
        # Each of these requests takes the program through its loop, where it could serve the lazy
        # client just as often.
        with other.makefile("r", encoding="utf-8") as answers:
            for _ in range(asked):
                other.sendall(b"get nothing\n")
                assert answers.readline() == "none\n"
        assert peak_memory(cluster[1].process) - before < asked * len(value) // 4
        with lazy.makefile("r", encoding="utf-8") as answers:
            assert [len(line) for line in answers] == [len(f"value {value}\n")] * asked


def test_wrong_requests_are_answered_and_a_signal_closes_a_node_in_order(cluster: Cluster) -> None:
    for request in ("", "put", "put x", "get", "get a b", "frob x", "status now", "put a b\0c", "\0"):
        assert cluster.ask(1, request).startswith("error use:"), request
    cluster.ask_until(1, "put a 1", is_ok)
    # Many requests in one packet are answered in order.
    with socket.create_connection(("127.0.0.1", cluster.ports[2]), timeout=TIMEOUT) as s:
        s.sendall(b"put a 2\nget a\nput a 3\nget a\nget b\n")
        with s.makefile("r", encoding="utf-8") as answers:
            said = [answers.readline().split()[0:2] for _ in range(5)]
    assert [words[0] for words in said] == ["ok", "value", "ok", "value", "none"]
    assert (said[1], said[3]) == (["value", "2"], ["value", "3"])
    for node_id in (1, 2, 3):
        cluster[node_id].process.interrupt(signal.SIGTERM)
    for node_id in (1, 2, 3):
        assert cluster[node_id].process.wait(TIMEOUT) == 0


def test_without_a_majority_a_request_ends_with_what_became_of_it(cluster: Cluster) -> None:
    cluster.ask_until(1, "put a 1", is_ok)
    cluster[1].kill()
    cluster[2].kill()
    word, name, facts = cluster.ask(3, "put a 2").split(" ", 2)
    told = json.loads(facts)
    assert (word, name) == ("error", told["name"])
    # The remaining leader may have the command in its log, and it is not certain whether it stays
    # there.
    assert told["committed"] in (None, False) and told["message"]


def test_a_start_that_cannot_work_says_why_and_what_to_do(program: Program, tmp_path: Path) -> None:
    def start(*arguments: str) -> tuple[int, str]:
        done = run_command(
            [*program.command, *arguments], tmp_path, {**os.environ, **program.environment}, timeout=TIMEOUT
        )
        assert done.stdout == ""
        return done.returncode, done.stderr

    clients, own, other = free_ports(3)
    member = f"1=127.0.0.1:{own}"
    for arguments, reason in [
        ((), "ID DIRECTORY PORT ID=HOST:PORT"),
        (("1", "data", str(clients), "nobody"), "nobody"),
        (("2", "data", str(clients), member), "node 2"),
        (("one", "data", str(clients), member), "one"),
        (("1", "data", "99999", member), "99999"),
    ]:
        status, said = start(*arguments)
        assert (status, reason in said) == (2, True), (arguments, status, said)
    assert not (tmp_path / "data").exists()

    status, said = start("1", "data", str(clients), member, f"1=127.0.0.1:{other}")
    assert status != 0, said
    for port in (clients, own):
        with socket.create_server(("127.0.0.1", port)):
            status, said = start("1", "data", str(clients), member)
        assert (status, str(port) in said) == (1, True), (port, status, said)


@pytest.fixture(scope="module")
def three_languages(tmp_path_factory: pytest.TempPathFactory) -> list[Program]:
    return [built(make, tmp_path_factory) for make in (c_shared, go, node)]


@pytest.mark.xdist_group("node")
def test_programs_in_three_languages_are_one_cluster(three_languages: list[Program], tmp_path: Path) -> None:
    with Cluster(three_languages, tmp_path) as cluster:
        test_data_survives_kill_9_of_the_leader_and_the_killed_node_catches_up(cluster)


@pytest.mark.parametrize("program", [in_one_process(node)], indirect=True)
def test_a_snapshot_in_node_is_of_one_moment_also_where_the_machine_hands_out_its_own_memory(
    program: Program, tmp_path: Path
) -> None:
    beside = Path(program.command[1]).parent
    shutil.copy(PROGRAMS / "live_snapshot.mjs", beside)
    command = ["node", str(beside / "live_snapshot.mjs"), str(tmp_path), f"127.0.0.1:{free_ports(1)[0]}"]
    done = run_command(command, tmp_path, {**os.environ, **program.environment}, timeout=TIMEOUT)
    assert done.stdout == "as acknowledged\n", done.stdout + done.stderr


ACCOUNTS = """
import asyncio, re, sys
from pathlib import Path

text = Path(sys.argv[1]).read_text()
exec(re.search(r"```py\\n(.*?)async def main", text, re.DOTALL)[1], globals())

async def main() -> None:
    async with Raft.build(1, sys.argv[2], Accounts()) as raft:
        await raft.call(Accounts.total)  # then the cluster has its first state
        print("serves", flush=True)
        await asyncio.sleep(3600)

asyncio.run(main())
"""


@pytest.mark.parametrize("program", [in_one_process(node)], indirect=True)
def test_a_program_in_node_calls_a_python_class_by_the_names_of_its_methods(program: Program, tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def call(*arguments: str) -> tuple[int, str]:
        command = ["node", str(Path(program.command[1]).with_name("call.js")), address, *arguments]
        done = run_command(command, tmp_path, {**os.environ, **program.environment}, timeout=TIMEOUT)
        return done.returncode, (done.stdout + done.stderr).rstrip()

    (tmp_path / "accounts.py").write_text(ACCOUNTS)
    guide = ROOT / "docs" / "guides" / "deterministic-classes.md"
    with Process([sys.executable, "accounts.py", str(guide), address], tmp_path) as cluster:
        cluster.wait_for_line("serves")
        assert call("deposit", "who=ann", "amount=30") == (0, "30")
        assert call("withdraw", "who=ann", "amount=10") == (0, "20")
        assert call("total") == (0, "20")
        status, said = call("withdraw", "who=ann", "amount=100")
        assert (status, "not enough money" in said) == (1, True), said
        assert call("steal") == (1, "Accounts has no steal; it has deposit, withdraw, total")


def test_the_cpp_header_compiles_as_cpp17(tmp_path: Path) -> None:
    """The example is C++23, but programs written against earlier releases are C++17."""
    need("c++")
    (tmp_path / "old.cpp").write_text("#include <raftify.hpp>\n")
    flags = ["-std=c++17", "-Wall", "-Wextra", "-Wpedantic", "-Werror", f"-I{ROOT / 'include'}"]
    build(["c++", *flags, "-c", "old.cpp"], tmp_path)
