"""Overload beside a follower, a leader or a client of the previous release, which `make test-older` builds."""

import json
import sys
from pathlib import Path

import pytest

from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, script
from support.locations import PROGRAMS
from support.running.child_environment import environment
from support.running.processes import run_command

#: How often a command may have been applied, by its `committed`.
ALLOWED_COUNTS = {True: {1}, False: {0}, None: {0, 1}}

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600), pytest.mark.xdist_group("busy_nodes")]


@pytest.mark.parametrize("older", ["follower", "leader", "client"])
def test_every_outcome_is_true_and_the_cluster_recovers(tmp_path: Path, older: str) -> None:
    old = older_environment()
    cluster = ProcessCluster(tmp_path, script("costly_node.py"))
    leader, follower = cluster[1], cluster[2]
    if older != "client":
        node = leader if older == "leader" else follower
        node.program = script("costly_node.py", environment=old)

    rejected = 0
    with cluster:
        cluster.transfer(leader)
        for turn, (node, mode) in enumerate([(leader, "plain"), (follower, "plain"), (follower, "session")]):
            command = [sys.executable, str(PROGRAMS / "burst_client.py"), node.addr, mode, str(1000 * turn)]
            result = run_command(command, tmp_path, old if older == "client" else environment())
            assert result.returncode == 0, result.stderr

            report = json.loads(result.stdout)
            for number, committed in report["committed"]:
                assert report["applied"].count(number) in ALLOWED_COUNTS[committed], (number, committed)
                rejected += committed is False

    assert rejected
