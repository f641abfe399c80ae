"""A Celery application whose tasks record each run in the working directory."""

import ctypes
import json
import os
import signal
import time
from functools import cache
from pathlib import Path
from typing import Any

from celery import Celery, signals

from raftify_ffi import kit

app = Celery()
app.conf.update(
    broker_transport="raftify_ffi.contrib.celery:Transport",
    broker_url=os.environ["TEST_URL"],
    broker_transport_options=json.loads(os.environ["TEST_OPTIONS"]),
    result_backend=os.environ["TEST_URL"],
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    beat_scheduler="raftify",
    beat_schedule={"tick": {"task": "tick", "schedule": 0.5}},
)


def record(kind: str, line: object) -> None:
    with open(f"{kind}.txt", "a") as file:
        file.write(f"{line}\n")


@app.task(name="run")
def run(name: str, seconds: float = 0, gate: str | None = None) -> str:
    record("started", name)
    time.sleep(seconds)
    while gate is not None and not Path(f"{gate}.open").exists():
        time.sleep(0.05)
    return name


@app.task(name="run_and_store_at")
def run_and_store_at(name: str, url: str) -> str:
    """Waits for its gate. From then on, its process stores results through this URL, which may have a short timeout."""
    run(name, gate=name)
    app.backend.url = url
    return name


@app.task(name="tracked", track_started=True)
def tracked(name: str) -> str:
    return run(name)


@app.task(name="crash_once")
def crash_once(name: str) -> str:
    record("started", name)
    if not (marker := Path(f"{name}.crashed")).exists():
        marker.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return name


@app.task(name="hold_gil")
def hold_gil(name: str, seconds: int) -> str:
    record("started", name)
    ctypes.PyDLL(None).sleep(seconds)
    return name


@app.task(name="hold_gil_early", acks_late=False)
def hold_gil_early(name: str, seconds: int) -> str:
    return hold_gil(name, seconds)


@app.task(name="crash")
def crash(name: str) -> None:
    """Kills its process, unless its gate is open."""
    record("started", name)
    if not Path(f"{name}.open").exists():
        os.kill(os.getpid(), signal.SIGKILL)


@app.task(name="kill_worker_early", acks_late=False)
def kill_worker_early(name: str) -> None:
    record("started", name)
    os.killpg(0, signal.SIGKILL)


@app.task(name="join")
def join(names: list[str]) -> str:
    record("started", "join")
    return " ".join(names)


@cache
def shared() -> kit.BlockingShared:
    return kit.connect_blocking(os.environ["TEST_URL"])


@app.task(name="meet", acks_late=False)
def meet(parties: int) -> str:
    shared().barrier("meeting", parties).wait()
    return "met"


@app.task(name="lock")
def lock(name: str) -> str:
    record("started", name)
    with shared().lock("lock", ttl=3600):
        record("locked", name)
    return name


@app.task(name="tick", ignore_result=True, bind=True)
def tick(self: Any) -> None:
    record("ticks", self.request.id)


@signals.after_task_publish.connect(sender="tick")
def on_tick_sent(**_: object) -> None:
    record("beats", os.getpid())
