"""Celery on a cluster that has reached its quota."""

import signal
from pathlib import Path

import pytest
from celery import states
from celery.exceptions import BackendStoreError
from kombu import Exchange, Queue

from raftify_ffi import QuotaExceeded, connect_blocking, kit
from support.kit.celery_workers import CeleryCluster, app_for
from support.polling import TIMEOUT, eventually

pytestmark = pytest.mark.hangs_after(600)


def set_quota(url: str, size: int) -> None:
    with connect_blocking(url) as client:
        client.set_state_quota(size)


def is_empty(url: str) -> bool:
    with kit.connect_blocking(url) as shared:
        return shared.queue("celery").counts()[:4] == (0, 0, 0, 0)


def test_a_worker_drains_a_backlog_that_has_reached_the_quota(tmp_path: Path) -> None:
    with CeleryCluster(tmp_path, 1) as cluster, app_for(url := cluster.url()) as app:
        set_quota(url, 1_000_000)  # the last task exceeds it, but by less than the headroom for results
        run = app.signature("run")
        held = (run.clone(["held"], {"gate": "held"}) | run.clone()).delay()
        results = []
        with pytest.raises(QuotaExceeded):
            for number in range(100):
                results.append(run.apply_async([f"task{number}"], headers={"padding": "x" * 30_000}))
        worker = cluster.worker(url, "solo")
        eventually("a task starts", lambda: cluster.records("started"))
        cluster.open_gate("held")
        assert [result.get(TIMEOUT) for result in results] == [f"task{number}" for number in range(len(results))]
        assert held.get(TIMEOUT) == "held"
        worker.interrupt(signal.SIGTERM)
        assert worker.wait(TIMEOUT) == 0


@pytest.mark.parametrize("pool", ["prefork", pytest.param("solo", marks=pytest.mark.deep)])
@pytest.mark.prints_traceback("has reached its quota", "time.sleep(seconds)")
def test_a_worker_starts_and_acknowledges_once_the_headroom_is_spent(pool: str, tmp_path: Path) -> None:
    with CeleryCluster(tmp_path, 1) as cluster, app_for(url := cluster.url()) as app:
        app.send_task("run", ["expired"], expires=0.001)
        app.send_task("run", ["failing", "not a number"], link_error=app.signature("join"))
        app.send_task("tracked", ["tracked"])
        stored = app.send_task("run", ["plain"])
        set_quota(url, 1)
        worker = cluster.worker(url, pool)
        eventually("the queue is empty", lambda: is_empty(url))
        assert cluster.records("started") == {"failing": 1, "tracked": 1, "plain": 1}
        assert stored.state == states.PENDING
        with pytest.raises(BackendStoreError, match="raftify_cli quota set") as caught:
            app.backend.store_result(stored.id, 1, states.SUCCESS)
        assert not app.backend.exception_safe_to_retry(caught.value)
        with pytest.raises(QuotaExceeded):
            app.control.ping()
        set_quota(url, 10**8)
        assert app.send_task("run", ["later"]).get(TIMEOUT) == "later"
        worker.interrupt(signal.SIGTERM)
        assert worker.wait(TIMEOUT) == 0


def test_a_binding_that_was_rejected_is_made_once_there_is_room(tmp_path: Path) -> None:
    with (
        CeleryCluster(tmp_path, 1) as cluster,
        app_for(url := cluster.url()) as app,
        kit.connect_blocking(url) as shared,
    ):
        set_quota(url, 1)
        with app.connection_for_write() as connection:
            channel, exchange = connection.default_channel, Exchange("news", "topic")
            for name in ("kept", "deleted"):
                Queue(name, exchange, "sport.*")(channel).declare()
            channel.queue_delete("deleted")
            assert [queue for _, _, queue in channel.get_table("news")] == ["kept"]
            set_quota(url, 10**8)
            eventually("it is bound", lambda: not connection.transport.postponed)
        assert [one.key for one in shared.dict("kombu.bindings").scan()] == ['["news", "sport.*", "kept"]']
