"""What `raftify_cli health` concludes about members that lag, full disks, former addresses and a lost majority."""

from __future__ import annotations

import os
from pathlib import Path

from cluster import free_addrs, one_node, quick_config, wait_for_successor
from full_disks import fill
from polling import until
from stores import KeyValue

from raftify_ffi import Raft
from raftify_ffi.cli._status import assess

TIMEOUT_S = 60.0

TWO_HEALTHY = "3/3 voters up, 2 healthy, tolerates 0 failures; the cluster still serves requests"


async def health(*addrs: str, catch_up: float = 0.2) -> tuple[bool, str]:
    return (await assess(addrs, TIMEOUT_S, catch_up)).judge()


async def until_health_says(text: str, *addrs: str) -> tuple[bool, str]:
    return await until(lambda: health(*addrs), lambda result: text in result[1])


async def test_a_voter_without_room_for_a_snapshot_does_not_count_until_space_is_freed(
    tmp_path: Path, small_disk: Path
) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))

    def node(node_id: int) -> Raft[KeyValue]:
        config = quick_config(small_disk if node_id == 3 else tmp_path, trailing_entries=0)
        return Raft.build(node_id, peers[node_id], KeyValue(), config, peers)

    async with node(1) as one, node(2) as two:
        async with node(3) as three:
            await three.wait_for(ready=True, timeout=TIMEOUT_S)
        await wait_for_successor(one, 3)
        for key in range(5):
            await one.propose(b"%d=" % key + os.urandom(500_000).hex().encode(), timeout=TIMEOUT_S)
        for member in (one, two):
            await member.read(timeout=TIMEOUT_S)
            await member.snapshot()
        filler = fill(small_disk, 4 << 20)
        async with node(3):
            expected = f"{TWO_HEALTHY}; node 3: it cannot catch up"
            healthy, why = await until_health_says(expected, one.addr)
            assert not healthy and "free space" in why
            filler.unlink()
            assert (await until_health_says("3/3 voters up, tolerates 1 failure; leader", one.addr))[0]


async def test_a_full_disk_is_unhealthy_before_the_log_runs_into_it(small_disk: Path) -> None:
    async with one_node(small_disk, KeyValue()) as node:
        filler = fill(small_disk, 3 << 19)
        assert not (await until_health_says(f"the disk of {small_disk / 'node-1'} is full", node.addr))[0]
        filler.unlink()
        assert (await until_health_says("leader 1", node.addr))[0]
