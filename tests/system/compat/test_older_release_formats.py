"""Each kind of class reaches the newest library format once its last member is upgraded, and can roll back until then."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, Program, script
from support.polling import TIMEOUT, eventually
from support.programs.format_node import Bell, Calendar, Notes, Plain, Shared

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]


def older(cls: type, *arguments: str) -> Program:
    return script("format_node.py", cls.__name__, *arguments, environment=older_environment())


class Writer:
    """Calls `add` on a thread of its own, until it is closed."""

    def __init__(self, cluster: ProcessCluster, cls: Any) -> None:
        self.results: list[int] = []
        self._is_over = threading.Event()
        self._pool = ThreadPoolExecutor(1)
        self._writing = self._pool.submit(self._write, cluster, cls)

    def _write(self, cluster: ProcessCluster, cls: Any) -> None:
        with cluster.connect(session=True) as client:
            while not self._is_over.wait(0.02):
                self.results.append(client.call(cls.add))

    def wait_for_writes(self) -> None:
        goal = len(self.results) + 3
        eventually("the cluster takes writes", lambda: len(self.results) >= goal or self._writing.done())
        assert not self._writing.done(), self._writing.exception()

    def close(self) -> None:
        self._is_over.set()
        self._pool.shutdown()
        self._writing.result()


def assert_equal_states(cluster: ProcessCluster) -> None:
    with cluster.connect() as client:
        assert client.verify(timeout=TIMEOUT).differences == ()
    assert [node.status().error for node in cluster.nodes] == [None] * 3


@pytest.mark.parametrize("cls", [Plain, Bell, Calendar, Shared, Notes])
def test_a_class_is_upgraded_under_writes(cls: Any, tmp_path: Path) -> None:
    old, new = older(cls), script("format_node.py", cls.__name__)
    # A new cluster of these two starts in format 9, so this imitates one that is older.
    founder = older(cls, "8") if cls in (Bell, Calendar) else old

    with ProcessCluster(tmp_path, founder) as cluster, closing(Writer(cluster, cls)) as writer:

        def restart(node_id: int, program: Program, *, graceful: bool = True) -> None:
            """Lets the node lead, because only a leader raises the format."""
            cluster[node_id].restart(program, graceful=graceful)
            cluster.transfer(cluster[node_id])
            writer.wait_for_writes()

        writer.wait_for_writes()
        if founder is not old:
            for node in cluster.nodes:
                restart(node.id, old)
        before = cluster[1].status().format

        # Node 1 loads a snapshot of the other release, and node 2 replays its log.
        restart(1, new)
        restart(2, new, graceful=False)
        restart(1, old)
        assert_equal_states(cluster)

        restart(1, new)
        assert cluster[1].status().format.active == before.active

        restart(3, new)
        newest = cluster[3].status().format.supported[3]
        eventually("the format has risen", lambda: cluster[3].status().format.active == newest)
        restart(2, new, graceful=False)
        assert_equal_states(cluster)

        if before.supported[1] == newest:  # otherwise the previous release cannot run this format
            restart(1, old)
            restart(2, old, graceful=False)
            assert_equal_states(cluster)

        if cls is Calendar:
            with cluster.connect() as client:
                assert client.call(Calendar.week_after, 1) == "2027-03-31T09:00:00+01:00"
                assert client.call(Calendar.week_after, writer.results[-1]) == "2027-03-31T09:00:00+02:00"

    assert writer.results == list(range(1, len(writer.results) + 1))
