"""The `celery` workload: a prefork worker with two processes runs empty tasks."""

import os
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from cluster import DATA, HERE, START_TIMEOUT, free_ports

from .celery_app import app_for

#: The tasks, and the round trips, in a window of one second. These counts take about that long.
TASKS_PER_SECOND = 500
ROUND_TRIPS_PER_SECOND = 100


class Setup:
    """A broker, a worker, and the application that sends it tasks."""

    def __init__(self, stack: ExitStack, service: str) -> None:
        self._stack, self.name = stack, "raftify_ffi" if service == "raftify" else service
        self._directory = DATA / f"celery-{service}"
        self._directory.mkdir(parents=True)
        if service == "raftify":
            addrs = [f"127.0.0.1:{port}" for port in free_ports(3)]
            peers = ",".join(f"{number}={addr}" for number, addr in enumerate(addrs, 1))
            for number in "123":
                self._start([sys.executable, "-m", "raftify_ffi.cli", "serve", "--id", number, "--peers", peers])
            url = "raftify://{}?node={}&node={}".format(*addrs)
        else:
            (port,) = free_ports(1)
            durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
            self._start(["redis-server", "--bind", "127.0.0.1", "--port", str(port), *durable])
            url = f"redis://127.0.0.1:{port}"
        self._app = stack.enter_context(app_for(url))
        with self._app.connection_for_write() as connection:
            connection.ensure_connection(interval_start=0.2, interval_step=0, timeout=START_TIMEOUT)
        command = [sys.executable, "-m", "celery", "-A", "kit.celery_app", "worker", "--concurrency=2"]
        path = os.pathsep.join([str(HERE), *sys.path])
        self._worker = self._start(command, BENCH_CELERY_URL=url, PYTHONPATH=path, C_FORCE_ROOT="1")
        self._empty = self._app.tasks["empty"]
        self._empty.delay().get(START_TIMEOUT)

    def _start(self, command: list[str], **environment: str) -> subprocess.Popen[bytes]:
        with Path(self._directory, "log").open("a") as log:
            options = {"cwd": self._directory, "env": {**os.environ, **environment}, "start_new_session": True}
            process = self._stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log, **options))
        self._stack.callback(_kill, process)
        return process

    def _send(self, count: int, ignore_result: bool = False) -> Callable[[], object]:
        """Sends tasks, and returns a function that waits for the last one."""
        for _ in range(count - 1):
            self._empty.apply_async(ignore_result=ignore_result)
        last = self._empty.delay()
        return lambda: last.get(START_TIMEOUT)

    def backlog(self, secs: int, ignore_result: bool = False) -> float:
        os.killpg(self._worker.pid, signal.SIGSTOP)
        finish = self._send(count := secs * TASKS_PER_SECOND, ignore_result)
        start = time.perf_counter()
        os.killpg(self._worker.pid, signal.SIGCONT)
        finish()
        return count / (time.perf_counter() - start)

    def stream(self, secs: int) -> float:
        start = time.perf_counter()
        self._send(count := secs * TASKS_PER_SECOND)()
        return count / (time.perf_counter() - start)

    def round_trip(self, secs: int) -> float:
        times = []
        for _ in range(secs * ROUND_TRIPS_PER_SECOND):
            start = time.perf_counter()
            self._send(1)()
            times.append(time.perf_counter() - start)
        return 1000 * statistics.median(times)


FIGURES = {
    "tasks/s from a backlog, results ignored": partial(Setup.backlog, ignore_result=True),
    "tasks/s from a backlog, results stored": Setup.backlog,
    "tasks/s while one client sends them, results stored": Setup.stream,
    "delay().get(), median ms": Setup.round_trip,
}


def _kill(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


def measure(services: list[str], windows: int, secs: int) -> None:
    """Prints the medians of alternating windows. With two services, the last column is the median of their ratios."""
    with ExitStack() as stack:
        setups = [Setup(stack, service) for service in services]
        names = [setup.name for setup in setups] + ["ratio"] * (len(setups) == 2)
        print(f"\nCelery runs empty tasks\n\n| | {' | '.join(names)} |\n|---|{'---:|' * len(names)}")
        for label, figure in FIGURES.items():
            rows = [[figure(setup, secs) for setup in setups] for _ in range(windows)]
            columns = [*zip(*rows), *([[ours / theirs for ours, theirs in rows]] if len(setups) == 2 else [])]
            print(f"| {label} | {' | '.join(f'{statistics.median(one):.2f}' for one in columns)} |", flush=True)
