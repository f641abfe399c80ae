"""The metrics of a node: their text, and what they measure."""

import asyncio
import json
import re
from pathlib import Path

import pytest

from raftify_ffi import NoLeader, Raft
from support.harness import free_addrs, one_node, quick_config
from support.locations import ROOT
from support.polling import TIMEOUT
from support.running.doc_examples import blocks
from support.state_machines.stores import KeyValue

PAGE = {block.directive: block.text for block in blocks(ROOT / "docs" / "reference" / "metrics.md")}
DASHBOARD = json.loads((ROOT / "docs" / "operations" / "grafana.json").read_text())


def value(metrics: str, name: str) -> float:
    (found,) = re.findall(rf"^{re.escape(name)} (\S+)$", metrics, re.MULTILINE)
    return float(found)


async def test_proposals_commits_syncs_and_batches_are_measured(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        await raft.propose(b"a=1")
        for _ in range(3):  # one after the other, then many in a turn of the event loop, then in one call
            await asyncio.gather(*(raft.propose(b"b=%d" % number) for number in range(100)))
            await raft.propose_many([b"c=1", b"d=1"])
        metrics = raft.metrics()
        for name in ("propose", "commit", "sync", "apply"):
            series = f"raftify_{name}_duration_seconds"
            count, seconds = (value(metrics, f'{series}_{end}{{node_id="1"}}') for end in ("count", "sum"))
            assert count > 0 and 0 < seconds < TIMEOUT, name
            assert value(metrics, f'{series}_bucket{{node_id="1",le="+Inf"}}') == count
            assert value(metrics, f'{series}_bucket{{node_id="1",le="5"}}') <= count
        # Of 307 proposals, one is measured for each turn of the event loop that made some.
        assert value(metrics, 'raftify_propose_duration_seconds_count{node_id="1"}') < 100
    assert value(raft.metrics(), 'raftify_apply_duration_seconds_count{node_id="1"}') > 0, "after the end, too"


async def test_proposals_of_other_event_loops_are_measured(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        name = 'raftify_propose_duration_seconds_count{node_id="1"}'
        before = value(raft.metrics(), name)
        await asyncio.to_thread(lambda: asyncio.run(raft.propose(b"a=1")))
        assert value(raft.metrics(), name) == before + 1


async def test_calls_that_fail_are_counted_by_their_error(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(2), start=1))
    async with Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path), peers) as raft:
        name = 'raftify_failed_calls_total{node_id="1",error="NoLeader"}'
        assert value(raft.metrics(), name) == 0
        with pytest.raises(NoLeader):
            await raft.propose(b"a=1", timeout=0.2)
        assert value(raft.metrics(), name) == 1
        # Prometheus's `rate` misses the first failures of a counter that did not exist before them.
        assert value(raft.metrics(), name.replace("NoLeader", "OverloadTimeout")) == 0


def test_every_alert_and_panel_keeps_clusters_apart() -> None:
    assert not re.findall(r"(?:max|sum)(?:\(| by \((?!job))", PAGE["save alerts.yml"])
    assert not re.findall(r'raftify_\w+\b(?!\{job=\\"\$job)', json.dumps(DASHBOARD["panels"]))


def test_every_alert_compares_something() -> None:
    text = PAGE["save alerts.yml"]
    assert len(re.findall(r"expr: .+ (?:==|>) [\d.]+$", text, re.MULTILINE)) == text.count("- alert:")
