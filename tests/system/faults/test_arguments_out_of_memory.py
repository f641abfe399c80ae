"""A call has the same outcome whatever memory a node has when it applies the call."""

import sys
from pathlib import Path

import pytest

from raftify_ffi import Refused
from support.harness import ProcessCluster, script
from support.programs.meter_node import Meter, Reading


@pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mappings only on Linux")
@pytest.mark.deep
@pytest.mark.prints_traceback("MemoryError")
def test_a_small_node_refuses_a_large_call_and_stops_if_it_was_logged(tmp_path: Path) -> None:
    small, large = script("meter_node.py", "256"), script("meter_node.py", "1024")
    readings = [Reading(t=1, v=2)] * 380_000

    with ProcessCluster(tmp_path, small, nodes=1) as cluster:
        node = cluster[1]
        with cluster.connect() as client, pytest.raises(Refused, match="split it into several calls"):
            client.call(Meter.add, readings)

        node.restart(large)
        with cluster.connect() as client:
            assert client.call(Meter.add, readings) == len(readings)

        node.restart(small, settle=False)
        assert node.process.wait() != 0
        assert "out of memory" in node.process.wait_for_end_of_output()

        node.start(large)
        with cluster.connect() as client:
            assert client.call(Meter.count) == len(readings)
