"""The leader rejects a command that a node cannot afford, before it is logged or decoded."""

import asyncio

import pytest

from raftify_ffi import QuotaExceeded, RaftServiceClient, Refused, kit
from raftify_ffi._classes.definition.arguments import MAX_COMMAND_ITEMS
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT
from support.replicated.large_commands import MIB, call, machine_of, outcomes, write


def test_a_command_that_fits_the_quota_but_not_the_memory_is_rejected() -> None:
    entry = write({f"{number:06}": b"1" for number in range(100_000)}, ttl=5)
    assert outcomes(machine_of(SharedState(), 32 * MIB), entry) == ["quota"]
    assert outcomes(machine_of(SharedState(), 64 * MIB), entry) == ["logged"]


async def test_the_leader_rejects_large_commands_from_every_route(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3, state_quota=4 * MIB)
    too_many = call("Sets", "add", "sets", name="s", members=[b""] * (MAX_COMMAND_ITEMS + 1))
    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
        shared = kit.on(client).within(TIMEOUT)
        await shared.dict("d").set("fits", bytes(3 * MIB))
        for sender in (client, *(node.raft for node in cluster.nodes)):
            with pytest.raises(Refused, match="has 250,001 items, but the limit is 250,000") as refused:
                await sender.propose(too_many, timeout=TIMEOUT)
            with pytest.raises(QuotaExceeded, match=r"would add about 2,09.* its quota is 4,194,304 bytes") as full:
                await sender.propose(write({"more": bytes(2 * MIB)}), timeout=TIMEOUT)
            assert (refused.value.code, refused.value.committed, full.value.committed) == ("too_many", False, False)
        writes = (shared.dict("d").set(str(number), bytes(300_000)) for number in range(8))
        results = await asyncio.gather(*writes, return_exceptions=True)
        assert sorted(type(one).__name__ for one in results) == ["QuotaExceeded"] * 5 + ["int"] * 3
        assert (await shared.dict("d").size(), await shared.set("s").size()) == (4, 0)
