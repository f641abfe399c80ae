"""The commands of docs/maintain.md for data, backups and recovery, run as written, but with free ports: on a cluster of
processes that are stopped and killed."""

import json
import re
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from support.polling import TIMEOUT, eventually
from support.running.doc_examples import Workspace, three_in, workspace_in
from support.running.operator_pages import code_of
from support.running.processes import run_command


@pytest.fixture
def workspace(tmp_path: Path) -> Workspace:
    return workspace_in(tmp_path)


def run(workspace: Workspace, commands: str) -> str:
    done = run_command(["sh", "-ec", workspace.adapt(commands)], workspace.directory, workspace.environment())
    assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}"
    return done.stdout


def put(workspace: Workspace, key: str, value: str) -> None:
    run(workspace, f"raftify_cli call --timeout {TIMEOUT} 127.0.0.1:7001,127.0.0.1:7002 put {key} {value}")


def test_a_backup_brings_back_the_data_of_its_moment(workspace: Workspace) -> None:
    with three_until_stopped(workspace):
        put(workspace, "colour", "red")
        run(workspace, code_of("while the nodes run"))
        run(workspace, code_of("check a running node's directory"))
        put(workspace, "colour", "blue")
    (backup,) = workspace.directory.glob("cluster-*.snapshot")
    backup.rename(workspace.directory / "cluster.snapshot")
    run(workspace, code_of("after all nodes have ended"))
    with three_in(workspace) as nodes:
        assert "'colour': 'red'" in nodes[0].text()


def contents(workspace: Workspace) -> dict[str, str]:
    return json.loads(run(workspace, f"raftify_cli call --timeout {TIMEOUT} 127.0.0.1:7001 contents"))


@pytest.mark.deep
def test_rows_are_shown_repaired_and_brought_back_from_a_backup(workspace: Workspace) -> None:
    with three_in(workspace):
        put(workspace, "colour", "red")
        before = contents(workspace)
        run(workspace, "raftify_cli snapshot save 127.0.0.1:7001 cluster.snapshot")
        assert run(workspace, code_of("look at the data")).count("was here") == 1 + 3

        run(workspace, code_of("repair a row"))
        assert contents(workspace) == {"colour": "green", "node-1": "was here", "node-2": "was here"}

        put(workspace, "shape", "round")
        run(workspace, code_of("export and import"))
        assert contents(workspace) == {**before, "shape": "round"}
    assert "green" in (workspace.directory / "all.jsonl").read_text()


SECRET = "a-value-that-must-be-erased"

#: Overwrites the secret, gets it as the result, and exits without closing its session.
CRASHING_CLIENT = f"""
import os
from kv import NODES, Store
from raftify_ffi import connect_blocking

client = connect_blocking(*NODES.values())
client.within({TIMEOUT}).call(Store.put, "secret", "erased")
os._exit(0)
"""


@contextmanager
def three_until_stopped(workspace: Workspace) -> Iterator[None]:
    with three_in(workspace) as nodes:
        yield
        for node in nodes:
            node.interrupt(signal.SIGINT)
        for node in nodes:
            assert node.wait(TIMEOUT) == 0


def has_secret(path: Path) -> bool:
    files = [file for file in (path, *path.rglob("*")) if file.is_file()]
    assert files
    return any(SECRET.encode() in file.read_bytes() for file in files)


def test_erase_removes_a_value_that_was_returned_to_a_crashed_client(workspace: Workspace) -> None:
    (workspace.directory / "client.py").write_text(CRASHING_CLIENT)
    with three_in(workspace):
        put(workspace, "secret", SECRET)
        run(workspace, "python client.py")
        run(workspace, "raftify_cli snapshot save 127.0.0.1:7001 earlier.snapshot")
        assert has_secret(workspace.directory / "earlier.snapshot")
        assert has_secret(workspace.directory / "logs")

        assert "on nodes 1, 2, 3" in run(workspace, code_of("erase deleted data"))
        run(workspace, "raftify_cli snapshot save 127.0.0.1:7001 later.snapshot")
        assert contents(workspace)["secret"] == "erased"
    assert not has_secret(workspace.directory / "later.snapshot")
    assert not has_secret(workspace.directory / "logs")


def test_a_staging_copy_has_the_data_and_leaves_the_original_alone(workspace: Workspace) -> None:
    with three_in(workspace):
        put(workspace, "colour", "red")
        run(workspace, code_of("beside the running cluster"))
        program = (workspace.directory / "kv.py").read_text()
        nodes = workspace.with_free_ports('NODES = {1: "127.0.0.1:7004"}')
        program = re.sub("NODES = .*", nodes, program).replace('log_dir="logs"', 'log_dir="staging"')
        (workspace.directory / "staging_kv.py").write_text(program)
        with workspace.start("python staging_kv.py 1") as staging:
            staging.wait_for_line("'colour': 'red'")
            run(workspace, f"raftify_cli call --timeout {TIMEOUT} 127.0.0.1:7004 put colour blue")
            assert "red" in run(workspace, f"raftify_cli call --timeout {TIMEOUT} 127.0.0.1:7001 contents")


def test_a_cluster_goes_on_after_two_of_three_killed_machines_are_lost_for_good(workspace: Workspace) -> None:
    with three_in(workspace) as nodes:
        put(workspace, "colour", "red")

        def indexes() -> dict[int, int]:
            found: dict[str, Any] = json.loads(run(workspace, "raftify_cli status 127.0.0.1:7001"))
            return {node["node_id"]: node["last_index"] for node in found["nodes"]}

        eventually("node 1 has it, too", lambda: len(set(indexes().values())) == 1)
        for node in nodes:
            node.kill()
    for lost in ("node-2", "node-3"):
        shutil.rmtree(workspace.directory / "logs" / lost)
    run(workspace, code_of("after a majority was lost").strip() + " --yes")
    run(workspace, code_of("after the recovery"))
    with three_in(workspace) as nodes:
        assert "'colour': 'red'" in nodes[0].text()
