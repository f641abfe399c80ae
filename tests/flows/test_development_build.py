"""A development build names itself, and an optimised one does not."""

import sys

import raftify_ffi
from support.harness import free_addrs
from support.locations import ROOT
from support.running.child_environment import PACKAGE
from support.running.cli_runner import answer, raftify_cli
from support.running.processes import CLI, Process, run_command

#: `make setup` installs a development build in place. The other environments have the wheel.
IS_IN_PLACE = PACKAGE.parent == ROOT


def test_the_version_names_a_development_build(tmp_path):
    note = " (development build)" if IS_IN_PLACE else ""
    assert raftify_cli(tmp_path, "version").stdout == f"{raftify_ffi.__version__}{note}\n"
    assert ("build" in answer(raftify_cli(tmp_path, "version", "-o", "json"))) == IS_IN_PLACE


def test_the_first_log_line_of_a_node_names_a_development_build(tmp_path):
    with Process([*CLI, "serve", "--peers", f"1={free_addrs(1)[0]}"], tmp_path) as node:
        assert ("development build" in node.wait_for_line("")) == IS_IN_PLACE, node.text()


def test_a_benchmark_refuses_a_development_build():
    done = run_command([sys.executable, "run.py", "--help"], ROOT / "benches")
    assert (done.returncode, "development build" in done.stderr) == (int(IS_IN_PLACE), IS_IN_PLACE), done.stderr
