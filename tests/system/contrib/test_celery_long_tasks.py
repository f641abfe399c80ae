"""Tasks that hold the GIL, kill their worker or wait for a distant ETA, with real worker processes."""

import signal
from pathlib import Path

import pytest

from raftify_ffi import kit
from support.kit.celery_workers import CeleryCluster, app_for
from support.polling import TIMEOUT, eventually
from support.running.cli_runner import raftify_cli

pytestmark = pytest.mark.hangs_after(600)
DEEP = pytest.mark.deep
POOLS = ["solo", pytest.param("threads", marks=DEEP), pytest.param("prefork", marks=DEEP)]


def counts(url: str) -> tuple[int, ...]:
    """Returns the numbers of waiting, delayed, taken and dead jobs."""
    with kit.connect_blocking(url) as shared:
        return shared.queue("celery").counts()[:4]


@DEEP
@pytest.mark.parametrize("pool", ["solo", "threads", "prefork"])
def test_tasks_that_hold_the_gil_for_ten_leases_run_once(pool: str, tmp_path: Path) -> None:
    with CeleryCluster(tmp_path, 1) as cluster, app_for(url := cluster.url()) as app:
        for name in ("ann", "bob", "cat"):
            cluster.worker(url, pool, name, lease=3).wait_for_line("ready.")
        results = [app.send_task("hold_gil", ["late", 30]), app.send_task("hold_gil_early", ["early", 30])]
        results += [app.send_task("run", [f"short{number}"]) for number in range(10)]
        names = [result.get(TIMEOUT) for result in results]
        eventually("the queue is empty", lambda: counts(url) == (0, 0, 0, 0))
        assert cluster.records("started") == dict.fromkeys(names, 1)


@pytest.mark.parametrize("pool", POOLS)
def test_an_early_acknowledgement_is_committed_before_the_task_starts(pool: str, tmp_path: Path) -> None:
    with CeleryCluster(tmp_path, 1) as cluster, app_for(url := cluster.url()) as app:
        app.send_task("kill_worker_early", ["fatal"])
        assert cluster.worker(url, pool).wait(TIMEOUT) == -signal.SIGKILL
        assert (cluster.records("started"), counts(url)) == ({"fatal": 1}, (0, 0, 0, 0))


@DEEP
def test_a_prefetched_task_that_another_worker_has_taken_does_not_start(tmp_path: Path) -> None:
    with (
        CeleryCluster(tmp_path, 1) as cluster,
        app_for(url := cluster.url()) as app,
        kit.connect_blocking(url) as shared,
    ):
        results = [app.send_task("run", [name], {"gate": "busy"}) for name in ("first", "second")]
        prefetched = app.send_task("hold_gil_early", ["prefetched", 0])
        worker = cluster.worker(url, "threads", lease=3)
        worker.wait_for_line(f"[{prefetched.id}] received")
        worker.interrupt(signal.SIGSTOP)
        queue = shared.queue("celery")
        while prefetched.id not in (job := queue.take(lease=600, timeout=TIMEOUT)).value:
            pass
        worker.interrupt(signal.SIGCONT)
        cluster.open_gate("busy")
        worker.wait_for_line(f"[{prefetched.id}] does not start here")
        assert [result.get(TIMEOUT) for result in results] == ["first", "second"]
        assert "prefetched" not in cluster.records("started") and job.done()


@DEEP
@pytest.mark.prints_traceback("WorkerLostError")
def test_a_task_that_kills_its_process_becomes_a_dead_letter_that_the_cli_revives(tmp_path: Path) -> None:
    with CeleryCluster(tmp_path, 1) as cluster, app_for(url := cluster.url()) as app:
        result = app.send_task("crash", ["poison"])
        worker = cluster.worker(url, "prefork", max_redeliveries=1)
        worker.wait_for_line(f"crash[{result.id}] is now a dead letter")
        assert (cluster.records("started"), counts(url)) == ({"poison": 2}, (0, 0, 0, 1))
        assert "max_redeliveries is 1" in raftify_cli(tmp_path, "queue", "dead", url, "celery").stdout
        cluster.open_gate("poison")
        with kit.connect_blocking(url) as shared:
            (letter,) = shared.queue("celery").dead_letters()
        raftify_cli(tmp_path, "queue", "revive", url, "celery", str(letter.number))
        assert result.get(TIMEOUT) is None


@DEEP
def test_the_tasks_that_die_with_a_poison_task_do_not_become_dead_letters(tmp_path: Path) -> None:
    with CeleryCluster(tmp_path, 1) as cluster, app_for(url := cluster.url()) as app:
        results = [app.send_task("run", ["before"])]
        app.send_task("crash", ["poison"])
        results += [app.send_task("run", [name]) for name in ("after", "last")]
        for _ in range(2):
            assert cluster.worker(url, "solo", lease=3, max_redeliveries=1).wait(TIMEOUT) == -signal.SIGKILL
            eventually("the leases expire", lambda: counts(url)[2] == 0)
        cluster.worker(url, "solo", lease=3, max_redeliveries=1)
        assert [result.get(TIMEOUT) for result in results] == ["before", "after", "last"]
        eventually("only the poison task is left", lambda: counts(url) == (0, 0, 0, 1))
        assert cluster.records("started")["poison"] == 2


@DEEP
def test_distant_tasks_wait_in_the_cluster_and_stay_revoked_without_a_worker(tmp_path: Path) -> None:
    with (
        CeleryCluster(tmp_path, 1) as cluster,
        app_for(url := cluster.url()) as app,
        kit.connect_blocking(url) as shared,
    ):
        app.send_task("run", ["tomorrow"], countdown=86_400)
        kept, revoked = (app.send_task("run", [name], countdown=20) for name in ("kept", "revoked"))
        revoked.revoke()
        assert shared.dict("celery.revoked").ttl(revoked.id) > 86_400
        cluster.worker(url, "solo")
        assert kept.get(TIMEOUT) == "kept"
        eventually("the task is discarded", lambda: revoked.state == "REVOKED")
        eventually("only the distant task is left", lambda: counts(url) == (0, 1, 0, 0))
        assert cluster.records("started") == {"kept": 1}
