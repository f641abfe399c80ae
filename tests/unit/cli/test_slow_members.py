"""How a slow member appears in the status, in `health` and in the metrics."""

import json

from raftify_ffi import SlowMember, Status
from raftify_ffi._telemetry.metrics import metrics_of
from raftify_ffi.cli._status import View
from support.running.cli_runner import status_of

SLOW = [{"node_id": 2, "cause": "disk", "delay": 0.2}]


def test_health_names_a_slow_member_once_and_passes() -> None:
    healthy, why = View({f"n:{node}": status_of(node, slow_members=SLOW) for node in (1, 2, 3)}).judge()
    assert healthy
    assert why.count("warning: node 2 is slow: its disk delays work by 200 ms") == 1


def test_the_status_and_the_metrics_name_a_slow_member() -> None:
    status = Status.from_json(json.dumps(status_of(1, slow_members=SLOW, peers={}).raw))
    assert status.slow_members == (SlowMember(2, "disk", 0.2),)
    assert status.to_dict()["slow_members"] == SLOW
    assert 'raftify_slow_member_delay_seconds{node_id="1",member="2",cause="disk"} 0.2\n' in metrics_of(status)
