"""Checks the data that the adapters of release 0.2.0 wrote, and prints `intact`.

recorded_adapters.py URL

It runs in the folder of the recorded cluster, in a process of its own, because Django and Celery have global settings.
"""

from __future__ import annotations

import sys
from datetime import datetime, timezone
from decimal import Decimal
from pathlib import Path

import celery
import django
import kombu
import limits.strategies
import pytest
from apscheduler.schedulers.background import BackgroundScheduler
from celery.contrib.testing.worker import start_worker
from django.conf import settings
from django.core.cache import cache
from polling import eventually
from released import TIMEOUT_S, load, typed

import raftify_ffi.contrib.limits  # noqa: F401 (registers the URL scheme)
from raftify_ffi.contrib.apscheduler import RaftifyJobStore
from raftify_ffi.contrib.celery import Scheduler

URL = sys.argv[1]
STAGES = ("snapshot", "log")
LONG_S = 9e8
CACHED = {
    "text": "grüß",
    "number": 41,
    "large": 2**70,
    "none": None,
    "nested": {"a": [1, (2, Decimal("3.0"))], "at": datetime(2020, 1, 2, tzinfo=timezone.utc)},
}


def check_celery(last_run: str) -> None:
    app = celery.Celery("shop", broker=f"{URL}/celery", backend=f"{URL}/celery")
    app.conf.update(
        broker_transport="raftify_ffi.contrib.celery:Transport",
        result_expires=LONG_S,
        worker_prefetch_multiplier=1,
        beat_schedule={"report": {"task": "add", "schedule": LONG_S, "args": [0, 0]}},
    )
    ran = []

    @app.task(name="add")
    def add(x, y):
        ran.append(x)
        return x + y

    @app.task(name="total")
    def total(numbers):
        return numbers

    beat = Scheduler(app)
    beat.tick()
    beat.tick()
    assert beat.schedule["report"].last_run_at.isoformat() == last_run

    with start_worker(app, queues=["later"], perform_ping_check=False, loglevel="critical", shutdown_timeout=TIMEOUT_S):
        for stage in STAGES:
            names = ("sum", "waiting-0", "waiting-5", "chord")
            results = [app.AsyncResult(f"{stage}-{name}").get(TIMEOUT_S) for name in names]
            assert results == [3, f"{stage} 0!", f"{stage} 5!", [100, 101, 102]], results
    # Only the waiting tasks ran, by priority.
    assert ran == ["snapshot 0", "log 0", "snapshot 5", "log 5", 1, 1], ran

    events = kombu.Exchange("events", "topic")
    for stage in STAGES:
        with pytest.raises(ZeroDivisionError):
            app.AsyncResult(f"{stage}-error").get(TIMEOUT_S)
        with app.connection() as connection:
            connection.Producer().publish(stage, exchange=events, routing_key=f"{stage}.sent", declare=[events])
            assert connection.default_channel.basic_get(f"{stage}-mail", no_ack=True).payload == stage


def check_apscheduler() -> None:
    scheduler = BackgroundScheduler(jobstores={"default": RaftifyJobStore(f"{URL}/jobs")}, timezone="UTC")
    scheduler.start()
    eventually("the overdue jobs have run", lambda: all(Path(f"{stage}-ran").is_dir() for stage in STAGES))
    eventually("the overdue jobs are removed", lambda: len(scheduler.get_jobs()) == 4)
    for stage in STAGES:
        report = scheduler.get_job(f"{stage}-report")
        assert (report.args, report.next_run_time.isoformat()) == ((stage,), "2090-01-01T06:00:00+01:00")
        assert scheduler.get_job(f"{stage}-paused").next_run_time is None
    scheduler.shutdown()


def check_django(session_keys: dict[str, str]) -> None:
    backend = {"BACKEND": "raftify_ffi.contrib.django.RaftifyCache", "KEY_PREFIX": "site"}
    settings.configure(
        CACHES={name: {**backend, "LOCATION": f"{URL}/{name}"} for name in ("default", "sessions")},
        SESSION_CACHE_ALIAS="sessions",
        SECRET_KEY="not a secret",
    )
    django.setup()
    from raftify_ffi.contrib.django.sessions import SessionStore

    for stage in STAGES:
        assert typed({key: cache.get(f"{stage}-{key}", "missing") for key in CACHED}) == typed(CACHED)
        assert cache.incr(f"{stage}-number") == 42
        assert cache.get(stage, version=2) == "second version"
        assert SessionStore(session_keys[stage])["user"] == stage


def check_limits() -> None:
    storage = limits.storage.storage_from_string(f"{URL}/limits")
    for name, years in (("fixed-window", 30), ("moving-window", 31), ("sliding-window-counter", 50)):
        strategy, limit = limits.strategies.STRATEGIES[name](storage), limits.parse(f"10 per {years} years")
        for stage in STAGES:
            assert [strategy.get_window_stats(limit, key).remaining for key in (stage, stage * 100)] == [6, 9], name
            assert [strategy.hit(limit, stage, cost=6), strategy.hit(limit, stage)] == [True, False], name


recorded_sessions, recorded_last_run = load(Path("expected.json"))
check_celery(recorded_last_run)
check_apscheduler()
check_django(recorded_sessions)
check_limits()
print("intact")
