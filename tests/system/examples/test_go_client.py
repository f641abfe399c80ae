"""The Go client and its example, built from the Python package as their README says."""

import os
import re
import shutil
import sys
from pathlib import Path

import pytest

from support.harness import ProcessCluster, Program, script
from support.infrastructure.example_builds import EXAMPLES, build, go_environment
from support.locations import PROGRAMS
from support.plugins.leader_failures import Failure
from support.running.doc_examples import blocks
from support.running.processes import Process, run_command

pytestmark = [pytest.mark.deep, pytest.mark.xdist_group("go")]

GO_TESTS = PROGRAMS / "client_test.go"


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns the folder with the README's programs, and the tests with the race detector."""
    module = tmp_path_factory.mktemp("client") / "go"
    shutil.copytree(EXAMPLES / "go", module)
    shutil.copy(GO_TESTS, module / "raftify")

    (commands,) = [block.text for block in blocks(module / "README.md") if block.directive == "build"]
    commands += "\ngo test -c -race -tags nopkgconfig -o bin/ ./raftify"
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    build(["sh", "-ec", commands], module, {**go_environment(), "PATH": path, "PKG_CONFIG": "false"})
    return module / "bin"


@pytest.mark.parametrize("name", re.findall(r"^func (Test\w+)", GO_TESTS.read_text(), re.MULTILINE))
def test_the_go_test_passes_without_a_data_race(programs: Path, tmp_path: Path, name: str) -> None:
    with ProcessCluster(tmp_path, script("scripted_node.py"), 1) as cluster:
        command = [str(programs / "raftify.test"), f"-test.run=^{name}$", "-test.timeout=110s"]
        environment = {**os.environ, "NODE_ADDR": cluster[1].addr, "GOMAXPROCS": "4"}
        done = run_command(command, tmp_path, environment)
        assert (done.returncode, done.stdout + done.stderr) == (0, "PASS\n")


def example_accounts(directory: Path) -> Program:
    shutil.copy(EXAMPLES / "programs" / "accounts.py", directory)

    node = (PROGRAMS / "accounts_node.py").read_text()
    (directory / "node.py").write_text(node.replace("support.state_machines.accounts", "accounts"))
    return script(directory / "node.py")


def test_each_deposit_is_applied_once_through_a_failover(programs: Path, tmp_path: Path, failure: Failure) -> None:
    with (
        ProcessCluster(tmp_path, example_accounts(tmp_path), start=False) as cluster,
        Process([str(programs / "deposit"), ",".join(cluster.addrs.values())], tmp_path) as caller,
    ):
        caller.send_line("bob 1000")  # it waits for the cluster's first state
        cluster.start()
        assert caller.read_line() == "bob has 1000, and all have 1000"
        leader = cluster.leader()

        hundred_deposits = "\n".join(["ann 1"] * 100)
        caller.send_line(hundred_deposits)
        caller.wait_for_line("ann has 10,")
        failure.fail_process(leader.process)
        caller.send_line(hundred_deposits)
        caller.close_input()

        assert caller.wait() == 0
        assert caller.output[1:] == [f"ann has {n}, and all have {1000 + n}" for n in range(1, 201)]


def test_balances_beyond_int64_are_exact(programs: Path, tmp_path: Path) -> None:
    amount = 2**63 - 1
    with (
        ProcessCluster(tmp_path, example_accounts(tmp_path), 1) as cluster,
        Process([str(programs / "deposit"), cluster[1].addr], tmp_path) as caller,
    ):
        for balance in (amount, 2 * amount, 3 * amount):
            caller.send_line(f"ann {amount}")
            assert caller.read_line() == f"ann has {balance}, and all have {balance}"

        caller.send_line(f"ann {amount + 1}")
        assert caller.wait() == 1
        assert "out of range" in caller.text()
