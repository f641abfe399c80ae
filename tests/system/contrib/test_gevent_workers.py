"""gunicorn's gevent workers and Celery's gevent pool, while the leader fails."""

import http.client
import os
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from celery import group, states

from raftify_ffi import dbapi, kit
from support.client.blocking_clients import no_clients_left
from support.harness import ProcessCluster, serve
from support.kit.celery_workers import CeleryCluster, app_for
from support.locations import PROGRAMS
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT, eventually
from support.running.processes import Process, free_ports

pytest.importorskip("gevent")
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(900)]
ON_CONNECT = "raftify_ffi.contrib.django.db:add_functions"


@contextmanager
def gunicorn(directory: Path, preloads: bool, **variables: str) -> Iterator[int]:
    """Runs one gevent worker, and yields its port."""
    (port,) = free_ports(1)
    command = [sys.executable, "-m", "gunicorn", "gevent_site:wsgi", "-k", "gevent", "-t", "0", f"-b127.0.0.1:{port}"]
    if preloads:
        (directory / "gunicorn.conf.py").write_text("from gevent import monkey\nmonkey.patch_all()\npreload_app = True")
    variables.update(PYTHONPATH=os.pathsep.join([*sys.path, str(PROGRAMS)]))
    variables.update(HOME=str(directory), XDG_RUNTIME_DIR=str(directory))
    with Process(command, directory, {**os.environ, **variables}) as server:
        try:
            server.wait_for_line("Booting worker")
            yield port
            server.interrupt(signal.SIGTERM)
            assert server.wait(TIMEOUT) == 0
            assert "Traceback" not in server.text(), server.text()
        finally:
            server.kill_group()


def get(port: int, path: str, cookies: dict[str, str] | None = None) -> str:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        connection.request("GET", path, headers=cookies or {})
        response = connection.getresponse()
        if cookies is not None and (cookie := response.getheader("Set-Cookie")):
            cookies["Cookie"] = cookie.partition(";")[0]
        return response.read().decode() if response.status == 200 else str(response.status)


@pytest.mark.parametrize("preloads", [False, True])
def test_a_site_survives_failovers_and_timeouts(tmp_path: Path, failure: Failure, preloads: bool) -> None:
    with ExitStack() as stack:
        stack.enter_context(no_clients_left())
        sql = stack.enter_context(ProcessCluster(tmp_path / "sql", serve("--sql", "--on-connect", ON_CONNECT)))
        nodes = stack.enter_context(ProcessCluster(tmp_path, serve()))
        db = stack.enter_context(closing(dbapi.connect(sql.url())))
        cache = stack.enter_context(kit.connect_blocking(nodes.url())).dict("django.cache")
        port = stack.enter_context(gunicorn(tmp_path, preloads, CACHE_URL=nodes.url(), DATABASE_URL=sql.url()))
        threads = stack.enter_context(ThreadPoolExecutor(8))
        browsers: list[dict[str, str]] = [{} for _ in range(8)]
        assert list(threads.map(lambda one: get(port, "/visit", one), browsers)) == ["1"] * 8

        # The only worker answers while one of its greenlets waits for the write lock.
        db.execute("BEGIN IMMEDIATE")
        waiting = threads.submit(get, port, "/write/waiting?timeout=3600")
        eventually("the request has its cache lock", lambda: cache.entry(":1:waiting"))
        assert [get(port, "/ping"), get(port, "/write/impatient?timeout=0.2")] == ["pong", "timeout"]
        db.rollback()
        outcomes = {"waiting": waiting.result()}
        assert outcomes == {"waiting": "committed"}

        sql_leader = sql.leader()
        kit_leader = nodes.leader()
        # The timeouts interrupt every step of a request, before, during and after the failovers.
        timeouts = {f"write{number}": 0.001 * 1.3 ** (number % 30) for number in range(120)}
        writes = {name: threads.submit(get, port, f"/write/{name}?timeout={one}") for name, one in timeouts.items()}
        writes["write40"].result()
        failure.fail_process(sql_leader.process)
        writes["write80"].result()
        failure.fail_process(kit_leader.process)
        outcomes.update({name: write.result() for name, write in writes.items()})

        assert list(threads.map(lambda one: get(port, "/visit", one), browsers)) == ["2"] * 8
        outcomes["last"] = get(port, "/write/last?timeout=3600")
        eventually("every lock is released", lambda: not cache.scan(":1:write") and not cache.entry(":1:impatient"))
        assert cache.get(":1:hits") == 16
        halves = Counter(name for (name,) in db.execute("SELECT name FROM halves"))
        assert set(halves.values()) == {2} and "impatient" not in halves
        assert set(outcomes.values()) == {"committed", "timeout"} and outcomes["last"] == "committed"
        assert {name for name, outcome in outcomes.items() if outcome == "committed"} <= halves.keys()


def test_a_pool_runs_tasks_together_and_frees_the_locks_of_interrupted_ones(tmp_path: Path, failure: Failure) -> None:
    with (
        CeleryCluster(tmp_path, 3) as cluster,
        app_for(url := cluster.url()) as app,
        kit.connect_blocking(url) as shared,
    ):
        worker = cluster.celery(url, "worker", "--pool=gevent", "--concurrency=20", "--loglevel=info")
        meet = app.signature("meet", [20])
        assert group([meet.clone() for _ in range(20)], app=app)().get(TIMEOUT) == ["met"] * 20

        lock = shared.lock("lock", ttl=3600)
        with lock:
            limited = app.send_task("lock", ["limited"], time_limit=2)
            killed, patient = (app.send_task("lock", [name]) for name in ("killed", "patient"))
            eventually("the tasks wait", lambda: len(cluster.records("started")) == 3)
            failure.fail_process(cluster.leader().process)
            killed.revoke(terminate=True)
            for result in (limited, killed):
                eventually("the task ends", lambda result=result: result.state in states.EXCEPTION_STATES)
        assert patient.get(TIMEOUT) == "patient"
        assert cluster.records("locked") == {"patient": 1} and lock.holders() == []
        eventually("the queue is empty", lambda: shared.queue("celery").counts()[:4] == (0, 0, 0, 0))
        worker.interrupt(signal.SIGTERM)
        assert worker.wait(TIMEOUT) == 0
