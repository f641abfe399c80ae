"""`raft_cluster`, as docs/testing.md describes it."""

from pathlib import Path

import pytest

from raftify_ffi import Config, InvalidArgument, Refused, kit
from raftify_ffi.testing import Cluster, RaftClusters
from support.state_machines.accounts import Accounts


async def test_comparing_sql_states_names_the_alternative(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(lambda: kit.SqliteStore(tmp_path / "data.db"), nodes=1)
    with pytest.raises(InvalidArgument, match=r"SqliteStore.*verify\(\)"):
        await cluster.states_equal()


async def test_a_refusal_comes_out_as_it_was_raised(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts, nodes=1)
    with pytest.raises(Refused, match="not enough money"):
        await cluster.call(Accounts.withdraw, "ann", 1)


async def test_a_cluster_needs_no_pytest(tmp_path: Path) -> None:
    async with Cluster(Accounts, tmp_path, 1) as cluster:
        assert isinstance(cluster.leader.raft.config, Config)
        assert await cluster.call(Accounts.deposit, "ann") == 1
