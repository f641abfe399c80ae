"""The kombu transport, the result backend and the beat scheduler, called from the test's own process."""

import asyncio
import os
import random
import sys
import uuid
from collections.abc import Iterator
from contextlib import suppress
from copy import copy
from datetime import UTC, datetime, timedelta
from types import ModuleType
from typing import Any

import kombu
import pytest
from celery import states
from celery.exceptions import ImproperlyConfigured
from celery.exceptions import TimeoutError as ResultTimeout
from celery.schedules import crontab

from raftify_ffi import InvalidConfig, kit
from raftify_ffi.contrib.celery import Scheduler
from raftify_ffi.contrib.celery._chords import Chord
from support.kit.celery_workers import CeleryCluster, app_for
from support.polling import TIMEOUT, eventually

pytestmark = pytest.mark.xdist_group("celery")
SEEDS = range(3)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CeleryCluster]:
    with CeleryCluster(tmp_path_factory.mktemp("celery"), 1) as cluster:
        yield cluster


@pytest.fixture
def url(cluster: CeleryCluster) -> str:
    return cluster.url(uuid.uuid4().hex)


@pytest.fixture
def shared(url: str) -> Iterator[kit.BlockingShared]:
    with kit.connect_blocking(url) as shared:
        yield shared


def connect(url: str, **options: object) -> Any:
    return kombu.Connection(url, connect_timeout=TIMEOUT, transport_options=options)


def publish(url: str, *bodies: object, **options: Any) -> None:
    with connect(url) as connection:
        for body in bodies:
            connection.Producer().publish(body, **{"routing_key": "mail", **options})


def receive(connection: Any, count: int, *queues: kombu.Queue, **options: Any) -> list[Any]:
    messages: list[Any] = []
    with connection.Consumer(queues or [kombu.Queue("mail")], on_message=messages.append, **options):
        while len(messages) < count:
            connection.drain_events(timeout=TIMEOUT)
    return messages


def payloads(messages: list[Any]) -> list[object]:
    return [message.payload for message in messages]


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"broker_url": "raftify://127.0.0.1"}, "is not the address of one node"),
        ({"broker_url": "raftify://127.0.0.1:1?nodes=a"}, "option 'nodes' is unknown"),
        ({"broker_url": "redis://127.0.0.1:1/0"}, "is not the URL of a cluster"),
        ({"broker_url": "raftify://127.0.0.1:1;raftify://127.0.0.1:2"}, "list all nodes in one"),
        ({"broker_url": None}, "the broker has no URL"),
        ({"broker_use_ssl": True}, "encrypted if you authenticate with RAFTIFY_ACCESS_TOKEN"),
        ({"broker_transport_options": {"token": "x"}}, "set the variable RAFTIFY_ACCESS_TOKEN instead"),
        ({"broker_transport_options": {"lease": 0}}, "lease=0 must be a number of seconds"),
        ({"broker_transport_options": {"max_stall": "1h"}}, "max_stall='1h' must be a number of seconds"),
        ({"broker_transport_options": {"max_redeliveries": -1}}, "at least 0, or None for no limit"),
        ({"broker_transport_options": {"priority_order": "asc"}}, "must be 'redis' or 'rabbitmq'"),
    ],
)
def test_a_wrong_setting_is_rejected_without_connecting(url: str, settings: dict[str, object], text: str) -> None:
    with pytest.raises((InvalidConfig, ImproperlyConfigured), match=text):
        app_for(url, **settings).connection_for_read().create_transport()


def test_the_backend_and_the_scheduler_reject_a_wrong_url(url: str) -> None:
    with pytest.raises(InvalidConfig, match="is not the address of one node"):
        app_for(url, result_backend="raftify://127.0.0.1").backend  # noqa: B018
    with pytest.raises(ImproperlyConfigured, match="set broker_url or beat_raftify_url"):
        Scheduler(app_for("memory://"))


def test_a_consumer_respects_its_prefetch_count_and_returns_its_messages_in_order(
    url: str, shared: kit.BlockingShared
) -> None:
    publish(url, *range(6))
    with connect(url) as connection:
        messages = receive(connection, 3, prefetch_count=3)
        assert shared.queue("mail").counts()[:3] == (3, 0, 3)
        messages[1].ack()
    with connect(url) as connection:
        assert payloads(receive(connection, 5, no_ack=True)) == [0, 2, 3, 4, 5]
    assert shared.queue("mail").counts()[:4] == (0, 0, 0, 0)


def test_a_requeued_message_is_marked_as_redelivered(url: str) -> None:
    publish(url, "letter")
    with connect(url) as connection:
        (first,) = receive(connection, 1)
        first.requeue()
        (second,) = receive(connection, 1)
        assert [one.delivery_info["redelivered"] for one in (first, second)] == [False, True]


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_forked_child_leaves_its_parents_messages_alone(url: str, shared: kit.BlockingShared) -> None:
    publish(url, "letter")
    with connect(url) as connection:
        receive(connection, 1)
        if (child := os.fork()) == 0:
            try:
                connection.close()
                publish(url, "from the child")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert shared.queue("mail").counts()[:3] == (1, 0, 1)


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_forked_child_can_consume_on_its_parents_connection(url: str, shared: kit.BlockingShared) -> None:
    publish(url, "for the parent")
    with connect(url) as connection:
        receive(connection, 1)
        if (child := os.fork()) == 0:
            try:
                publish(url, "for the child", routing_key="replies")
                receive(connection, 1, kombu.Queue("replies"))[0].ack()
                connection.close()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert [shared.queue(name).counts()[:3] for name in ("mail", "replies")] == [(0, 0, 1), (0, 0, 0)]


def test_a_job_that_is_no_message_does_not_stop_the_consumer(url: str, shared: kit.BlockingShared) -> None:
    for value in ("text", "{}", '{"properties": 1}', {"a": 1}, b"\xff", None):
        shared.queue("mail").put(value, attempts=1)
    publish(url, "letter")
    with connect(url) as connection:
        assert payloads(receive(connection, 1)) == ["letter"]
    assert shared.queue("mail").counts().dead == 6


@pytest.mark.parametrize(("order", "expected"), [("redis", [0, 5, 9]), ("rabbitmq", [9, 5, 0])])
def test_priorities_follow_either_convention(url: str, order: str, expected: list[int]) -> None:
    with connect(url, priority_order=order) as connection:
        for priority in (5, 0, 9):
            connection.Producer().publish(priority, routing_key="mail", priority=priority)
        assert payloads(receive(connection, 3)) == expected


def test_bindings_are_shared_between_connections_until_their_queue_is_deleted(
    url: str, shared: kit.BlockingShared
) -> None:
    exchange = kombu.Exchange("news", "topic")
    queue = kombu.Queue("sports", exchange, "sports.*")
    with connect(url) as connection:
        queue(connection.default_channel).declare()
        publish(url, "rain", exchange=exchange, routing_key="weather.today", declare=[exchange])
        publish(url, "goal", exchange=exchange, routing_key="sports.today", declare=[exchange])
        assert payloads(receive(connection, 1, queue)) == ["goal"]
    with connect(url) as connection:
        queue(connection.default_channel).delete()
    publish(url, "late", exchange=exchange, routing_key="sports.today", declare=[exchange])
    assert (shared.dict("kombu.bindings").size(), shared.list_queues()) == (0, [])


def test_deleting_a_queue_after_a_reply_logs_nothing(url: str, caplog: pytest.LogCaptureFixture) -> None:
    publish(url, "reply")
    with connect(url) as connection:
        receive(connection, 1, no_ack=True)
        connection.default_channel.after_reply_message_received("mail")
    assert [record.message for record in caplog.records if record.name == "raftify.celery"] == []


def test_an_abandoned_reply_queue_expires_with_its_binding(url: str, shared: kit.BlockingShared) -> None:
    exchange = kombu.Exchange("replies")
    with connect(url) as connection:
        kombu.Queue("reply", exchange, "key", expires=3600, message_ttl=7200)(connection.default_channel).declare()
        kombu.Queue("abandoned", exchange, "key", expires=1)(connection.default_channel).declare()
    publish(url, "pong", exchange=exchange, routing_key="key", declare=[exchange])
    eventually("the queue expires", lambda: [one.name for one in shared.list_queues()] == ["reply"])
    eventually("its binding expires", lambda: shared.dict("kombu.bindings").size() == 1)
    with connect(url) as connection:
        connection.default_channel.queue_unbind("reply", "replies", "key")
    assert shared.dict("kombu.bindings").size() == 0


def test_a_consumer_keeps_its_expiring_queue_bound(url: str, shared: kit.BlockingShared) -> None:
    bindings, queue = shared.dict("kombu.bindings"), kombu.Queue("reply", kombu.Exchange("replies"), "key", expires=1)
    with connect(url) as connection, connection.Consumer([queue], on_message=print):
        bindings.clear()
        eventually("the binding is renewed", bindings.size)
    eventually("the binding expires", lambda: not bindings.size())


def test_a_distant_task_waits_in_the_cluster_which_also_remembers_its_revocation(
    url: str, shared: kit.BlockingShared
) -> None:
    app = app_for(url, broker_connection_timeout=TIMEOUT)
    app.send_task("run", countdown=5).revoke()
    assert (shared.queue("celery").counts()[:2], shared.dict("celery.revoked").size()) == ((1, 0), 0)
    distant = app.send_task("run", countdown=30 * 86_400)
    app.control.revoke("elsewhere", destination=["celery@ann"])
    distant.revoke()
    assert shared.queue("celery").counts()[:2] == (1, 1)
    assert [one.key for one in shared.dict("celery.revoked").scan()] == [distant.id]
    assert shared.dict("celery.revoked").ttl(distant.id) > 30 * 86_400
    assert app.control.purge() == 2


def test_the_limit_on_redeliveries_applies_only_to_tasks(url: str, shared: kit.BlockingShared) -> None:
    publish(url, "task", headers={"task": "run", "id": "1"})
    publish(url, "letter")
    received: list[str] = []

    def requeue(message: Any) -> None:
        received.append(message.payload)
        message.requeue()

    with connect(url, max_redeliveries=2) as connection, connection.Consumer([kombu.Queue("mail")], on_message=requeue):
        while received.count("letter") < 6:
            connection.drain_events(timeout=TIMEOUT)
    (letter,) = shared.queue("mail").dead_letters()
    assert received.count("task") == 3
    assert letter.reason == "3 deliveries were not acknowledged, and max_redeliveries is 2"


def test_a_task_on_its_last_delivery_shares_no_consumer_with_other_redelivered_tasks(
    url: str, shared: kit.BlockingShared
) -> None:
    publish(url, "first", "second", headers={"task": "run"})
    for job in shared.queue("mail").take_many(2):
        job.fail(retry_in=0)
    publish(url, "new", headers={"task": "run"})
    messages: list[Any] = []
    with (
        connect(url, max_redeliveries=1) as connection,
        connection.Consumer([kombu.Queue("mail")], on_message=messages.append, prefetch_count=10),
    ):
        for _ in range(2):
            connection.drain_events(timeout=TIMEOUT)
        assert payloads(messages) == ["first", "new"]
        messages[0].ack()
        connection.drain_events(timeout=TIMEOUT)
        assert payloads(messages) == ["first", "new", "second"]
    assert shared.queue("mail").counts().dead == 0


async def test_async_code_can_send_tasks_and_read_results(url: str) -> None:
    assert app_for(url, broker_connection_timeout=TIMEOUT).send_task("run").state == states.PENDING


def test_a_success_is_final(url: str) -> None:
    backend = app_for(url).backend
    seen = []
    for state in (states.STARTED, "PROGRESS", states.SUCCESS, states.STARTED):
        backend.store_result("id", state.lower(), state)
        seen.append(backend.get_task_meta("id", cache=False)["result"])
    assert seen == ["started", "progress", "success", "success"]


def test_a_caller_sees_progress_and_the_results_of_a_large_group(url: str, shared: kit.BlockingShared) -> None:
    app = app_for(url, result_expires=3600)
    with pytest.raises(ResultTimeout):
        app.AsyncResult("first").get(timeout=0.01)
    app.backend.store_result("first", 50, "PROGRESS")
    seen = []

    def on_message(meta: dict[str, Any]) -> None:
        seen.append(meta["status"])
        app.backend.mark_as_done("first", 100)

    assert app.AsyncResult("first").get(TIMEOUT, on_message=on_message) == 100
    assert seen == ["PROGRESS", "SUCCESS"]
    assert 0 < (shared.dict("celery.results").ttl("celery-task-meta-first") or 0) <= 3600

    unfinished = list(range(150))

    def finish_all() -> None:
        while unfinished:
            app.backend.mark_as_done(f"id{unfinished[-1]}", unfinished.pop())

    group = app.GroupResult("group", [app.AsyncResult(f"id{number}") for number in unfinished])
    assert group.get(TIMEOUT, interval=0.01, on_interval=finish_all) == list(range(150))


def test_failures_can_expire_later_than_other_results(url: str, shared: kit.BlockingShared) -> None:
    app = app_for(url, result_expires=3600, result_failure_expires=timedelta(days=1))
    app.backend.mark_as_failure("failed", KeyError())
    assert 3600 < (shared.dict("celery.results").ttl("celery-task-meta-failed") or 0) <= 86_400


def test_a_caller_notices_a_failed_parent_without_polling(url: str) -> None:
    app, reads, reads_by_interval = app_for(url), [], []
    backend, read = app.backend, app.backend.get
    backend.get = lambda key: reads.append(key) or read(key)

    def on_interval() -> None:
        reads_by_interval.append(len(reads))
        if len(reads_by_interval) == 3:
            backend.mark_as_failure("second", KeyError("second"))

    header = app.GroupResult("header", [app.AsyncResult("first"), app.AsyncResult("second")])
    with pytest.raises(KeyError, match="second"):
        app.AsyncResult("body", parent=header).get(TIMEOUT, interval=0.01, on_interval=on_interval)
    assert reads_by_interval[:3] == [2, 2, 2]


def test_waiting_for_results_calls_their_then_callbacks_once(url: str) -> None:
    app, called = app_for(url), []
    single, group = app.AsyncResult("single"), app.GroupResult("group", [app.AsyncResult("a"), app.AsyncResult("b")])
    for result in (single, group, *group):
        result.then(lambda ready: called.append(ready.id))
        app.backend.mark_as_done(result.id, result.id)
    assert [result.get(TIMEOUT) for result in (single, group, group)] == ["single", ["a", "b"], ["a", "b"]]
    assert sorted(called) == ["a", "b", "group", "single"]


async def test_a_chord_may_contain_the_same_task_twice(url: str) -> None:
    async with kit.connect(url) as shared:
        chord = Chord(shared, "chord", None)
        await chord.set_size(2)
        assert [await chord.finish_part("task", index, index) for index in (0, 1)] == [None, ([0, 1], None)]


@pytest.mark.parametrize("seed", SEEDS)
async def test_one_task_completes_a_chord_wherever_its_workers_die(url: str, seed: int) -> None:
    rng = random.Random(seed)
    async with kit.connect(url) as shared:
        for number in range(10):
            chord, size, senders = Chord(shared, f"chord{number}", None), rng.randint(1, 6), {}
            await chord.set_size(size)

            async def deliver(index: int, chord: Chord = chord, senders: dict[int, object] = senders) -> None:
                for dies_after in [rng.random() * 0.01 for _ in range(rng.randrange(3))]:
                    attempt = asyncio.ensure_future(chord.finish_part(f"task{index}", index, index))
                    await asyncio.wait([attempt], timeout=dies_after)
                    attempt.cancel()
                    with suppress(asyncio.CancelledError):
                        await attempt
                if (header := await chord.finish_part(f"task{index}", index, index)) is not None:
                    senders[index] = header.outcomes
                    await chord.delete()

            await asyncio.gather(*map(deliver, rng.sample(range(size), size)))
            assert list(senders.values()) == [list(range(size))]
            assert await chord.finish_part("task0", 0, 0) is None


@pytest.mark.parametrize("seed", SEEDS)
def test_schedulers_with_skewed_clocks_send_each_tick_once(url: str, shared: kit.BlockingShared, seed: int) -> None:
    rng = random.Random(seed)
    now = datetime(2030, 1, 1, 12, 0, 30, tzinfo=UTC)

    def start() -> Scheduler:
        skew = timedelta(seconds=rng.uniform(-20, 20))
        app = app_for(url, timezone="Asia/Seoul", broker_connection_timeout=TIMEOUT)
        app.now = lambda: (now + skew).astimezone(app.timezone)
        app.conf.beat_schedule = {"minutely": {"task": "tick", "schedule": crontab()}}
        return Scheduler(app)

    schedulers = [start() for _ in range(3)]
    for _ in range(10 * 6 + 1):
        if rng.random() < 0.1:
            schedulers[rng.randrange(3)] = start()
        for scheduler in rng.sample(schedulers, 3):
            assert 0 <= scheduler.tick() <= 120
        now += timedelta(seconds=10)
    assert (
        shared.queue("celery").counts().waiting == shared.dict("celery.beat").get("minutely")["total_run_count"] == 10
    )


class Hosts:
    """Beat hosts whose clocks advance together."""

    def __init__(self, url: str, shared: kit.BlockingShared) -> None:
        self.url, self.shared, self.now = url, shared, datetime(2030, 1, 1, 12, 0, 30, tzinfo=UTC)

    def start(self, schedule: object, error: timedelta = timedelta(0), name: str = "shop") -> Scheduler:
        app = app_for(self.url, broker_connection_timeout=TIMEOUT)
        app.main, app.now = name, lambda: self.now + error
        app.conf.beat_schedule = {} if schedule is None else {"report": {"task": "tick", "schedule": schedule}}
        return Scheduler(app)

    def run(self, minutes: int, *schedulers: Scheduler) -> int:
        """Returns the number of tasks that the schedulers send in that time."""
        for _ in range(minutes * 3):
            self.now += timedelta(seconds=20)
            for scheduler in schedulers:
                scheduler.tick()
        return self.shared.queue("celery").purge()


@pytest.mark.parametrize("schedule", [60.0, crontab()], ids=["interval", "crontab"])
@pytest.mark.parametrize("error", [timedelta(days=1), timedelta(minutes=5), timedelta(days=-1)], ids=str)
def test_a_wrong_clock_neither_stops_nor_doubles_the_schedule(
    url: str, shared: kit.BlockingShared, caplog: pytest.LogCaptureFixture, schedule: Any, error: timedelta
) -> None:
    hosts = Hosts(url, shared)
    right, wrong = (hosts.start(copy(schedule), one) for one in (timedelta(0), error))
    assert hosts.run(2, right) in (1, 2)
    assert hosts.run(4, wrong, right) in (4, 5)
    assert hosts.run(2, wrong) in (1, 2)  # it counts from when it saw the last run
    assert hosts.run(4, right) in (3, 4)
    assert "the clock of a beat host is wrong" in caplog.text


def test_restarts_do_not_postpone_an_entry_whose_last_run_is_in_the_future(
    url: str, shared: kit.BlockingShared
) -> None:
    hosts = Hosts(url, shared)
    hosts.run(1, hosts.start(100.0, timedelta(days=365)))
    assert [hosts.run(1, hosts.start(100.0)) for _ in range(2)] == [0, 1]


@pytest.mark.parametrize(("other_app", "overdue"), [("shop", 0), ("blog", 1)])
def test_an_entry_that_is_removed_and_restored_starts_anew(
    url: str, shared: kit.BlockingShared, other_app: str, overdue: int
) -> None:
    hosts = Hosts(url, shared)
    assert [hosts.run(1, hosts.start(100.0)), hosts.run(3, hosts.start(None, name=other_app))] == [0, 0]
    restored = hosts.start(100.0)
    assert [hosts.run(1, restored), hosts.run(1, restored)] == [overdue, 1]


def test_the_scheduler_warns_that_it_ignores_django_celery_beat(
    url: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "django_celery_beat", ModuleType("django_celery_beat"))
    Scheduler(app_for(url))
    assert "django_beat:DatabaseScheduler" in caplog.text
