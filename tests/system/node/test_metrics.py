"""The metrics of a node: their text, what they measure, and the page's alerts and dashboard in a real
Prometheus."""

import json
import math
import re
import shutil
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import PeerStatus, Role, Status
from raftify_ffi._telemetry.histograms import Durations
from raftify_ffi._telemetry.metrics import metrics_of
from support.harness import nodes_in_one_loop, wait_settled
from support.infrastructure.certificates import Authority
from support.locations import ROOT
from support.polling import TIMEOUT, eventually, until
from support.running.doc_examples import blocks, workspace_in
from support.running.processes import Process, free_ports, run_command
from support.state_machines.stores import KeyValue

PAGE = {block.directive: block.text for block in blocks(ROOT / "docs" / "reference" / "metrics.md")}
DASHBOARD = json.loads((ROOT / "docs" / "operations" / "grafana.json").read_text())


def value(metrics: str, name: str) -> float:
    (found,) = re.findall(rf"^{re.escape(name)} (\S+)$", metrics, re.MULTILINE)
    return float(found)


def test_the_metrics_are_what_prometheus_reads() -> None:
    peers = {2: PeerStatus("b:2", 90, 10, True, 0.1), 3: PeerStatus("c:3", None, None, False)}
    status = Status(1, "a:1", Role.LEADER, 7, 1, 100, 100, 99, 50, (1, 2, 3), (), peers)
    text = metrics_of(status, {"sync": Durations((3, 0, 2), 0.75, (0.001, 0.5))}, {"NoLeader": 4})
    lines = text.splitlines()
    assert 'raftify_is_leader{node_id="1"} 1' in lines and 'raftify_applied_entries_total{node_id="1"} 99' in lines
    assert 'raftify_peer_connected{node_id="1",peer="3"} 0' in lines
    assert 'raftify_failed_calls_total{node_id="1",error="NoLeader"} 4' in lines
    assert [line for line in lines if line.startswith("raftify_peer_lag_entries")] == [
        'raftify_peer_lag_entries{node_id="1",peer="2"} 10'
    ]
    assert [line for line in lines if line.startswith("raftify_sync")] == [
        'raftify_sync_duration_seconds_bucket{node_id="1",le="0.001"} 3',
        'raftify_sync_duration_seconds_bucket{node_id="1",le="0.5"} 3',
        'raftify_sync_duration_seconds_bucket{node_id="1",le="+Inf"} 5',
        'raftify_sync_duration_seconds_sum{node_id="1"} 0.75',
        'raftify_sync_duration_seconds_count{node_id="1"} 5',
    ]
    assert 'raftify_running{node_id="1"} 0' in metrics_of(Status(1, "a:1", Role.STOPPED))
    promtool = shutil.which("promtool")
    if promtool is None:
        pytest.skip("there is no promtool, which knows the conventions of Prometheus")
    checked = run_command(["sh", "-c", f"{promtool} check metrics <<'EOF'\n{text}EOF"], ROOT)
    assert (checked.returncode, checked.stdout + checked.stderr) == (0, "")


async def test_a_closed_node_reports_no_connections_and_no_lag(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 2, KeyValue) as nodes:
        leader = await wait_settled(nodes)
        await leader.propose(b"a=1", timeout=TIMEOUT)
        await until(lambda: all(peer.connected for node in nodes for peer in node.status.peers.values()))
    for node in nodes:
        metrics = node.metrics()
        assert value(metrics, f'raftify_peer_connected{{node_id="{node.node_id}",peer="{3 - node.node_id}"}}') == 0
        assert value(metrics, f'raftify_has_leader{{node_id="{node.node_id}"}}') == 0
        assert "raftify_peer_lag_entries" not in metrics


def test_a_healthy_cluster_does_not_hide_the_alerts_of_another(tmp_path: Path) -> None:
    promtool = shutil.which("promtool")
    if promtool is None:
        pytest.skip("there is no promtool, which evaluates alert rules")
    series = {
        'raftify_has_leader{job="good",node_id="1"}': "1x20",
        'raftify_has_leader{job="leaderless",node_id="1"}': "0x20",
        'raftify_has_leader{job="down",node_id="1"}': "1 1 stale",
        'raftify_peer_connected{job="good",node_id="1",peer="2"}': "1x20",
        'raftify_peer_connected{job="leaderless",node_id="1",peer="2"}': "0x20",
        'raftify_certificate_expiry_timestamp_seconds{job="good",node_id="1"}': f"{31 * 86400}x20",
        'raftify_certificate_expiry_timestamp_seconds{job="good",node_id="2"}': f"{29 * 86400}x20",
        'raftify_certificate_expiry_timestamp_seconds{job="good",node_id="3"}': "3600x20",
        'raftify_certificate_renewal_timestamp_seconds{job="good",node_id="3"}': "2700x20",
        'raftify_certificate_expiry_timestamp_seconds{job="good",node_id="4"}': "900x20",
        'raftify_certificate_renewal_timestamp_seconds{job="good",node_id="4"}': "0x20",
        'raftify_archive_lag_seconds{job="good",instance="a"}': "1x20",
        'raftify_archive_lag_seconds{job="good",instance="b"}': "0+60x20",
        'raftify_archive_lag_seconds{job="leaderless"}': "0+60x20",
        'raftify_archive_lag_seconds{job="down"}': "1 1 stale",
        'raftify_archive_is_ready{job="good"}': "1x20",
        'raftify_archive_is_ready{job="damaged"}': "0x20",
        'raftify_archive_failing_seconds{job="good"}': "0x20",
        'raftify_archive_failing_seconds{job="full"}': "0+60x20",
    }
    firing = {
        "ArchiveFails": [{"job": "damaged"}, {"job": "full"}],
        "ArchiveLags": [{"job": "down"}, {"job": "leaderless"}],
        "CertificateExpiresSoon": [{"job": "good", "node_id": "2"}, {"job": "good", "node_id": "4"}],
        "NoLeader": [{"job": "down"}, {"job": "leaderless"}],
        "MemberMissing": [{"job": "leaderless", "peer": "2"}],
    }
    case = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "alert_rule_test": [
            {"eval_time": "15m", "alertname": name, "exp_alerts": [{"exp_labels": one} for one in labels]}
            for name, labels in firing.items()
        ],
    }
    (tmp_path / "alerts.yml").write_text(PAGE["save alerts.yml"])
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["alerts.yml"], "tests": [case]}))
    done = run_command([promtool, "test", "rules", "test.yml"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr


class Prometheus:
    """A Prometheus that scrapes a node each second, with the page's configuration and alerts."""

    def __init__(self, url: str) -> None:
        self._url = url

    def get(self, path: str, **arguments: str) -> Any:
        """Returns the data of an answer, or None while the server does not listen."""
        try:
            with urllib.request.urlopen(f"{self._url}/api/v1/{path}?{urllib.parse.urlencode(arguments)}") as reply:
                return json.load(reply)["data"]
        except urllib.error.HTTPError as error:
            error.close()
            if error.code != 503:
                raise
        except OSError:
            pass
        return None

    def ask(self, query: str) -> list[float]:
        found = self.get("query", query=query) or {"result": []}
        return [float(one["value"][1]) for one in found["result"]]


def queries() -> Iterator[str]:
    """Yields the queries of the dashboard, and what the alerts compare with a limit."""
    for panel in DASHBOARD["panels"]:
        for target in panel["targets"]:
            yield target["expr"].replace("$__rate_interval", "10s").replace("$job", "kv")
    for compared in re.findall(r"expr: (.+) (?:==|>) [\d.]+$", PAGE["save alerts.yml"], re.MULTILINE):
        yield re.sub(r"\[\w+\]", "[10s]", compared)


#: Node 1 takes the leadership, because only the leader knows the lag of the others and measures commits.
BUSY_NODE = """
import asyncio, contextlib, sys
from raftify_ffi import Config, RaftError, TlsConfig, kit, run

async def main(raft):
    await kit.on(raft).queue('a "quoted" \\\\ name').put("a letter")
    await kit.on(raft).counter("shop:visits").add()
    while True:
        with contextlib.suppress(RaftError):
            await kit.on(raft).counter("ticks").add()
            if raft.status.leader_id != 1:
                await raft.transfer_leader(1)
            await kit.on(raft).set_prefix_quota("shop", "1MB")
            await kit.on(raft).dict("pages").set_max_size("1MB")
        await asyncio.sleep(0.1)

nodes = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}
config = Config(tick_interval=0.2, request_timeout=60, tls=TlsConfig("node-cert.pem", "node-key.pem", "node-ca.pem"))
more = {"main": main, "http": "127.0.0.1:8001"} if sys.argv[1] == "1" else {}
run(kit.SharedState(), nodes=nodes, node_id=int(sys.argv[1]), config=config, **more)
"""


@pytest.mark.deep
def test_a_real_prometheus_answers_the_dashboard_and_the_alerts(tmp_path: Path) -> None:
    program = shutil.which("prometheus")
    if program is None:
        pytest.skip("there is no prometheus; Debian has a package of that name")
    workspace = workspace_in(tmp_path)
    (tmp_path / "node.py").write_text(workspace.adapt(BUSY_NODE))
    Authority(tmp_path).issue("node")
    port, archiver_port = free_ports(2)
    scraping = PAGE["save prometheus.yml"].replace("15s", "1s")
    scraping = workspace.adapt(scraping).replace('"]', f'", "127.0.0.1:{archiver_port}"]')
    (tmp_path / "prometheus.yml").write_text(scraping)
    (tmp_path / "alerts.yml").write_text(PAGE["save alerts.yml"])
    archive = "raftify_cli --tls-cert node-cert.pem --tls-key node-key.pem --tls-ca node-ca.pem archive run"
    options = [f"--web.listen-address=127.0.0.1:{port}", "--config.file=prometheus.yml", "--storage.tsdb.path=series"]
    with (
        workspace.start("python node.py 1"),
        workspace.start("python node.py 2"),
        workspace.start("python node.py 3") as third,
        Process([program, *options], tmp_path),
        ExitStack() as later,
    ):
        prometheus = Prometheus(f"http://127.0.0.1:{port}")

        def answers(query: str) -> bool:
            found = prometheus.ask(query)
            return bool(found) and not any(map(math.isnan, found))

        eventually("a node runs", lambda: answers("raftify_running == 1"))
        archiver = later.enter_context(workspace.start(f"{archive} 127.0.0.1:7001 a --http 127.0.0.1:{archiver_port}"))
        archiver.wait_for_line("uploaded a base backup", 120)
        for query in queries():
            if "raftify_sql_" in query:  # these nodes run the kit, so Prometheus can only check the syntax
                assert prometheus.ask(query) == []
            else:
                eventually(query, lambda: answers(query))  # noqa: B023
        eventually(
            "its rules are in order",
            lambda: (
                [
                    rule["health"]
                    for group in (prometheus.get("rules") or {"groups": []})["groups"]
                    for rule in group["rules"]
                ]
                == ["ok"] * PAGE["save alerts.yml"].count("- alert:")
            ),
        )
        waiting = r"""raftify_queue_jobs{queue='a "quoted" \\ name',state="waiting"}"""
        assert eventually("a scrape includes the kit's metrics", lambda: prometheus.ask(waiting)) == [1.0]
        (missing,) = re.findall(r"expr: (.*peer_connected.*)", PAGE["save alerts.yml"])
        third.kill()
        eventually("the alert sees that node 3 is unreachable", lambda: prometheus.ask(missing) == [0.0])
