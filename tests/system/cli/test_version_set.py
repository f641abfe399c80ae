"""`version set` with a migration that takes long, or that needs too much memory."""

import re
import signal
import sys
from functools import partial
from pathlib import Path

import pytest

from support.harness import ProcessCluster, script
from support.programs import migrating_node
from support.programs.migrating_node import Old
from support.running.child_environment import environment
from support.running.processes import Process

NODE = "migrating_node.py"
#: The deadline that an activation outlasts.
CALL_TIMEOUT_S = 10


def version_set(cluster: ProcessCluster, timeout: float) -> Process:
    arguments = ["version", "set", cluster[1].addr, "2", f"--timeout={timeout}"]
    return Process([sys.executable, "-m", "raftify_ffi.cli", *arguments], cluster.directory, environment())


@pytest.mark.deep
@pytest.mark.prints_traceback("a bad page")
def test_version_set_shows_progress_and_outlasts_its_timeout(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, script(NODE, "old"), 1) as cluster, cluster.connect() as client:
        client.call(Old.add, "a")
        for release, code, text in (("failing", 4, "failed to upgrade"), ("lean", 0, "version 2 is active")):
            cluster[1].restart(script(NODE, release), graceful=True)
            (tmp_path / "hold").touch()
            with version_set(cluster, CALL_TIMEOUT_S) as cli:
                for _ in range(4):  # one every five seconds
                    cli.wait_for_line("activating version 2 on node 1")
                (tmp_path / "hold").unlink()
                assert cli.wait() == code
                cli.wait_for_output(text)
        assert client.call(Old.first) == "A"


@pytest.mark.deep
@pytest.mark.prints_traceback("MemoryError")
@pytest.mark.parametrize("way_out", ["more memory", "a leaner upgrade"])
def test_nodes_that_an_upgrade_exhausts_name_ways_out_that_work(tmp_path: Path, way_out: str) -> None:
    release = partial(script, NODE, changed_code="refuse")
    with ProcessCluster(tmp_path, release("old")) as cluster:
        with cluster.connect() as client:
            client.call(Old.add, "a")
        for node in cluster.nodes:
            node.restart(release("greedy", "700"), graceful=True)

        (tmp_path / "hold").touch()
        with version_set(cluster, CALL_TIMEOUT_S) as cli:
            for node in cluster.nodes:
                node.process.wait_for_output("upgrading")
            (tmp_path / "hold").unlink()
            for node in cluster.nodes:
                assert node.process.wait() != 0
                assert "accept_code" in node.process.wait_for_output("give the node more memory")
            assert cli.wait() != 0

        program = release("greedy", "2000")
        if way_out == "a leaner upgrade":
            edited = tmp_path / NODE
            edited.write_text(Path(migrating_node.__file__).read_text().replace("    bytes(GREEDY_BYTES)\n", ""))
            leaner = partial(script, edited, "greedy", "700", changed_code="refuse")
            for node in cluster.nodes:
                node.start(leaner(), settle=False)
            refusal = cluster[1].process.wait_for_output('accept_code="')
            cluster.kill()
            for node in cluster.nodes:  # it may have refused to start and exited already
                assert node.process.wait() in (1, -signal.SIGKILL)
            program = leaner(accept_code=re.findall(r'accept_code="(\w+)"', refusal)[0])

        for node in cluster.nodes:
            node.program = program
        cluster.start()
        with cluster[3].connect() as client:
            client.call(Old.add, "b")
            assert client.call(Old.first) == "A"
            assert not client.verify().differences
