"""A node whose snapshot does not fit in memory exits with the reason."""

import asyncio
import sys
from pathlib import Path

import pytest

from raftify_ffi import Raft, kit
from support.harness import free_addrs, quick_config
from support.locations import PROGRAMS
from support.running.processes import run_command

PROGRAM = PROGRAMS / "restore_within_limit.py"


@pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mappings only on Linux")
@pytest.mark.deep
@pytest.mark.prints_traceback("MemoryError")
async def test_a_node_that_cannot_restore_its_state_exits_with_the_reason(tmp_path: Path) -> None:
    addrs = free_addrs(3)
    peers, config = dict(enumerate(addrs, 1)), quick_config(tmp_path / "logs", trailing_entries=0)
    first, second, third = (Raft.build(n, peers[n], kit.SharedState(), config, peers=peers) for n in peers)
    try:
        await asyncio.gather(first.run(), second.run(), third.run())
        await third.wait_for(ready=True, timeout=60)
        await third.close()
        for batch in range(10):
            jobs = [(b"%20000d" % (100 * batch + n), 0, 0.0, 5) for n in range(100)]
            await first.at("queues").within(60).call(kit.Queues.put_all, "mail", jobs)
        await second.wait_for(ready=True, timeout=60)
        await asyncio.gather(first.snapshot(), second.snapshot())
        # The first start receives the leader's snapshot. The later ones find it on their disk.
        for form in ("serve", "embedded", "run"):
            command = [sys.executable, str(PROGRAM), form, "16", "3", *addrs]  # the state has 20 MB
            ended = await asyncio.to_thread(run_command, command, tmp_path)
            assert ended.returncode > 0, ended.stderr
            assert "does not fit in the memory" in " ".join(ended.stderr.split())[-600:], ended.stderr
        # With more memory, as the error advises.
        async with Raft.build(3, peers[3], kit.SharedState(), config, peers=peers) as third:
            await third.at("queues").within(60).call(kit.Queues.put_all, "mail", jobs)
    finally:
        await asyncio.gather(first.close(), second.close(), third.close())
