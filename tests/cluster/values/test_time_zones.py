"""Times in the state keep their zones across snapshots."""

from datetime import datetime
from pathlib import Path

from raftify_ffi import Raft
from support.harness import one_node, quick_config
from support.polling import TIMEOUT
from support.replicated.time_zones import Calendar


async def test_a_new_cluster_follows_daylight_saving_time_after_a_restart(tmp_path: Path) -> None:
    async with one_node(tmp_path, Calendar()) as raft:
        await raft.within(TIMEOUT).call(Calendar.add, datetime(2024, 1, 1, 9), "Europe/Paris")
        await raft.snapshot()
    async with Raft.build(1, raft.addr, Calendar(), quick_config(tmp_path)) as again:
        assert await again.within(TIMEOUT).call(Calendar.in_summer) == "2024-07-01T09:00:00+02:00"
