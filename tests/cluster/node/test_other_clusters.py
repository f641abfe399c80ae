"""Clients that find another cluster at some of their addresses. All clusters are real ones, of one node each."""

from contextlib import AbstractAsyncContextManager, AsyncExitStack
from pathlib import Path

import pytest

from raftify_ffi import ClusterMismatch, NoLeader, Raft, RaftServiceClient
from raftify_ffi._ffi.offline import rebuild
from support.harness import free_addrs, one_node
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT
from support.state_machines.stores import Purses


def cluster(log_dir: Path, addr: str) -> AbstractAsyncContextManager[Raft[Purses]]:
    return one_node(log_dir, Purses(), addr=addr)


async def test_a_client_with_addresses_of_two_clusters_stays_with_the_first(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    ours, other = free_addrs(2)
    async with AsyncExitStack() as stack, RaftServiceClient.connect(ours, other) as client:
        async with cluster(tmp_path / "ours", ours):
            assert await client.within(TIMEOUT).call(Purses.put, "ann") == 1
            # The other cluster starts only now. Otherwise it would answer first whenever ours is slow.
            stranger = await stack.enter_async_context(cluster(tmp_path / "other", other))
        reason = f"the cluster at {other} .* List the members of only one cluster"
        await times_out(lambda timeout: client.within(timeout).call(Purses.put, "ann"), NoLeader, reason, first=1.0)
        await times_out(lambda timeout: client.within(timeout).call(Purses.all), NoLeader, reason, first=1.0)
        warnings = [record.getMessage() for record in caplog.records if record.name == "raftify.transport"]
        assert len([text for text in warnings if ours in text and other in text]) == 1, warnings
        async with cluster(tmp_path / "ours", ours):
            assert await client.within(TIMEOUT).call(Purses.put, "ann") == 2
        assert await stranger.read(lambda store: dict(store.money)) == {}


@pytest.mark.parametrize("restored", [False, True], ids=["bootstrapped again", "restored"])
async def test_a_client_says_that_another_cluster_took_the_place_of_its_own(tmp_path: Path, restored: bool) -> None:
    (addr,) = free_addrs(1)
    async with RaftServiceClient.connect(addr) as client:
        async with cluster(tmp_path / "before", addr) as raft:
            assert await client.call(Purses.put, "ann") == 1
            await raft.backup(tmp_path / "backup")
        if restored:
            rebuild(tmp_path / "backup", tmp_path / "after", {1: addr})
        async with cluster(tmp_path / "after", addr):
            for _ in range(2):
                with pytest.raises(ClusterMismatch, match="create a new client or restart this application") as caught:
                    await client.call(Purses.put, "ann")
                assert caught.value.committed is False
            async with RaftServiceClient.connect(addr) as new:
                assert await new.call(Purses.put, "ann") == 1 + restored
