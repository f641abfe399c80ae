"""Runs nodes of `raftify_cli serve`, and Celery's workers and beat for `programs/celery_app.py`."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from celery import Celery
from polling import eventually
from processes import Process, free_ports

from raftify_ffi import connect_blocking, kit
from raftify_ffi.contrib.celery._session import _sessions

PATIENCE_S = 120.0
_PROGRAMS = Path(__file__).resolve().parent / "programs"


def app_for(url: str, **settings: object) -> Celery:
    app = Celery(set_as_current=False)
    app.conf.update(broker_transport="raftify_ffi.contrib.celery:Transport", broker_url=url, result_backend=url)
    app.conf.update(settings)
    return app


def kill_group(process: Process) -> None:
    """Kills a worker together with its pool."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


class Cluster:
    """Nodes, and the Celery processes that use them."""

    def __init__(self, stack: ExitStack, directory: Path, size: int) -> None:
        self._stack, self._directory = stack, directory
        self.addrs = {number: f"127.0.0.1:{port}" for number, port in enumerate(free_ports(size), 1)}
        self.nodes: dict[int, Process] = {}
        for number in self.addrs:
            self.start_node(number)
        with kit.connect_blocking(self.url()) as shared:
            shared.within(PATIENCE_S).counter("started").add(1)

    def url(self, prefix: str = "", timeout: float = PATIENCE_S) -> str:
        first, *others = self.addrs.values()
        return f"raftify://{first}/{prefix}?timeout={timeout}" + "".join(f"&node={addr}" for addr in others)

    def start_node(self, number: int) -> None:
        peers = ",".join(f"{one}={addr}" for one, addr in self.addrs.items())
        command = [sys.executable, "-m", "raftify_ffi.cli", "serve", "--id", str(number), "--peers", peers]
        self.nodes[number] = self._stack.enter_context(Process(command, self._directory))

    def leader(self) -> int:
        with connect_blocking(self.url()) as client:
            eventually("a leader is elected", lambda: client.status().leader_id, PATIENCE_S)
            return client.status().leader_id or self.leader()

    def celery(self, url: str, *arguments: str, **options: object) -> Process:
        """Starts a `celery` command with these transport options."""
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(_PROGRAMS), *sys.path]), "C_FORCE_ROOT": "1"}
        environment.update(TEST_URL=url, TEST_OPTIONS=json.dumps({"lease": 30, **options}))
        process = Process(
            [sys.executable, "-m", "celery", "-A", "celery_app", *arguments], self._directory, environment
        )
        self._stack.enter_context(process)
        self._stack.callback(kill_group, process)
        return process

    def worker(self, url: str, pool: str, name: str = "worker", lease: float = 30, **options: object) -> Process:
        arguments = ["--pool", pool, "--concurrency=2", "--hostname", name, "--loglevel=info"]
        return self.celery(url, "worker", *arguments, lease=lease, **options)

    def records(self, kind: str) -> Counter[str]:
        """Counts the lines that `celery_app.record` has written."""
        path = self._directory / f"{kind}.txt"
        return Counter(path.read_text().splitlines() if path.exists() else ())

    def open_gate(self, name: str) -> None:
        (self._directory / f"{name}.open").touch()


@contextmanager
def cluster_of(size: int, directory: Path) -> Iterator[Cluster]:
    with ExitStack() as stack:
        cluster = Cluster(stack, directory, size)
        stack.callback(_close_sessions)
        yield cluster


def _close_sessions() -> None:
    """An application keeps its connections until it exits, but other tests check that the process has none."""
    while _sessions:
        _sessions.popitem()[1].close()
