"""Which late runs the job store lets APScheduler start."""

import asyncio
import pickle
import queue
from contextlib import ExitStack, asynccontextmanager
from datetime import UTC, datetime, timedelta

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED, EVENT_JOB_MISSED
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.calendarinterval import CalendarIntervalTrigger
from apscheduler.triggers.combining import AndTrigger, OrTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.triggers.interval import IntervalTrigger

from raftify_ffi import kit
from raftify_ffi.contrib.apscheduler import RaftifyJobStore
from support.harness import ProcessCluster, serve
from support.polling import TIMEOUT, eventually, until

pytestmark = [pytest.mark.xdist_group("apscheduler"), pytest.mark.hangs_after(600)]
CALL = "support.programs.scheduled_jobs:call"
UTC = UTC
SECOND, MINUTE, HOUR, DAY = (timedelta(seconds=seconds) for seconds in (1, 60, 3600, 86400))
#: Longer than any test, and shorter than the hour by which a run is clearly too late.
TTL = 10 * MINUTE


def now():
    return datetime.now(UTC)


def make_scheduler(url, kind=BackgroundScheduler, ttl=TTL, **options):
    store = RaftifyJobStore(url, ttl=ttl.seconds)
    scheduler = kind(jobstores={"default": store}, timezone=UTC, **options)
    scheduler.store, scheduler.outcomes = store, queue.Queue()

    def record(event):
        outcome = "ran" if event.code == EVENT_JOB_EXECUTED else "missed"
        scheduler.outcomes.put((event.job_id, outcome))

    scheduler.add_listener(record, EVENT_JOB_EXECUTED | EVENT_JOB_MISSED)
    return scheduler


def outcomes(scheduler, count):
    return [scheduler.outcomes.get(timeout=TIMEOUT) for _ in range(count)]


def add(scheduler, name, trigger, **options):
    return scheduler.add_job(CALL, trigger, args=[name], id=name, **options)


@pytest.fixture
def start():
    with ExitStack() as stack:

        def start(url, *, paused=False, **options):
            scheduler = make_scheduler(url, **options)
            scheduler.start(paused)
            stack.callback(scheduler.shutdown)
            return scheduler

        yield start


@asynccontextmanager
async def takeover(url, kind=BackgroundScheduler):
    """Yields a scheduler that has taken over from a leader which held its lease, but ran no jobs."""
    standby = make_scheduler(url, kind)
    async with kit.connect(url) as shared, shared.election("apscheduler"):
        standby.start()
        await until(shared.locks, lambda claimants: len(claimants) == 2)
    try:
        yield standby
    finally:
        standby.shutdown()
        await until(lambda: not standby.running)


def daily_triggers(first):
    clock = {"hour": first.hour, "minute": first.minute, "second": first.second, "timezone": UTC}
    return {
        "interval": IntervalTrigger(days=1, start_date=first),
        "jitter": IntervalTrigger(days=1, start_date=first, jitter=30),
        "cron": CronTrigger(**clock),
        "calendar": CalendarIntervalTrigger(days=1, start_date=first.date() + DAY, **clock),
        "and": AndTrigger([CronTrigger(**clock), CronTrigger(day_of_week="mon-sun", **clock)]),
        "or": OrTrigger([CronTrigger(**clock), DateTrigger(first + 9 * DAY)]),
    }


@pytest.mark.parametrize("kind", [BackgroundScheduler, AsyncIOScheduler])
async def test_a_run_that_falls_due_during_a_takeover_starts(kit_url, start, kind):
    admin, due = start(kit_url, paused=True), now().replace(microsecond=0) - MINUTE
    triggers = {"date": DateTrigger(due), **daily_triggers(due)}
    for name, trigger in triggers.items():
        add(admin, name, trigger, next_run_time=due)
    admin.modify_job("cron", name="modified meanwhile")

    async with takeover(kit_url, kind) as standby:
        assert dict(await asyncio.to_thread(outcomes, standby, len(triggers))) == dict.fromkeys(triggers, "ran")

    assert [job.misfire_grace_time for job in admin.get_jobs()] == [1] * (len(triggers) - 1)


async def test_a_grace_time_that_the_user_has_set_applies_to_a_takeover(kit_url, start):
    admin, due = start(kit_url, paused=True), DateTrigger(now() - MINUTE)
    for grace_time in (1, 5, 3600, None):
        add(admin, f"own {grace_time}", due, misfire_grace_time=grace_time)
    admin.modify_job("own 1", name="still its own")
    add(admin, "modified", due).modify(misfire_grace_time=1)
    add(start(kit_url, paused=True, job_defaults={"misfire_grace_time": 5}), "job defaults", due)

    async with takeover(kit_url) as standby:
        ran = {name for name, outcome in outcomes(standby, 6) if outcome == "ran"}
    assert ran == {"own 3600", "own None"}


async def test_only_the_runs_since_the_leader_may_have_died_start(kit_url, start):
    """The jobs are stored as by release 0.9.0, with nothing but their state and their time."""
    admin, first = start(kit_url, paused=True), now() - 2 * HOUR - MINUTE
    add(admin, "hourly", IntervalTrigger(hours=1), next_run_time=first, coalesce=False)
    add(admin, "stale", DateTrigger(first))
    add(admin, "recent", DateTrigger(now() - MINUTE))
    async with kit.connect(kit_url) as shared:
        jobs = shared.dict("apscheduler")
        for key, stored, _ in await jobs.scan("job/"):
            assert type(pickle.loads(stored["state"])["misfire_grace_time"]) is int
            await jobs.set(key, {"due": stored["due"], "state": stored["state"]})

    async with takeover(kit_url) as standby:
        found = sorted(outcomes(standby, 5))
    assert found == [*[("hourly", "missed")] * 2, ("hourly", "ran"), ("recent", "ran"), ("stale", "missed")]


def test_a_run_that_fell_due_while_no_scheduler_was_running_is_a_misfire(kit_url, start):
    add(start(kit_url, paused=True), "late", DateTrigger(now() - MINUTE))
    assert outcomes(start(kit_url), 1) == [("late", "missed")]


def test_a_time_that_is_long_past_when_it_is_set_is_a_misfire(kit_url, start):
    scheduler = start(kit_url, ttl=SECOND)
    eventually("it leads", lambda: scheduler.store.is_leader)
    due = now()
    eventually("the time is long past", lambda: now() > due + 3 * SECOND)

    add(scheduler, "late", DateTrigger(due))
    assert outcomes(scheduler, 1) == [("late", "missed")]


def test_a_run_that_falls_due_during_an_outage_of_the_cluster_starts(tmp_path):
    with ProcessCluster(tmp_path, serve(), 1) as nodes:
        scheduler = make_scheduler(nodes.url(), jobstore_retry_interval=0.1)
        scheduler.start()
        try:
            eventually("it leads", lambda: scheduler.store.is_leader)
            due = now() + SECOND
            add(scheduler, "delayed", DateTrigger(due))
            nodes[1].kill()
            eventually("the grace time is over", lambda: now() > due + SECOND)
            nodes.start()
            assert outcomes(scheduler, 1) == [("delayed", "ran")]
        finally:
            scheduler.shutdown()


def test_adding_a_job_again_keeps_the_run_that_waits_for_a_takeover(kit_url, start):
    admin, due = start(kit_url, paused=True), now().replace(microsecond=0) - MINUTE
    triggers = {**daily_triggers(due), "from now on": IntervalTrigger(days=1)}
    for name, trigger in triggers.items():
        add(admin, name, trigger, next_run_time=due)
        add(admin, name, trigger, replace_existing=True)

    assert {job.id: job.next_run_time for job in admin.get_jobs()} == dict.fromkeys(triggers, due)


def test_a_replacement_with_another_time_or_after_a_long_delay_drops_the_overdue_run(kit_url, start):
    admin, later, daily = start(kit_url, paused=True), now() + 5 * DAY, IntervalTrigger(days=1)
    for name in ("paused", "postponed", "single"):
        add(admin, name, daily, next_run_time=now() - MINUTE)
    add(admin, "stale", daily, next_run_time=now() - HOUR)

    add(admin, "paused", daily, next_run_time=None, replace_existing=True)
    add(admin, "postponed", daily, next_run_time=later, replace_existing=True)
    add(admin, "single", DateTrigger(later), replace_existing=True)
    add(admin, "stale", daily, replace_existing=True)

    times = {job.id: job.next_run_time for job in admin.get_jobs()}
    assert times == {"paused": None, "postponed": later, "single": later, "stale": daily.start_date}
