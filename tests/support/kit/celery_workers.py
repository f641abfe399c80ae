"""Runs Celery's workers and beat for `programs/celery_app.py`."""

import json
import os
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from celery import Celery

from raftify_ffi.contrib.celery._session import _sessions
from support.harness import ProcessCluster, serve
from support.locations import PROGRAMS
from support.running.processes import Process


def app_for(url: str, **settings: object) -> Celery:
    app = Celery(set_as_current=False)
    app.conf.update(broker_transport="raftify_ffi.contrib.celery:Transport", broker_url=url, result_backend=url)
    app.conf.update(settings)
    return app


class CeleryCluster(ProcessCluster):
    """Nodes of `serve`, and the Celery processes that use them."""

    def __init__(self, directory: Path, nodes: int) -> None:
        super().__init__(directory, serve(), nodes)
        self._stack = ExitStack()
        self._stack.callback(_close_sessions)

    def __exit__(self, *error: Any) -> None:
        try:
            self._stack.close()
        finally:
            super().__exit__(*error)

    def celery(self, url: str, *arguments: str, **options: object) -> Process:
        """Starts a `celery` command with these transport options."""
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(PROGRAMS), *sys.path]), "C_FORCE_ROOT": "1"}
        environment.update(TEST_URL=url, TEST_OPTIONS=json.dumps({"lease": 30, **options}))
        process = Process([sys.executable, "-m", "celery", "-A", "celery_app", *arguments], self.directory, environment)
        self._stack.enter_context(process)
        self._stack.callback(process.kill_group)
        return process

    def worker(self, url: str, pool: str, name: str = "worker", lease: float = 30, **options: object) -> Process:
        arguments = ["--pool", pool, "--concurrency=2", "--hostname", name, "--loglevel=info"]
        return self.celery(url, "worker", *arguments, lease=lease, **options)

    def records(self, kind: str) -> Counter[str]:
        """Counts the lines that `celery_app.record` has written."""
        path = self.directory / f"{kind}.txt"
        return Counter(path.read_text().splitlines() if path.exists() else ())

    def open_gate(self, name: str) -> None:
        (self.directory / f"{name}.open").touch()


def _close_sessions() -> None:
    """An application keeps its connections until it exits, but other tests check that the process has none."""
    while _sessions:
        _sessions.popitem()[1].close()
