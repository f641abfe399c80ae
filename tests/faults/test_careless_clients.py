"""No request exhausts a node that has a hard memory limit. Run with `-s` to see the peak memory and the errors.

`NODE_MEMORY_MB=512` selects one memory limit for both seeds.
"""

from __future__ import annotations

import inspect
import json
import os
import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path
from typing import Any

import pytest
from limited_nodes import SERVE, LimitedNodes
from polling import eventually
from processes import Process

from raftify_ffi import connect_blocking, kit

pytestmark = [
    pytest.mark.deep,
    pytest.mark.hangs_after(1800),
    pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mappings only on Linux"),
]

TIMEOUT_S = 120
#: It counts towards the cluster's quota, but belongs to no prefix.
CHANNEL_BUFFER_BYTES = 16 << 20
#: These are no rejections. A client that floods its own connection delays its own calls and renewals, and its waits
#: for a held lock or a closed barrier can then reach their deadline.
DELAYS = ("RaftTimeout", "NoLeader", "LeaseLost", "NotAcquired")
#: The error of a retry whose first rejection was evicted from the session table by large results.
EVICTED_REASON = "the leader rejected the command, and the reason is no longer cached"
PROGRAM = Path(__file__).parents[1] / "support/programs/careless_client.py"
HANDLES = (
    *(kit.Barrier, kit.Channel, kit.Counter, kit.Dict, kit.Election, kit.Group, kit.Job, kit.Lease, kit.Limiter),
    *(kit.Partition, kit.Queue, kit.QueueGroup, kit.Set, kit.Shared, kit.Timers),
)
#: An error must have a number and the name of a setting, or say that the limit is fixed.
NAMES_A_LIMIT = re.compile(r"(?s)(?=.*\d).*(\bmax_[a-z_]+|quota|the limit is)")


def work(addrs: list[str], stop: threading.Event) -> int:
    """Takes a lock and a job in each round, and returns the number of rounds. No call may fail."""
    with kit.connect_blocking(*addrs) as connection:
        shared, rounds = connection.within(TIMEOUT_S), 0
        queue = shared.queue("orders")
        while not stop.wait(0.05):
            with shared.lock("orders", ttl=TIMEOUT_S):
                queue.put((rounds, "x" * 2000))
                job = queue.take(lease=TIMEOUT_S, timeout=TIMEOUT_S)
                assert job.value[0] == rounds
                job.done()
            rounds += 1
        return rounds


def operate(addrs: list[str], directory: Path, stop: threading.Event) -> None:
    """Makes the admin calls that read the whole state, on each node in turn. No call may fail."""
    for addr in cycle(addrs):
        if stop.wait(10):
            return
        with connect_blocking(addr) as client:
            client.snapshot(timeout=TIMEOUT_S)
            client.backup(backup := directory / "backup", timeout=TIMEOUT_S)
            backup.unlink()
            client.verify(timeout=TIMEOUT_S)


def public_calls() -> set[str]:
    methods = (method for handle in HANDLES for method in inspect.getmembers(handle, inspect.iscoroutinefunction))
    return {method.__qualname__ for name, method in methods if not name.startswith("_")}


@pytest.mark.parametrize(("seed", "memory_mb"), [(1, 400), (2, 256)])
def test_careless_clients_stop_neither_a_node_nor_another_client(tmp_path: Path, seed: int, memory_mb: int) -> None:
    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, int(os.environ.get("NODE_MEMORY_MB", memory_mb)), SERVE, stack)
        addrs, stop = list(nodes.addrs.values()), threading.Event()
        client = stack.enter_context(connect_blocking(*addrs))
        shared = kit.on(client).within(TIMEOUT_S)
        shared.counter("up").add()
        quota = client.status().quota.limit
        # Without quotas of their own, the careless clients would fill the cluster's, and new jobs would be rejected.
        prefix_quota = (quota - CHANNEL_BUFFER_BYTES) // 3
        for number in range(2):
            shared.set_prefix_quota(f"careless{number}", prefix_quota)
        largest_command = min(quota // 5, 16 << 20, prefix_quota)
        threads = stack.enter_context(ThreadPoolExecutor())
        worker, operator = threads.submit(work, addrs, stop), threads.submit(operate, addrs, tmp_path, stop)
        stack.callback(stop.set)

        def reports_of(number: int) -> list[dict[str, Any]]:
            url = f"raftify://{addrs[number]}/careless{number}?" + "&".join(f"node={addr}" for addr in addrs)
            arguments = [str(2 * seed + number), url, str(largest_command)]
            process = stack.enter_context(Process([sys.executable, str(PROGRAM), *arguments], tmp_path))
            reports = []
            while not reports or "called" not in reports[-1]:
                reports.append(json.loads(process.wait_for_line('{"', 900)))
                print(number, reports[-1])
            return reports

        def have_ended() -> bool:
            nodes.check_alive()
            assert not worker.done(), worker.result()
            assert not operator.done(), operator.result()
            return all(one.done() for one in careless)

        with nodes.phase("stress"):
            careless = [threads.submit(reports_of, number) for number in range(2)]
            eventually("the careless clients to end", have_ended, 1500)
            stop.set()
            rounds = worker.result()
            operator.result()
        reports = [report for one in careless for report in one.result()]
        errors = [report for report in reports if "error" in report and report["error"] not in DELAYS]
        called = {name for report in reports for name in report.get("called", ())}
        print(f"{rounds} rounds of the worker")
        assert rounds > 0
        rejections = [error for error in errors if error["message"] != EVICTED_REASON]
        assert [error for error in rejections if not NAMES_A_LIMIT.match(error["message"])] == []
        assert public_calls() - called == {"Shared.close", "Shared.set_prefix_quota"}
