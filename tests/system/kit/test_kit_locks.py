"""Locks and the like, with real nodes (docs/kit/locks.md)."""

import asyncio
import os
import signal
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import RaftTimeout, connect_blocking, kit
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters, free_ports
from support.harness import LoopCluster, ProcessCluster, serve
from support.locations import PROGRAMS
from support.plugins.skips import need
from support.polling import TIMEOUT, until
from support.programs.locked_writer import Ledger
from support.running.processes import Process

ENVIRONMENT = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), "PYTHONUNBUFFERED": "1"}


async def waiting(cluster: LoopCluster[Any], number: int) -> None:
    """Waits until so many wait for something."""
    await until(lambda: cluster.read(lambda state: len(state.leases.waiting.items) >= number))


async def test_a_holder_that_stood_still_changes_nothing_more(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(Ledger, nodes=3)
    addrs = ",".join(cluster.addrs.values())
    command = [sys.executable, str(PROGRAMS / "locked_writer.py"), addrs, "1"]
    with Process(command, tmp_path, ENVIRONMENT) as writer:
        first = int((await asyncio.to_thread(writer.wait_for_line, "locked")).split()[1])
        writer.interrupt(signal.SIGSTOP)
        async with kit.on(cluster[1].raft, leases="locks") as shared, shared.lock("ledger") as token:
            assert token > first
            await cluster.call(Ledger.write, token)
            writer.interrupt(signal.SIGCONT)
            await asyncio.to_thread(writer.wait_for_line, "lost")
            rows = await cluster.read(lambda ledger: list(ledger.rows))
        assert rows[-1] == token and set(rows[:-1]) <= {first}


async def test_a_forked_child_has_no_lock_of_its_parent(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)

    def parent() -> None:
        with kit.on(connect_blocking(cluster.addrs[1])) as shared, shared.lock("report") as held:
            child = os.fork()
            if child == 0:
                os._exit(_in_child(held, shared))
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
            assert not held.lost
            assert [holder.token for holder in shared.lock("report").holders()] == [held.token]

    await asyncio.to_thread(parent)


def _in_child(held: Any, shared: Any) -> int:
    """Returns the exit status: 0 if the child can do without its parent's lock."""
    try:
        with shared.lock("report", timeout=0):
            return 1
    except RaftTimeout:
        return 0 if held.lost else 2


@pytest.mark.skipif(sys.platform != "linux", reason="its clock is set with a C program")
async def test_a_clock_that_is_set_an_hour_ahead_and_back_takes_nobody_s_lock(tmp_path: Path) -> None:
    need("cc")
    shim, ahead, addr = tmp_path / "clock.so", tmp_path / "ahead", f"127.0.0.1:{free_ports(1)[0]}"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", shim, PROGRAMS / "clock.c", "-ldl"], check=True)
    ahead.write_bytes(bytes(8))
    program = serve(environment={**ENVIRONMENT, "LD_PRELOAD": str(shim), "AHEAD": str(ahead)})
    with ProcessCluster(tmp_path, program, {1: addr}):
        async with kit.connect(addr) as shared, kit.connect(addr) as other, shared.lock("report", ttl=5) as token:
            for seconds in (3600, -3600):
                with ahead.open("r+b") as file:
                    file.write(seconds.to_bytes(8, sys.byteorder, signed=True))
                if seconds > 0:
                    # The node goes by its new clock where dates are concerned, so this one is over.
                    date = datetime.now(UTC) + timedelta(minutes=30)
                    await shared.timers.at("soon", date, queue="jobs")
                    await (await shared.queue("jobs").take(timeout=TIMEOUT)).done()
                with pytest.raises(RaftTimeout):
                    async with other.lock("report", timeout=1.0):
                        pass
            assert (await shared.lock("report").holders())[0].token == token


async def test_an_interrupted_wait_leaves_no_claim(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    program = f"""
from raftify_ffi import kit

with kit.connect_blocking({cluster.addrs[1]!r}) as shared:
    try:
        with shared.lock("report"):
            print("has it")
    except KeyboardInterrupt:
        print("interrupted", flush=True)
        input()
"""
    async with kit.on(cluster[1].raft) as shared, shared.lock("report"):
        with Process([sys.executable, "-c", program], tmp_path, ENVIRONMENT) as other:
            await waiting(cluster, 1)
            other.interrupt(signal.SIGINT)
            await asyncio.to_thread(other.wait_for_line, "interrupted")
            while await cluster.read(lambda state: len(state.leases.claims)) > 1:
                await asyncio.sleep(0.01)
