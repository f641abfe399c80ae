"""A running cluster makes its class atomic."""

from pathlib import Path

import pytest

from raftify_ffi import ApplyError
from support.harness.loop import LoopCluster
from support.polling import until
from support.replicated.atomic_bank import BANK, PLAIN, balances, running
from support.replicated.releases import Load, edited
from support.replicated.releases import load as load
from support.replicated.verified import compare_all

BRANCH = edited(BANK, PLAIN, running("self.on_alarm('ann')\nraise KeyError('run')")) + "class Branch(Bank): ..."


async def test_a_rolling_deployment_makes_a_subclass_atomic(
    tmp_path: Path, load: Load, caplog: pytest.LogCaptureFixture
) -> None:
    old, new = load(BRANCH), load(BRANCH, {"(Bank)": "(Bank, version=2, atomic=Since(2))"})
    releases = [old.Branch]

    async with LoopCluster(lambda: releases[-1](), tmp_path / "nodes", changed_code="refuse") as cluster:
        await cluster.leader.raft.call(old.Branch.open, "ann", old.Account(99))
        releases.append(new.Branch)
        for node in cluster.nodes:
            await node.restart()
            with pytest.raises(ApplyError):
                await node.raft.call(new.Branch.run)
        assert "Changes made before an exception remain" in caplog.text

        raft = cluster.leader.raft
        await raft.set_version(2)
        caplog.clear()
        with pytest.raises(ApplyError):
            await raft.call(new.Branch.transfer, "ann", "nobody", 5)
        assert "Its changes were undone" in caplog.text and "remain" not in caplog.text

        await raft.call(new.Branch.remind, "ann")
        await until(lambda: [balances(node.store) for node in cluster.nodes], lambda all: all == [{"ann": 110}] * 3)
        await cluster.followers[0].restart()
        await compare_all(cluster)
        assert [node.store.transfers for node in cluster.nodes] == [4] * 3
