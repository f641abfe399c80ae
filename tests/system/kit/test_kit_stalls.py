"""`max_stall`: leases that outlast a blocked event loop, on the simulator's clock and with the native client."""

import ctypes
import sys

import pytest

from raftify_ffi import kit
from support.harness import ProcessCluster, serve


@pytest.mark.skipif(sys.platform == "win32", reason="needs the C library's sleep")
def test_a_handler_that_holds_the_gil_keeps_its_job(tmp_path):
    with ProcessCluster(tmp_path, serve(), 1) as cluster, kit.connect_blocking(cluster.url()) as shared:
        queue = shared.queue("mail")
        queue.put("letter")
        with queue.take(lease=4, max_stall="1m") as job:
            ctypes.PyDLL(None).sleep(6)
            assert not job.lost
        assert queue.counts()[:4] == (0, 0, 0, 0)
