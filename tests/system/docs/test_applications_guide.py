"""The programs of docs/applications.md and its look-up sections, as written."""

import signal
from contextlib import ExitStack

import pytest

from support.polling import TIMEOUT
from support.restarts.recipe import Page
from support.running.doc_examples import blocks_of, workspace_in

BLOCKS = blocks_of(".", "applications.md", "guides/embedding-recipes.md")
GUIDE = {block.directive: block.text for block in BLOCKS if block.directive}
PROGRAMS = ("shop.py", "app.py", "service.py", "join.py", "script.py", "daemon.py")
EXAMPLE = Page("examples/fastapi/README.md")

#: The blocks that other files run.
ELSEWHERE = {
    "test_fastapi_example.py": {"while app.py runs"},
    "test_deploy.py": {"save web.py", "serve web.py", "save wsgi.py", "serve wsgi.py", "save server.py"},
    "test_flask_guide.py": {"save flask_node.py", "serve flask_node.py"},
    "test_live_page.py": {"save live.py", "serve live.py"},
}


def adapted(workspace, directive):
    return workspace.adapt(GUIDE[directive].replace("=Config(", "= Config("))


@pytest.fixture
def workspace(tmp_path):
    made = workspace_in(tmp_path)
    for name in PROGRAMS:
        (tmp_path / name).write_text(adapted(made, f"save {name}"))
    return made


def test_every_block_is_run_by_a_test():
    here = {"serve app.py", "in service.py", "cell", *(f"save {name}" for name in PROGRAMS)}
    directives = [block.directive for block in BLOCKS if block.language != "text"]
    assert sorted(directives) == sorted(here.union(*ELSEWHERE.values()))


def test_the_fastapi_service_is_the_tested_example():
    for name, text in EXAMPLE.beside("shop.py", "app.py").items():
        assert GUIDE[f"save {name}"] == text, f"copy examples/fastapi/{name} into docs/applications.md"
    for directive in ("serve app.py", "while app.py runs"):
        assert GUIDE[directive] == EXAMPLE.code(directive)


@pytest.mark.deep
@pytest.mark.prints_traceback("DirectoryInUse")
def test_a_second_web_server_for_one_node_is_told_to_be_a_client(workspace):
    for package in ("fastapi", "uvicorn"):
        pytest.importorskip(package)
    serve = GUIDE["serve app.py"].splitlines()[0]
    with workspace.start(serve) as first:
        first.wait_for_line("Uvicorn running")
        with workspace.start(serve) as second:
            second.wait_for_line("connect to it as a client")
            assert second.wait() != 0


def test_the_services_hand_over_their_work_and_accept_a_new_node(workspace):
    service = workspace.directory / "service.py"
    text = service.read_text().replace("async def main", GUIDE["in service.py"] + "async def main")
    service.write_text(text.replace("await lead(raft)", "await asyncio.gather(lead(raft), show_events(raft))"))

    with ExitStack() as stack:
        nodes = {one: stack.enter_context(workspace.start(f"python service.py {one}")) for one in (1, 2, 3)}
        for node in nodes.values():
            node.wait_for_line("ready: {'theme': 'dark'}")
        workspace.wait_settled(1, 2, 3)
        stack.enter_context(workspace.start("python join.py")).wait_for_line("4 dark")
        for leader_id in (1, 2):
            workspace.wait_settled(1, 2, 3)
            assert workspace.run(f"raftify_cli leader transfer 127.0.0.1:7001 {leader_id}").returncode == 0
            nodes[leader_id].wait_for_line("sending the report")
        first = nodes[1]
        first.wait_for_line("the leader is now 2")
        first.interrupt(signal.SIGINT)
        assert first.wait(TIMEOUT) == 0 and "Traceback" not in first.text()


def test_the_script(workspace):
    done = workspace.run("python script.py")
    assert (done.stdout, done.stderr) == ("{'theme': 'dark'} True\n", "")


def test_sigterm_stops_the_service_with_a_snapshot(workspace):
    with ExitStack() as stack:
        nodes = [stack.enter_context(workspace.start(f"python service.py {one}")) for one in (1, 2, 3)]
        for node in nodes:
            node.wait_for_line("ready:")
        nodes[0].interrupt(signal.SIGTERM)
        assert nodes[0].wait() == 0
    assert list(workspace.directory.glob("service-data/node-1/snapshots/*.snapshot"))


def test_sigterm_stops_the_synchronous_program_with_a_snapshot(workspace):
    with workspace.start("python daemon.py") as daemon:
        workspace.wait_settled(1)
        assert workspace.run("raftify_cli call --timeout 120 127.0.0.1:7001 put theme dark").returncode == 0
        daemon.interrupt(signal.SIGTERM)
        assert daemon.wait() == 0
    assert list(workspace.directory.glob("daemon-data/node-1/snapshots/*.snapshot"))


#: A store that takes the numbers which a notebook computes.
JSON_STORE = """
from raftify_ffi import Json, Replicated, command, query

class Store(Replicated):
    values: dict[str, Json]

    def __init__(self) -> None:
        self.values = {}

    @command
    def set(self, name: str, value: Json) -> None:
        self.values[name] = value

    @query
    def get(self, name: str) -> Json:
        return self.values.get(name)
"""

#: Runs the cells in a Jupyter kernel, and prints their output.
NOTEBOOK = """
from jupyter_client.manager import run_kernel

with run_kernel() as kernel:
    for cell in {cells!r}:
        assert kernel.execute_interactive(cell, timeout=60)["content"]["status"] == "ok", cell
"""


def test_a_notebook_runs_its_cells_again(workspace):
    (workspace.directory / "kv.py").write_text(JSON_STORE)
    start = adapted(workspace, "cell")
    start_async = start.replace("build_blocking", "build") + "await raft.run()"
    cells = [
        start,
        "import numpy; raft.call(Store.set, 'run', {'loss': numpy.float32(0.5)})",
        "import kv, importlib; Store = importlib.reload(kv).Store; print(raft.call(Store.get, 'run'))",
        start,
        "print(raft.call(Store.get, 'run'))",
        start_async,
        start_async,
        "print(await raft.call(Store.get, 'run')); await raft.close()",
    ]
    (workspace.directory / "cells.py").write_text(NOTEBOOK.format(cells=cells))
    done = workspace.run("env IPYTHONDIR=ipython python cells.py")
    assert (done.returncode, done.stdout) == (0, "{'loss': 0.5}\n" * 3), done.stderr
