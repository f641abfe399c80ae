"""A node's background work as the operating system and Prometheus see it."""

import json
import os
import re
import resource
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from support.harness import ProcessCluster, serve
from support.locations import ROOT
from support.plugins import skips
from support.polling import eventually

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="it inspects another process")


@linux_only
def test_no_thread_has_a_lower_priority_than_its_process(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, serve(), nodes=1) as cluster, cluster.connect() as client:
        client.backup(tmp_path / "backup")
        priorities = set()
        for thread in Path(f"/proc/{cluster[1].process.pid}/task").iterdir():
            with suppress(ProcessLookupError):
                priorities.add(os.getpriority(os.PRIO_PROCESS, int(thread.name)))
        assert priorities == {os.getpriority(os.PRIO_PROCESS, 0)}


@linux_only
def test_a_node_that_cannot_accept_connections_reports_it(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, serve(), nodes=1) as cluster, cluster.connect() as client:

        def failing() -> list[str]:
            return [task.name for task in client.status().failing_tasks]

        assert failing() == []
        pid = cluster[1].process.pid
        host, _, port = cluster[1].addr.rpartition(":")
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        with socket.create_connection((host, int(port))):
            eventually("the failure is reported", lambda: "accept" in failing())
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        eventually("the report ends", lambda: not failing())


def test_the_alert_fires_for_the_node_whose_task_keeps_failing(tmp_path: Path) -> None:
    skips.need("promtool")
    page = (ROOT / "docs" / "reference" / "metrics.md").read_text()
    (rules,) = re.findall(r"save alerts.yml -->\n```yaml\n(.*?)```", page, re.DOTALL)
    values = {1: "0 1 1 1", 2: "0 1 0 0"}
    expected = [{"exp_labels": {"job": "kv", "node_id": "1"}}]
    case = {
        "interval": "1m",
        "input_series": [
            {"series": f'raftify_failing_tasks{{job="kv",node_id="{node}"}}', "values": values[node]} for node in values
        ],
        "alert_rule_test": [{"eval_time": "3m", "alertname": "BackgroundTaskFails", "exp_alerts": expected}],
    }
    (tmp_path / "alerts.yml").write_text(rules)
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["alerts.yml"], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=tmp_path, check=True)
