"""Learners that take the place of lost voters (`replace_lost_voters`)."""

import logging
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Role
from support.harness import QUICK_ELECTIONS, LoopCluster
from support.polling import until
from support.state_machines.stores import KeyValue


async def with_learner(cluster: LoopCluster[Any]) -> tuple[int, int, int, int]:
    """Makes one of four voters a learner. Returns the leader, two more voters and the learner."""
    led = (await cluster.wait_settled()).id
    one, other, learner = (node.id for node in cluster.nodes if node.id != led)
    await cluster[led].raft.members.demote(learner)
    return led, one, other, learner


async def test_a_learner_takes_the_place_of_a_killed_voter(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with LoopCluster(
        KeyValue, tmp_path, nodes=4, replace_lost_voters=3.0, raft_config=QUICK_ELECTIONS
    ) as cluster:
        _, one, lost, learner = await with_learner(cluster)
        await cluster.propose(b"a=1")
        await cluster[lost].kill()
        await until(lambda: lost not in cluster[one].status.voters and learner in cluster[one].status.voters)
        assert len(cluster[one].status.voters) == 3
        await cluster.propose(b"b=2")
        assert await cluster[learner].raft.read(lambda store: store.data) == {"a": "1", "b": "2"}
        await until(lambda: "which was removed after being unreachable for 3 s (replace_lost_voters)" in caplog.text)
        await cluster[lost].start()
        await until(lambda: cluster[lost].status.role is Role.REMOVED)


async def test_a_voter_that_only_the_leader_does_not_reach_is_kept(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.WARNING, "raftify")
    async with LoopCluster(
        KeyValue, tmp_path, nodes=4, replace_lost_voters=3.0, raft_config=QUICK_ELECTIONS
    ) as cluster:
        led, one, cut, _ = await with_learner(cluster)
        voters = cluster[led].status.voters
        monkeypatch.setattr(cluster._links, "are_linked", lambda a, b: {a, b} != {led, cut})
        try:
            await until(lambda: f"but node {one} is connected to it" in caplog.text)
            assert cluster[led].status.voters == voters
        finally:
            monkeypatch.undo()
            cluster._links._loop.call_soon_threadsafe(cluster._links._wake)


async def test_without_the_setting_a_lost_voter_stays_one(tmp_path: Path) -> None:
    async with LoopCluster(KeyValue, tmp_path, nodes=4) as cluster:
        led, _, lost, _ = await with_learner(cluster)
        assert cluster[led].raft._background == []
        await cluster[lost].kill()
        assert lost in cluster[led].status.voters
