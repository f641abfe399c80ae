"""Stores whose results differ from those of the others are found out, and the minority stops."""

import asyncio
import contextlib
import random
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Applied, ApplyError, NodeDiverged, Raft, RaftError, StateDiverged
from raftify_ffi._bridge import open_node
from raftify_ffi.cli._status import look
from raftify_ffi.testing import RaftClusters
from support.harness import nodes_in_one_loop, quick_config, wait_settled
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue, Rows

#: The number of proposals after which a node must have been found out.
PATIENCE = 500


class Drifting(KeyValue):
    """A key-value store that can be made to go wrong, like one whose results depend on its machine."""

    raises = False
    lies = False

    def apply(self, data: bytes) -> bytes:
        result = super().apply(data)
        if self.raises:
            raise ValueError("only here")
        return random.randbytes(8) if self.lies else result


async def found_out(raft: Raft[Any], others: list[Raft[Any]]) -> StateDiverged:
    """Returns the error that ended this node, while others go on proposing."""
    ended = asyncio.ensure_future(raft.wait())
    for _ in range(PATIENCE):
        if ended.done():
            break
        for other in others:
            with contextlib.suppress(RaftError):
                await other.propose(b"a=1", timeout=5)
        await asyncio.sleep(0.02)
    with pytest.raises(StateDiverged) as caught:
        await asyncio.wait_for(ended, TIMEOUT)
    return caught.value


async def test_a_follower_on_which_a_command_raises_stops_and_names_it(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Drifting)
    leader, wrong, right = cluster.leader.raft, *(node.raft for node in cluster.followers)
    await leader.propose(b"a=0")
    events = leader.events()
    await wrong.read()  # it has applied that too
    wrong.store.raises = True
    first = leader.status.last_index + 1
    error = await found_out(wrong, [leader])
    assert error.index == first
    assert str(first) in str(error) and "apply" in str(error) and "Python" not in str(error)
    assert (error.committed, error.retryable) == (None, False)
    assert await right.propose(b"b=1", timeout=10) == b""
    async for event in events:
        if isinstance(event, NodeDiverged):
            assert (event.node_id, event.index) == (wrong.node_id, first)
            break


async def test_a_member_with_another_python_is_named_before_and_after_it_diverges(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await raft_cluster(Drifting)
    wrong, leader, here = cluster.followers[0], cluster.leader.raft, open_node.language()
    assert leader.status.languages is None and "languages" not in leader.status.to_dict()
    with monkeypatch.context() as patched:
        patched.setattr(open_node, "language", lambda: "Python 3.99")
        await wrong.restart()
    while not (languages := leader.status.languages):
        await asyncio.sleep(0.02)
    assert f"node {wrong.id} runs Python 3.99" in languages and f"run {here}" in languages
    assert (await look([leader.addr], TIMEOUT)).mixture().startswith(languages)
    wrong.store.raises = True
    assert f"{languages}: start all members with the same version" in str(await found_out(wrong.raft, [leader]))


async def test_a_leader_that_is_alone_with_its_outcomes_is_the_one_that_stops(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Drifting)
    leader, others = cluster.leader.raft, cluster.followers
    leader.store.raises = True
    with pytest.raises(ApplyError):
        await leader.propose(b"a=1")
    await found_out(leader, [node.raft for node in others])
    assert await cluster.propose(b"c=1") == b""
    assert all(node.is_running for node in others)


@pytest.mark.parametrize("verify_results", [True, False])
async def test_results_are_compared_where_the_cluster_says_so(raft_cluster: RaftClusters, verify_results: bool) -> None:
    cluster = await raft_cluster(Drifting, verify_results=verify_results)
    leader, wrong = cluster.leader.raft, cluster.followers[0].raft
    wrong.store.lies = True
    if verify_results:
        error = await found_out(wrong, [leader])
        assert error.index is not None
    else:
        for _ in range(50):
            await leader.propose(b"a=1")
        await wrong.read()
        assert not wrong.is_finished()


class DriftingRows(Rows):
    """The same for a store on disk."""

    raises = False

    def apply(self, command: bytes, applied: Applied) -> None:
        if self.raises and command == b"lost there":
            raise ValueError("only here")
        super().apply(command, applied)


async def test_a_node_with_a_state_on_disk_that_diverged_stays_down_until_it_is_given_an_empty_one(
    tmp_path: Path, log_engine: str
) -> None:
    stores = iter([DriftingRows(tmp_path / f"{number}.sqlite") for number in (1, 2, 3)])
    async with nodes_in_one_loop(tmp_path, 3, lambda: next(stores), log_engine=log_engine) as rafts:
        leader = await wait_settled(rafts)
        await leader.propose(b"before")
        wrong = next(raft for raft in rafts if raft is not leader)
        await wrong.read()
        wrong.store.raises = True
        lost = leader.status.last_index + 1
        await leader.propose_many([b"lost there", b"kept"])
        assert (await found_out(wrong, [leader])).index == lost
        wrong.store.raises = False

        async def again(store: DriftingRows) -> None:
            async with Raft.build(wrong.node_id, wrong.addr, store, quick_config(tmp_path)) as raft:
                assert await raft.read(Rows.rows) == await leader.read(Rows.rows)

        assert wrong.store.applied_index() > lost
        for _ in range(2):
            with pytest.raises(StateDiverged, match="with an empty store") as caught:
                await again(wrong.store)
            assert caught.value.index == lost
            assert caught.value.path == str(tmp_path / f"node-{wrong.node_id}")
        empty = DriftingRows(tmp_path / "another.sqlite")
        for _ in range(2):
            await again(empty)


async def test_a_node_that_makes_its_state_anew_comes_back_once_the_cause_is_gone(raft_cluster: RaftClusters) -> None:
    begins_wrong = False

    def new_store() -> Drifting:
        store = Drifting()
        store.raises = begins_wrong
        return store

    cluster = await raft_cluster(new_store)
    wrong = cluster.followers[0]
    wrong.store.raises = True
    assert "restart it" in str(await found_out(wrong.raft, [cluster.leader.raft]))
    begins_wrong = True
    await wrong.start(settle=False)
    with pytest.raises(StateDiverged):
        await wrong.raft.read()
    begins_wrong = False
    await wrong.restart()
    assert await cluster.states_equal()
