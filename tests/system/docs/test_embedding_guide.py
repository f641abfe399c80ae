"""The programs of docs/guides/embedding.md, as written."""

import json
import signal
import urllib.request
from contextlib import ExitStack

import pytest

from support.polling import TIMEOUT
from support.running.doc_examples import blocks_of, workspace_in

GUIDE = {block.directive: block.text for block in blocks_of("guides", "embedding.md")}
PROGRAMS = ("flags.py", "service.py", "join.py", "app.py", "script.py", "daemon.py", "web.py")


@pytest.fixture
def workspace(tmp_path):
    assert set(GUIDE) == {"serve app.py", "serve web.py", "cell", *(f"save {name}" for name in PROGRAMS)}
    made = workspace_in(tmp_path)
    for name in PROGRAMS:
        (tmp_path / name).write_text(made.adapt(GUIDE[f"save {name}"].replace("=Config(", "= Config(")))
    return made


@pytest.mark.prints_traceback("DirectoryInUse")
def test_the_services_hand_over_their_work_and_accept_a_new_node_and_a_web_server(workspace):
    with ExitStack() as stack:
        nodes = {one: stack.enter_context(workspace.start(f"python service.py {one}")) for one in (1, 2, 3)}
        for node in nodes.values():
            node.wait_for_line("ready: {'dark': True}")
        workspace.wait_settled(1, 2, 3)
        stack.enter_context(workspace.start("python join.py")).wait_for_line("4 {'dark': True}")
        for leader_id in (1, 2):
            workspace.wait_settled(1, 2, 3)
            assert workspace.run(f"raftify_cli leader transfer 127.0.0.1:7001 {leader_id}").returncode == 0
            nodes[leader_id].wait_for_line("sending the report")
        first = nodes[1]
        first.wait_for_line("the leader is now 2")
        first.interrupt(signal.SIGINT)
        assert first.wait(TIMEOUT) == 0 and "Traceback" not in first.text()

        serve = GUIDE["serve app.py"]
        stack.enter_context(workspace.start(serve)).wait_for_line("Uvicorn running")
        url, value = workspace.adapt("http://127.0.0.1:8001/flags/beta"), {"users": [1, "ann"]}
        put = urllib.request.Request(
            url, json.dumps(value).encode(), {"Content-Type": "application/json"}, method="PUT"
        )
        with urllib.request.urlopen(put), urllib.request.urlopen(url) as reply:
            assert json.load(reply) == value
        with urllib.request.urlopen(workspace.adapt("http://127.0.0.1:8001/readyz")) as reply:
            assert reply.read() == b"ok"
        with workspace.start(serve) as second:
            second.wait_for_line("connect to it as a client")
            assert second.wait() != 0


def test_the_script(workspace):
    done = workspace.run("python script.py")
    assert (done.stdout, done.stderr) == ("10 True\n", "")


def test_sigterm_stops_the_service_with_a_snapshot(workspace):
    with ExitStack() as stack:
        nodes = [stack.enter_context(workspace.start(f"python service.py {one}")) for one in (1, 2, 3)]
        for node in nodes:
            node.wait_for_line("ready:")
        nodes[0].interrupt(signal.SIGTERM)
        assert nodes[0].wait() == 0
    assert list(workspace.directory.glob("flags-data/node-1/snapshots/*.snapshot"))


def test_sigterm_stops_the_synchronous_program_with_a_snapshot(workspace):
    with workspace.start("python daemon.py") as daemon:
        workspace.wait_settled(1)
        assert workspace.run("raftify_cli call --timeout 120 127.0.0.1:7001 set limit 1").returncode == 0
        daemon.interrupt(signal.SIGTERM)
        assert daemon.wait() == 0
    assert list(workspace.directory.glob("daemon-data/node-1/snapshots/*.snapshot"))


#: Runs the cells in a Jupyter kernel, and prints their output.
NOTEBOOK = """
from jupyter_client.manager import run_kernel

with run_kernel() as kernel:
    for cell in {cells!r}:
        assert kernel.execute_interactive(cell, timeout=60)["content"]["status"] == "ok", cell
"""


def test_a_notebook_runs_its_cells_again(workspace):
    start = workspace.adapt(GUIDE["cell"].replace("=Config(", "= Config("))
    start_async = start.replace("build_blocking", "build") + "await raft.run()"
    cells = [
        start,
        "import numpy; raft.call(Flags.set, 'run', {'loss': numpy.float32(0.5)})",
        "import flags, importlib; Flags = importlib.reload(flags).Flags; print(raft.call(Flags.get, 'run'))",
        start,
        "print(raft.call(Flags.get, 'run'))",
        start_async,
        start_async,
        "print(await raft.call(Flags.get, 'run')); await raft.close()",
    ]
    (workspace.directory / "cells.py").write_text(NOTEBOOK.format(cells=cells))
    done = workspace.run("env IPYTHONDIR=ipython python cells.py")
    assert (done.returncode, done.stdout) == (0, "{'loss': 0.5}\n" * 3), done.stderr
