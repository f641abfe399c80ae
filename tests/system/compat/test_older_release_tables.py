"""`raftify_cli table` during the upgrade of a datastore's cluster."""

from pathlib import Path

import pytest

from raftify_ffi.cli._exit import ExitCode
from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, script
from support.running.child_environment import environment
from support.running.cli_runner import answer, failure, raftify_cli

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]


def test_only_an_upgraded_leader_writes_rows_and_every_member_applies_them(tmp_path: Path) -> None:
    def table(command: str, *words: str, stdin: bytes = b""):
        return raftify_cli(tmp_path, "table", command, cluster[2].addr, *words, "--timeout", "120", stdin=stdin)

    lines = b'{"table": "reminders", "key": "a", "value": []}\n{"alarm": "later", "seconds": 1000}'
    with ProcessCluster(tmp_path, script("datastore_node.py", environment=older_environment())) as cluster:
        cluster[1].restart(script("datastore_node.py", environment=environment()), graceful=True)
        cluster.transfer(cluster[2])
        message = failure(table("import", "-", stdin=lines), ExitCode.REJECTED)
        assert "the leader runs an earlier release" in message and "nothing was imported" in message

        cluster.transfer(cluster[1])
        assert answer(table("import", "-", "-o", "json", stdin=lines))["alarms"] == 1
        with cluster.connect() as client:
            assert client.verify(timeout=120).differences == ()
