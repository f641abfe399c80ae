"""Celery with real worker and beat processes, while they and the nodes are killed."""

import signal
from pathlib import Path

import pytest
from celery import chord
from celery.exceptions import BackendGetMetaError
from kombu.exceptions import OperationalError

from raftify_ffi import kit
from support.kit.celery_workers import CeleryCluster, app_for
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT, eventually

pytestmark = pytest.mark.hangs_after(600)
LEASE_S = 5
#: An ETA without a time zone, which keeps its task in a worker.
IN_WORKER_ETA = "2100-01-01T00:00:00"


def is_empty(url: str) -> bool:
    with kit.connect_blocking(url) as shared:
        return shared.queue("celery").counts()[:4] == (0, 0, 0, 0)


@pytest.mark.deep
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_only_the_tasks_of_a_killed_worker_repeat(pool: str, tmp_path: Path, failure: Failure) -> None:
    with CeleryCluster(tmp_path, 3) as cluster, app_for(url := cluster.url()) as app:
        run = app.signature("run")
        doomed = cluster.worker(url, pool, "doomed", LEASE_S)
        held = run.delay("held", gate="held")
        doomed.wait_for_line("received")
        eventually("a task starts", lambda: cluster.records("started"))
        doomed.kill_group()
        cluster.open_gate("held")

        survivor = cluster.worker(url, pool, "survivor", LEASE_S)
        long = run.delay("long", 3 * LEASE_S)
        distant = run.apply_async(["distant"], countdown=3 * LEASE_S)
        eventually("the long task starts", lambda: "long" in cluster.records("started"))
        names = [f"task{number}" for number in range(20)]
        joined = chord([run.clone([name]) for name in names[:10]], app=app)(app.signature("join"))
        failure.fail_process(cluster.leader().process)
        results = [held, long, distant, *(run.delay(name) for name in names[10:])]

        assert [result.get(TIMEOUT) for result in results] == ["held", "long", "distant", *names[10:]]
        assert joined.get(TIMEOUT) == " ".join(names[:10])
        eventually("the queue is empty", lambda: is_empty(url))
        assert cluster.records("started") == {"held": 2, **dict.fromkeys(["long", "distant", "join", *names], 1)}
        survivor.interrupt(signal.SIGTERM)
        assert survivor.wait(TIMEOUT) == 0


@pytest.mark.prints_traceback("WorkerLostError")
def test_a_worker_survives_a_crashed_child_and_an_outage_and_shuts_down_gracefully(tmp_path: Path) -> None:
    with CeleryCluster(tmp_path, 1) as cluster, app_for(url := cluster.url()) as app:
        run = app.signature("run")
        worker = cluster.worker(url, "prefork")
        header = [app.signature("crash_once", ["crash"]), run.clone(["plain"])]
        assert chord(header, app=app)(app.signature("join")).get(TIMEOUT) == "crash plain"

        revoked = run.apply_async(["revoked"], eta=IN_WORKER_ETA)
        inspect = app.control.inspect(timeout=TIMEOUT, limit=1)
        eventually("the task is scheduled", lambda: inspect.scheduled()["celery@worker"])
        revoked.revoke()
        assert inspect.revoked() == {"celery@worker": [revoked.id]}

        during = app.send_task("run_and_store_at", ["during", cluster.url(timeout=1)])
        eventually("the task starts", lambda: "during" in cluster.records("started"))
        cluster[1].kill()
        with app_for(cluster.url(timeout=0.2), broker_connection_timeout=0.2, task_publish_retry=False) as impatient:
            with pytest.raises(OperationalError):
                impatient.send_task("run", ["unsent"])
            with pytest.raises(BackendGetMetaError, match="cannot read from the result backend"):
                impatient.AsyncResult(during.id).ready()
        cluster.open_gate("during")
        worker.wait_for_line("cannot write to the result backend")
        cluster.start()
        assert during.get(TIMEOUT) == "during"

        last = run.delay("last", gate="last")
        eventually("the last task starts", lambda: "last" in cluster.records("started"))
        unstarted = run.apply_async(["unstarted"], eta=IN_WORKER_ETA)
        worker.wait_for_line(f"[{unstarted.id}] received")
        worker.interrupt(signal.SIGTERM)
        worker.wait_for_line("Warm shutdown")
        cluster.open_gate("last")
        assert (worker.wait(TIMEOUT), last.get(TIMEOUT)) == (0, "last")
        assert cluster.records("started") == {"crash": 2, "plain": 1, "join": 1, "during": 1, "last": 1}
        with kit.connect_blocking(url) as shared:
            waiting = "".join(job.value for job in shared.queue("celery").jobs())
            assert ("'unstarted'" in waiting, "'last'" in waiting) == (True, False), worker.text()


def test_a_publish_that_is_retried_after_an_unknown_outcome_is_enqueued_once(tmp_path: Path) -> None:
    with CeleryCluster(tmp_path, 1) as cluster, kit.connect_blocking(cluster.url()) as shared:
        node, errors = cluster[1], []

        def resume(error: Exception, interval: float) -> None:
            if not errors:
                node.resume(settle=False)
            errors.append(error)

        with app_for(cluster.url(timeout=1), broker_connection_timeout=TIMEOUT) as app:
            app.send_task("run", retry_policy={"max_retries": None})
            node.pause()
            app.send_task("run", retry_policy={"max_retries": None, "errback": resume})
        assert errors and shared.queue("celery").counts().waiting == 2


@pytest.mark.deep
@pytest.mark.prints_traceback("Connection to broker lost")
def test_an_idle_worker_reports_an_outage_and_reconnects(tmp_path: Path) -> None:
    with CeleryCluster(tmp_path, 1) as cluster, app_for(cluster.url()) as app:
        worker = cluster.worker(cluster.url(timeout=1), "threads")
        worker.wait_for_line("ready.")
        cluster[1].kill()
        worker.wait_for_line("Connection to broker lost")
        cluster.start()
        assert app.signature("run").delay("after").get(TIMEOUT) == "after"


@pytest.mark.deep
def test_beat_continues_after_a_scheduler_is_killed_and_the_leader_fails(tmp_path: Path, failure: Failure) -> None:
    with CeleryCluster(tmp_path, 3) as cluster, kit.connect_blocking(url := cluster.url()) as shared:
        first = cluster.celery(url, "beat")
        eventually("beat runs", lambda: cluster.records("beats"))
        others = [cluster.celery(url, "beat", "--loglevel=info") for _ in range(2)]
        for other in others:
            other.wait_for_line("beat: Starting")
        first.kill()
        failure.fail_process(cluster.leader().process)
        eventually(
            "another beat takes over",
            lambda: sum(cluster.records("beats")[str(other.pid)] for other in others) >= 6,
        )
        for other in others:
            other.kill()
        sent = shared.queue("celery").counts().waiting
        ticks = shared.dict("celery.beat").get("tick")["total_run_count"]
        assert ticks - 3 <= sent <= ticks  # each killed scheduler may have claimed a tick without sending it
