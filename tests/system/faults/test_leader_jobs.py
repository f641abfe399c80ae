"""An application's async `leadership()` block defers a handover for its own slowness (S42, choice of leader)."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from raftify_ffi import RaftError
from support.harness import ProcessCluster, script
from support.polling import eventually
from support.programs.job_node import STEP_S, Letters

pytestmark = pytest.mark.deep

HUNG_PROGRAM_S = 3


@contextmanager
def led_by_node_1(directory: Path, kind: str) -> Iterator[ProcessCluster]:
    with ProcessCluster(directory, script("job_node.py", kind, hung_program=HUNG_PROGRAM_S)) as cluster:
        cluster.transfer(cluster[1])
        yield cluster


def start_job(cluster: ProcessCluster) -> None:
    (cluster.directory / "job-1").touch()
    cluster[1].process.wait_for_output("job: started")


def write_until(cluster: ProcessCluster, what: str, holds: Callable[[], object]) -> None:
    """An application's delay shows only while the node has work for it."""
    with cluster.connect() as client:

        def write_and_check() -> object:
            with suppress(RaftError):  # a hung leader does not reply
                client.within(1).call(Letters.remind)
            return holds()

        eventually(what, write_and_check)


def write_until_replaced(cluster: ProcessCluster) -> None:
    write_until(cluster, "another node leads", lambda: cluster[2].status().leader_id in (2, 3))


def test_a_job_that_makes_its_node_slow_runs_to_its_end_before_the_handover(tmp_path: Path) -> None:
    with led_by_node_1(tmp_path, "async") as cluster:
        output = cluster[1].process
        term = cluster[2].status().term
        start_job(cluster)
        (tmp_path / "stall-1").touch()  # the node stays slow after the job

        def is_reported() -> bool:
            return (1, "application") in [(slow.node_id, slow.cause) for slow in cluster[2].status().slow_members]

        def steps() -> int:
            assert "job: cancelled" not in output.output
            return output.output.count("job: step")

        write_until(cluster, "node 1 is reported as slow", is_reported)
        # A slow leader without a job hands over after `hung_program`.
        last_step = steps() + 3 * HUNG_PROGRAM_S / STEP_S
        write_until(cluster, "the job has continued", lambda: steps() >= last_step)
        write_until(cluster, "node 1 is still reported as slow", is_reported)
        assert cluster[2].status().term == term

        (tmp_path / "job-1").unlink()
        output.wait_for_output("job: finished")
        write_until_replaced(cluster)


def test_a_job_that_hangs_does_not_keep_the_leadership(tmp_path: Path) -> None:
    with led_by_node_1(tmp_path, "async") as cluster:
        start_job(cluster)
        (tmp_path / "hang-1").touch()
        write_until_replaced(cluster)

        (tmp_path / "hang-1").unlink()
        cluster[1].process.wait_for_output("job: cancelled")


def test_a_blocking_leadership_block_does_not_keep_a_slow_leader(tmp_path: Path) -> None:
    with led_by_node_1(tmp_path, "blocking") as cluster:
        start_job(cluster)
        (tmp_path / "slow-1").touch()
        write_until_replaced(cluster)

        cluster[1].process.wait_for_output("job: lost its leadership")


def test_the_librarys_own_leadership_block_does_not_keep_a_slow_leader(tmp_path: Path) -> None:
    with led_by_node_1(tmp_path, "async") as cluster:
        (tmp_path / "stall-1").touch()
        write_until_replaced(cluster)

        cluster[1].process.wait_for_output("this node's application is slow")
