"""The job store under real schedulers. APScheduler's own tests for it run from tests/integrations."""

import asyncio
import os
import queue
import random
import signal
import sys
import threading
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta, timezone

import pytest
from apscheduler.events import EVENT_JOB_SUBMITTED
from apscheduler.jobstores.base import ConflictingIdError, JobLookupError
from apscheduler.jobstores.memory import MemoryJobStore
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler

from raftify_ffi.contrib.apscheduler import RaftifyJobStore
from support.client.blocking_clients import no_clients_left
from support.harness import ProcessCluster, serve
from support.polling import TIMEOUT, eventually
from support.programs import scheduled_jobs
from support.running.processes import Process

pytestmark = [pytest.mark.xdist_group("apscheduler"), pytest.mark.hangs_after(600)]
CALL = "support.programs.scheduled_jobs:call"
DAY = timedelta(days=1)


def now():
    return datetime.now(UTC)


@pytest.fixture(scope="module", autouse=True)
def _no_clients_left():
    with no_clients_left():
        yield


@pytest.fixture
def url(kit_url):
    return kit_url


class Schedulers(ExitStack):
    """Starts schedulers, and collects the runs that they submit."""

    def __init__(self):
        super().__init__()
        self.runs = queue.Queue()

    def start(self, url, *, paused=False, store=None):
        store = store or RaftifyJobStore(url, ttl=10 * TIMEOUT)
        scheduler = BackgroundScheduler(
            jobstores={"default": store},
            executors={"default": {"type": "debug"}},
            job_defaults={"misfire_grace_time": None, "coalesce": False},
            jobstore_retry_interval=0.1,
            timezone="UTC",
        )
        scheduler.store = store
        scheduler.add_listener(self._submitted, EVENT_JOB_SUBMITTED)
        while not scheduler.running:
            with suppress(ConnectionError):  # one test has a short deadline
                scheduler.start(paused)
        self.callback(lambda: scheduler.running and scheduler.shutdown())
        return scheduler

    def _submitted(self, event):
        for run_time in event.scheduled_run_times:
            self.runs.put((event.job_id, run_time))

    def next_runs(self, count):
        return [self.runs.get(timeout=TIMEOUT) for _ in range(count)]

    def assert_nothing_else_runs(self, admin):
        admin.add_job(CALL, args=["last"], id="last")
        assert self.next_runs(1)[0][0] == "last"


@pytest.fixture
def schedulers():
    with Schedulers() as schedulers:
        yield schedulers
    scheduled_jobs.ACTIONS.clear()


def add_daily(scheduler, name, first):
    scheduler.add_job(CALL, "interval", days=1, args=[name], id=name, start_date=first, next_run_time=first)


def test_each_job_runs_once_whichever_scheduler_adds_it(url, schedulers):
    three = [schedulers.start(url) for _ in range(3)]
    for number in range(40):
        three[number % 3].add_job(CALL, args=["nothing"], id=f"a/{number:02}")
    assert sorted(name for name, _ in schedulers.next_runs(40)) == [f"a/{number:02}" for number in range(40)]
    schedulers.assert_nothing_else_runs(three[0])
    assert sum(one.store.is_leader for one in three) == 1
    assert three[0].get_jobs() == []


@pytest.mark.parametrize(("leave", "rejoin"), [("pause", "resume"), ("shutdown", "start")])
def test_a_scheduler_that_leaves_hands_over_without_waiting_for_its_lease(url, schedulers, leave, rejoin):
    admin, first = schedulers.start(url, paused=True), schedulers.start(url)
    eventually("it leads", lambda: first.store.is_leader)
    second = schedulers.start(url)
    getattr(first, leave)()
    schedulers.assert_nothing_else_runs(admin)
    assert [one.store.is_leader for one in (admin, first, second)] == [False, False, True]
    getattr(first, rejoin)()
    getattr(second, leave)()
    schedulers.assert_nothing_else_runs(admin)


def test_a_store_that_is_removed_from_its_scheduler_hands_over(url, schedulers):
    first = schedulers.start(url)
    eventually("it leads", lambda: first.store.is_leader)
    first.remove_jobstore("default", shutdown=False)
    schedulers.assert_nothing_else_runs(schedulers.start(url))
    first.store.shutdown()


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")  # APScheduler's JobLookupError
def test_a_shutdown_while_a_single_run_is_submitted_does_not_repeat_it(url, schedulers):
    admin, first = schedulers.start(url, paused=True), schedulers.start(url)
    shutdown = threading.Thread(target=first.shutdown)
    scheduled_jobs.ACTIONS["shutdown"] = lambda: (
        shutdown.start(),
        eventually("it stops", lambda: not first.running),
    )
    admin.add_job(CALL, args=["shutdown"])
    eventually("it stops", lambda: not first.running)
    shutdown.join()
    assert admin.get_jobs() == []


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_scheduler_whose_thread_dies_hands_over(url, schedulers):
    first, broken = schedulers.start(url), MemoryJobStore()
    eventually("it leads", lambda: first.store.is_leader)
    broken.get_next_run_time = lambda: 1 / 0
    first.add_jobstore(broken, "broken")
    eventually("it stops leading", lambda: not first.store.is_leader)
    schedulers.assert_nothing_else_runs(schedulers.start(url))


def test_a_job_can_be_removed_on_the_schedulers_thread_while_it_is_submitted(url, schedulers):
    scheduler, first = schedulers.start(url), now()
    scheduled_jobs.ACTIONS["daily"] = lambda: scheduler.remove_job("daily")  # as a listener of a short job does
    add_daily(scheduler, "daily", first)
    assert schedulers.next_runs(1) == [("daily", first)]
    schedulers.assert_nothing_else_runs(scheduler)
    assert scheduler.get_jobs() == []


def test_changes_made_while_a_job_is_submitted_are_kept_and_it_does_not_repeat(url, schedulers):
    admin, first = schedulers.start(url, paused=True), now()
    scheduled_jobs.ACTIONS.update(
        modified=lambda: admin.modify_job("modified", name="new name"),
        paused=lambda: admin.pause_job("paused"),
        removed=lambda: admin.remove_job("removed"),
        single=lambda: admin.remove_job("single"),
    )
    for name in ("modified", "paused", "removed"):
        add_daily(admin, name, first)
    admin.add_job(CALL, args=["single"], id="single", next_run_time=first)
    schedulers.start(url)
    assert schedulers.next_runs(4) == [(name, first) for name in ("modified", "paused", "removed", "single")]
    schedulers.assert_nothing_else_runs(admin)
    jobs = [(job.id, job.name, job.next_run_time) for job in admin.get_jobs()]
    assert jobs == [("modified", "new name", first + DAY), ("paused", "call", None)]


def test_modifying_a_job_that_has_just_run_does_not_repeat_the_run(url, schedulers):
    admin, first = schedulers.start(url, paused=True), now()
    add_daily(admin, "daily", first)
    job = admin.store.lookup_job("daily")
    schedulers.start(url)
    assert schedulers.next_runs(1) == [("daily", first)]
    job.name = "new name"
    admin.store.update_job(job)
    schedulers.assert_nothing_else_runs(admin)
    assert [(job.name, job.next_run_time) for job in admin.get_jobs()] == [("new name", first + DAY)]


def test_a_job_whose_code_is_missing_is_skipped_but_kept(url, schedulers, monkeypatch):
    admin = schedulers.start(url, paused=True)
    monkeypatch.setattr(scheduled_jobs, "newer", scheduled_jobs.call, raising=False)
    admin.add_job("support.programs.scheduled_jobs:newer", args=["nothing"], id="newer")
    monkeypatch.undo()
    older = schedulers.start(url)
    schedulers.assert_nothing_else_runs(admin)
    assert older.get_jobs() == []
    older.shutdown()
    monkeypatch.setattr(scheduled_jobs, "newer", scheduled_jobs.call, raising=False)
    schedulers.start(url)
    assert schedulers.next_runs(1)[0][0] == "newer"


@pytest.mark.parametrize("fate", ["killed", "resumed"])
def test_a_standby_replaces_a_suspended_scheduler_which_is_then_fenced(url, schedulers, tmp_path, fate):
    admin, first = schedulers.start(url, paused=True), now() - DAY - timedelta(hours=1)
    add_daily(admin, "stop", first)
    add_daily(admin, "report", first + DAY)
    admin.modify_job("stop", coalesce=True)
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    with Process([sys.executable, "-m", "support.programs.scheduled_jobs", url], tmp_path, environment) as old:
        old.wait_for_line("stopping")  # it has read both jobs, and has not recorded the first
        if fate == "killed":
            old.kill()
        schedulers.start(url)
        assert schedulers.next_runs(2) == [("stop", first + DAY), ("report", first + DAY)]
        admin.modify_job("stop", next_run_time=first + 9 * DAY)
        if fate == "resumed":
            old.interrupt(signal.SIGCONT)
            old.wait_for_line("No jobs; waiting")
            assert "reported" not in old.output
    assert [job.next_run_time for job in admin.get_jobs()] == [first + 2 * DAY, first + 9 * DAY]


@pytest.mark.deep
def test_no_run_is_lost_or_repeated_when_the_raft_leader_fails(tmp_path, failure):
    with ProcessCluster(tmp_path, serve()) as nodes, Schedulers() as schedulers:
        two, first, step = [schedulers.start(nodes.url()) for _ in range(2)], now(), timedelta(seconds=0.05)
        two[0].add_job(CALL, "interval", seconds=0.05, args=["nothing"], id="tick", next_run_time=first)
        runs = schedulers.next_runs(3)
        failure.fail_process(nodes.leader().process)
        killed = now()
        while runs[-1][1] < killed + 10 * step:
            runs += schedulers.next_runs(1)
    assert [round((run_time - first) / step) for _, run_time in runs] == list(range(len(runs)))


def test_a_run_is_recorded_after_an_outage_and_the_scheduler_continues(tmp_path, caplog):
    with ProcessCluster(tmp_path, serve(), 1) as nodes, Schedulers() as schedulers:
        admin, first = schedulers.start(nodes.url(), paused=True), now()
        scheduled_jobs.ACTIONS["kill"] = nodes[1].kill
        add_daily(admin, "kill", first)
        impatient = schedulers.start(nodes.url(timeout=0.5))
        assert schedulers.next_runs(1) == [("kill", first)]
        assert "not recorded yet" in caplog.text
        with pytest.raises(ConnectionError):
            impatient.get_jobs()
        with pytest.raises(ConnectionError):
            impatient.remove_job("kill")
        with pytest.raises(ConnectionError, match=nodes[1].addr):
            BackgroundScheduler(jobstores={"default": RaftifyJobStore(nodes.url(timeout=0.5))}, timezone="UTC").start()
        nodes.start()
        schedulers.assert_nothing_else_runs(admin)
        assert admin.get_job("kill").next_run_time == first + DAY


async def test_the_asyncio_scheduler_runs_jobs_from_the_store_named_by_its_alias(url, schedulers):
    ran, loop = asyncio.Event(), asyncio.get_running_loop()
    scheduled_jobs.ACTIONS["set"] = lambda: loop.call_soon_threadsafe(ran.set)
    scheduler = AsyncIOScheduler({"apscheduler.jobstores.default": {"type": "raftify", "url": url}}, timezone="UTC")
    scheduler.start()
    schedulers.start(url, paused=True).add_job(CALL, args=["set"])
    await ran.wait()
    scheduler.shutdown()
    while scheduler.running:
        await asyncio.sleep(0)


@pytest.mark.parametrize("seed", range(1))
def test_the_store_agrees_with_the_memory_store(url, schedulers, seed):
    both = [schedulers.start(url, paused=True), schedulers.start(url, paused=True, store=MemoryJobStore())]
    chance = random.Random(seed)
    for _ in range(80):
        name, zone = chance.choice(["a", "a/b", "é", "due/1"]), timezone(timedelta(hours=chance.randint(-9, 9)))
        when = datetime(chance.choice([1969, 2999]), 1, 1, chance.randrange(24), tzinfo=zone)
        method, arguments, options = chance.choice(
            [
                ("add_job", [CALL], {"args": ["x"], "id": name, "run_date": when, "replace_existing": when.hour < 12}),
                ("modify_job", [name], {"next_run_time": when}),
                ("modify_job", [name], {"name": str(when)}),
                ("pause_job", [name], {}),
                ("remove_job", [name], {}),
            ]
        )
        seen = []
        for scheduler in both:
            try:
                getattr(scheduler, method)(*arguments, **options)
                seen.append([(job.id, job.name, job.next_run_time) for job in scheduler.get_jobs()])
            except (ConflictingIdError, JobLookupError) as error:
                seen.append(type(error))
        assert seen[0] == seen[1]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"url": "redis://127.0.0.1:1"}, "not the URL of a cluster"),
        ({"url": "raftify://127.0.0.1"}, "not the address of one node"),
        ({"url": "raftify://127.0.0.1:1", "ttl": 0}, "ttl must be greater than 0"),
    ],
)
def test_wrong_settings_are_rejected_when_the_store_is_created(arguments, message):
    with pytest.raises(ValueError, match=message):
        RaftifyJobStore(**arguments)
