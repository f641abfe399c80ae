"""The Flask program of docs/guides/embedding-recipes.md, under each server and through its reload."""

import signal
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from support.polling import TIMEOUT, eventually
from support.running.doc_examples import blocks_of, workspace_in

GUIDE = {block.directive: block.text for block in blocks_of(".", "applications.md", "guides/embedding-recipes.md")}
DEBUG_SERVER, GUNICORN = GUIDE["serve flask_node.py"].splitlines()

#: A request that lasts until the test creates a file.
SLOW_ROUTE = """
    @app.get("/slow")
    def slow():
        import time
        print("the slow request has begun", flush=True)
        while not os.path.exists("finish"):
            time.sleep(0.02)
        raft.call(Store.put, "slow", "1")
        return "finished"

    return app
"""


@pytest.fixture
def workspace(tmp_path):
    made = workspace_in(tmp_path)
    with (tmp_path / "kv.py").open("a") as kv:
        kv.write("NODES = {1: NODES[1]}\n")
    (tmp_path / "service.py").write_text(made.adapt(GUIDE["save service.py"]))
    program = made.adapt(GUIDE["save flask_node.py"])
    (tmp_path / "flask_node.py").write_text(program.replace("\n    return app\n", SLOW_ROUTE))
    return made


def fetch(workspace, path, data=None):
    url = workspace.adapt(f"http://127.0.0.1:8001{path}")
    request = urllib.request.Request(url, data, {"Content-Type": "text/plain"}, method="PUT" if data else "GET")
    with urllib.request.urlopen(request, timeout=TIMEOUT) as reply:
        return reply.read().decode().strip()


def is_ready(workspace):
    try:
        return fetch(workspace, "/readyz") == "ok"
    except urllib.error.HTTPError as error:
        error.close()
        return False


@contextmanager
def during_slow_request(workspace, command):
    """Starts the server, checks its routes, and yields it with the future of a request that is in progress."""
    with ThreadPoolExecutor(1) as pool, workspace.start(command) as server:
        try:
            server.wait_for_line("sending the report")
            eventually("the node is ready", lambda: is_ready(workspace))
            assert fetch(workspace, "/healthz") == "ok"
            assert "raftify_is_leader" in fetch(workspace, "/metrics")
            assert fetch(workspace, "/values/limit", b"10") == "10"

            slow = pool.submit(fetch, workspace, "/slow")
            server.wait_for_line("the slow request has begun")
            yield server, slow
        finally:
            server.kill_group()


def test_the_new_worker_of_gunicorn_waits_for_the_old_one(workspace):
    with during_slow_request(workspace, f"{GUNICORN} --timeout 120 --graceful-timeout 120 --no-control-socket") as (
        server,
        slow,
    ):
        server.interrupt(signal.SIGHUP)
        server.wait_for_line("waiting for gunicorn's old worker")
        (workspace.directory / "finish").touch()
        assert slow.result() == "finished"

        server.wait_for_line("sending the report")
        assert fetch(workspace, "/values/slow") == "1"
        server.interrupt(signal.SIGTERM)
        assert server.wait() == 0
    assert list(workspace.directory.glob("service-data/node-1/snapshots/*.snapshot"))


def test_the_leader_thread_ends_quietly_when_the_node_is_closed(workspace):
    program = """
from flask_node import *

with Raft.build_blocking(1, NODES[1], Store(), config=CONFIG) as raft:
    thread = threading.Thread(target=lead, args=[raft])
    thread.start()
    raft.wait_for(ready=True, timeout=None)
thread.join()
"""
    (workspace.directory / "stop.py").write_text(program)
    done = workspace.run("env NODE_ID=1 python stop.py")
    assert done.returncode == 0 and "Traceback" not in done.stderr


def test_the_debug_server_restarts_its_node_after_an_edit(workspace):
    with during_slow_request(workspace, DEBUG_SERVER) as (server, _):
        (workspace.directory / "flask_node.py").touch()
        server.wait_for_line("sending the report")
        assert fetch(workspace, "/values/limit") == "10"
    assert list(workspace.directory.glob("service-data/node-1/snapshots/*.snapshot"))


@pytest.mark.prints_traceback("DirectoryInUse")
def test_a_node_in_both_processes_of_the_reloader_is_told_the_remedy(workspace):
    with workspace.start("env NODE_ID=1 flask --app flask_node run --debug --port 8001") as server:
        try:
            assert "--no-reload" in server.wait_for_line("Flask's reloader")
        finally:
            server.kill_group()
