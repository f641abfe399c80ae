"""Signals sent to `raftify_cli lock`, `elect` and `queue work`."""

import signal
import sys
from pathlib import Path

import pytest

from raftify_ffi import kit
from support.harness import ProcessCluster, serve
from support.polling import TIMEOUT
from support.running.processes import CLI, Process

#: Prints each signal, and exits with the code in its argument once the file `finish` exists.
PROGRAM = """
import os, signal, sys, time
for name in ("SIGINT", "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2"):
    signal.signal(getattr(signal, name), lambda *_, name=name: os.write(1, f"got {name}\\n".encode()))
os.write(1, b"started\\n")
while not os.path.exists("finish"):
    time.sleep(0.01)
sys.exit(int(sys.argv[1]))
"""

pytestmark = pytest.mark.xdist_group("kit_cli_signals")


@pytest.fixture
def addr(kit_node) -> str:
    return kit_node[1].addr


def supervise(directory: Path, *words: str, code: int = 0) -> Process:
    return Process([*CLI, *words, "--", sys.executable, "-S", "-c", PROGRAM, str(code)], directory)


def forward(process: Process, *signals: signal.Signals) -> None:
    process.wait_for_line("started")
    for number in signals:
        process.interrupt(number)
        process.wait_for_line(f"got {number.name}")


@pytest.mark.parametrize("command", ["lock", "elect"])
def test_signals_reach_the_program_which_decides_when_to_exit(addr: str, tmp_path: Path, command: str) -> None:
    with supervise(tmp_path, command, addr, "signals", code=9) as process:
        forward(process, signal.SIGUSR1, signal.SIGUSR2, signal.SIGTERM)
        (tmp_path / "finish").touch()
        assert process.wait(TIMEOUT) == 9


@pytest.mark.parametrize("code", [0, 1])
def test_a_worker_lets_its_job_finish_after_sigterm_and_takes_no_other(addr: str, tmp_path: Path, code: int) -> None:
    with kit.connect_blocking(addr) as shared:
        queue = shared.queue(f"exit-{code}")
        for value in ("first", "second"):
            queue.put(value, attempts=1)
        with supervise(tmp_path, "queue", "work", addr, f"exit-{code}", code=code) as worker:
            forward(worker, signal.SIGUSR1, signal.SIGTERM, signal.SIGTERM)
            (tmp_path / "finish").touch()
            assert worker.wait(TIMEOUT) == 130
        assert queue.counts()[:4] == (1 + code, 0, 0, 0)
        job = queue.take(timeout=TIMEOUT)
        assert (job.value, job.attempt) == ("first" if code else "second", 1)


def test_a_second_ctrl_c_kills_the_program_and_returns_its_job(addr: str, tmp_path: Path) -> None:
    with kit.connect_blocking(addr) as shared:
        queue = shared.queue("interrupted")
        queue.put("first", attempts=1)
        with supervise(tmp_path, "queue", "work", addr, "interrupted") as worker:
            forward(worker, signal.SIGINT)
            worker.interrupt(signal.SIGINT)
            assert worker.wait(TIMEOUT) == 130
        assert queue.counts()[:4] == (1, 0, 0, 0)


def test_an_idle_worker_outlives_user_signals_and_a_hangup_under_nohup(addr: str, tmp_path: Path) -> None:
    with kit.connect_blocking(addr) as shared:
        queue = shared.queue("idle")
        queue.put("first\n")
        with Process(["nohup", *CLI, "queue", "work", addr, "idle", "cat"], tmp_path) as worker:
            worker.wait_for_line("first")
            while queue.counts().taken:
                pass
            worker.interrupt(signal.SIGHUP)
            worker.interrupt(signal.SIGUSR1)
            queue.put("second\n")
            worker.wait_for_line("second")
            worker.interrupt(signal.SIGTERM)
            assert worker.wait(TIMEOUT) == 130


def test_elect_does_not_restart_a_program_that_was_shutting_down(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, serve(), 1) as cluster:
        node = cluster[1]
        with supervise(tmp_path, "elect", "--ttl", "5", node.addr, "mailer") as process:
            forward(process, signal.SIGTERM)
            node.pause()
            process.wait_for_line("was killed")
            node.resume()
            assert process.wait(TIMEOUT) == 128 + signal.SIGTERM
