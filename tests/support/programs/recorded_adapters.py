"""Checks the data that the adapters of a release wrote, and prints `intact`.

recorded_adapters.py URL [DATABASE_URL]

With the URL of the ORM's cluster, it also checks what the data of release 0.3.0 has in addition to that of 0.2.0.
It runs in the folder of the recorded cluster, in a process of its own, because Django and Celery have global settings.
"""

import json
import sys
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from zoneinfo import ZoneInfo

import celery
import django
import kombu
import limits.strategies
import pytest
from apscheduler.schedulers.background import BackgroundScheduler
from celery.contrib.testing.worker import start_worker
from django.conf import settings
from django.core.cache import cache, caches

import raftify_ffi.contrib.limits  # noqa: F401 (registers the URL scheme)
from raftify_ffi import kit
from raftify_ffi.contrib.apscheduler import RaftifyJobStore
from raftify_ffi.contrib.celery import Scheduler
from support.compat.released import load, typed
from support.polling import TIMEOUT, eventually

URL, DATABASE_URL = sys.argv[1], next(iter(sys.argv[2:]), None)
FAR = datetime(2055, 1, 2, 3, 4, 5, tzinfo=UTC)
STAGES = ("snapshot", "log")
LONG_S = 9e8
CACHED = {
    "text": "grüß",
    "number": 41,
    "large": 2**70,
    "none": None,
    "nested": {"a": [1, (2, Decimal("3.0"))], "at": datetime(2020, 1, 2, tzinfo=UTC)},
}


def worker(app: celery.Celery, queue: str):
    return start_worker(app, queues=[queue], perform_ping_check=False, loglevel="critical", shutdown_timeout=TIMEOUT)


def check_celery(last_run: str) -> celery.Celery:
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

    with worker(app, "later"):
        for stage in STAGES:
            names = ("sum", "waiting-0", "waiting-5", "chord")
            results = [app.AsyncResult(f"{stage}-{name}").get(TIMEOUT) for name in names]
            assert results == [3, f"{stage} 0!", f"{stage} 5!", [100, 101, 102]], results
    # Only the waiting tasks ran, by priority.
    assert ran == ["snapshot 0", "log 0", "snapshot 5", "log 5", 1, 1], ran

    events = kombu.Exchange("events", "topic")
    for stage in STAGES:
        with pytest.raises(ZeroDivisionError):
            app.AsyncResult(f"{stage}-error").get(TIMEOUT)
        with app.connection() as connection:
            connection.Producer().publish(stage, exchange=events, routing_key=f"{stage}.sent", declare=[events])
            assert connection.default_channel.basic_get(f"{stage}-mail", no_ack=True).payload == stage
    return app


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
    configured = {name: {**backend, "LOCATION": f"{URL}/{name}"} for name in ("default", "sessions")}
    configured["pages"] = {**backend, "LOCATION": f"{URL}/pages", "TIMEOUT": None, "OPTIONS": {"MAX_SIZE": 6000}}
    database = {"ENGINE": "raftify_ffi.contrib.django.db", "NAME": f"{DATABASE_URL}?timeout={TIMEOUT}"}
    settings.configure(
        CACHES=configured,
        DATABASES={"default": database} if DATABASE_URL else {},
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth"] if DATABASE_URL else [],
        USE_TZ=True,
        TIME_ZONE="UTC",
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


def check_distant_revoked_and_dead_tasks(app: celery.Celery) -> None:
    with kit.connect_blocking(f"{URL}/celery") as unlimited:
        shared = unlimited.within(TIMEOUT)
        tasks = [json.loads(job.value)["headers"] for job in shared.queue("distant").jobs("delayed")]
        ids = [f"{stage}-{name}" for stage in STAGES for name in ("distant", "revoked")]
        assert [(task["id"], task["eta"]) for task in tasks] == [(one, FAR.isoformat()) for one in ids]
        assert list(shared.dict("celery.revoked").contents()) == ids[1::2]
        for letter in shared.queue("poison").dead_letters():
            assert shared.queue("poison").revive(letter.number)
    with worker(app, "poison"), app.connection() as connection:
        for stage in STAGES:
            assert app.AsyncResult(f"{stage}-dead").get(TIMEOUT) == f"{stage} dead!"
            assert connection.default_channel.basic_get(f"{stage}-replies", no_ack=True).payload == stage


def check_evicting_cache() -> None:
    pages, keys = caches["pages"], [f"{stage} {number}" for stage in STAGES for number in range(5)]
    assert list(pages.get_many(keys)) == ["snapshot 3", "log 0", "log 1", "log 2", "log 3"]
    assert pages.get("log 3") == b"\3" * 1000
    pages.set("log 4", bytes(1000))
    assert list(pages.get_many(keys)) == keys[5:]
    assert not any(pages.lock(f"{stage}-lock").acquire(blocking=False) for stage in STAGES)


def check_orm() -> None:
    from django.contrib.auth.models import User
    from django.core.management import call_command
    from django.db import connection, models
    from django.db.models.functions import TruncMonth

    class Order(models.Model):
        user = models.ForeignKey(User, models.CASCADE)
        at = models.DateTimeField()
        wait = models.DurationField()
        price = models.DecimalField(max_digits=9, decimal_places=2)
        details = models.JSONField()

        class Meta:
            app_label = "shop"

    by_month = Order.objects.values(month=TruncMonth("at", tzinfo=ZoneInfo("Asia/Tokyo")))
    months = by_month.annotate(total=models.Sum("price"), orders=models.Count("id")).order_by("month")
    contents = [
        list(User.objects.order_by("id").values_list("id", "username", "date_joined")),
        list(Order.objects.order_by("id").values_list()),
        [(one["month"].isoformat(), f"{one['total']:.2f}", one["orders"]) for one in months],
        Order.objects.filter(details__tags__0="log", user__username__regex="^l.g").count(),
    ]
    assert typed(contents) == load(Path("../orm/expected.json"))
    call_command("migrate", verbosity=0)
    user = User.objects.create(username="new")
    assert Order.objects.create(user=user, at=FAR, wait=timedelta(), price=1, details=[]).id == 121
    with connection.cursor() as cursor:
        assert cursor.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


recorded_sessions, recorded_last_run = load(Path("expected.json"))
celery_app = check_celery(recorded_last_run)
check_apscheduler()
check_django(recorded_sessions)
check_limits()
print("intact")
if DATABASE_URL:
    check_distant_revoked_and_dead_tasks(celery_app)
    check_evicting_cache()
    check_orm()
    print("intact with the additions of 0.3.0")
