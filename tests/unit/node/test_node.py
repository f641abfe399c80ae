"""One node: proposals, status, events, closing and cancellation."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Closed,
    InitialRole,
    InvalidArgument,
    InvalidConfig,
    NoLeader,
    Peer,
    Peers,
    PresentState,
    ProposalTooLarge,
    Raft,
    RaftServiceClient,
    RaftTimeout,
    Role,
    SnapshotTaken,
    wait_for_termination,
)
from support.harness import free_addrs, nodes_in_one_loop, one_node, quick_config
from support.state_machines.stores import KeyValue, Scripted


async def test_propose_gives_what_apply_returned_and_one_reads_ones_own_writes(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        assert await raft.propose(b"a=1") == b""
        assert await raft.propose(bytearray(b"a=2")) == b"1"
        assert raft.store.data == {"a": "2"}
        assert await raft.propose_many([b"a=3", b"a=4", b"b=1"]) == [b"2", b"3", b""]
        assert await raft.propose_many([]) == []
        answers = await asyncio.gather(*(raft.propose(f"n{i}={i}".encode()) for i in range(2000)))
        assert answers == [b""] * 2000


async def test_without_a_majority_nothing_was_sent_and_it_is_safe_to_try_again(tmp_path: Path) -> None:
    addrs = free_addrs(3)
    async with Raft.build(1, addrs[0], KeyValue(), quick_config(tmp_path), dict(enumerate(addrs, 1))) as raft:
        with pytest.raises(NoLeader) as caught:
            await raft.propose(b"a=1", timeout=0.3)
        assert (caught.value.committed, caught.value.retryable) == (False, True)
        with pytest.raises(NoLeader):
            await raft.wait_for(leader=True, timeout=0.1)
        with pytest.raises(RaftTimeout):
            await raft.wait(timeout=0.05)
        assert raft.status.leader_id is None


async def test_a_command_that_is_too_large_takes_no_other_with_it(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue(), max_proposal_size=1000) as raft:
        outcomes = await asyncio.gather(
            raft.propose(b"a=1"), raft.propose(b"x" * 1001), raft.propose(b"b=1"), return_exceptions=True
        )
        assert outcomes[0] == b""
        assert isinstance(outcomes[1], ProposalTooLarge)
        assert outcomes[1].committed is False
        assert outcomes[2] == b""
        with pytest.raises(ProposalTooLarge):
            await raft.propose_many([b"c=1", b"x" * 1001])
        assert await raft.read(lambda s: set(s.data)) == {"a", "b"}


async def test_what_is_no_command_is_refused(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        for bad in ("text", 5, None, memoryview(b"abcd")[::2]):
            with pytest.raises(InvalidArgument):
                await raft.propose(bad)  # type: ignore[arg-type]
        for timeout in (-1, "soon", float("nan")):
            with pytest.raises(InvalidArgument):
                await raft.propose(b"a=1", timeout=timeout)  # type: ignore[arg-type]


async def test_cancelling_a_call_hurts_nobody(tmp_path: Path) -> None:
    store = Scripted()
    async with one_node(tmp_path, store) as raft:
        waiting = asyncio.create_task(raft.propose(b"wait"))
        await store.entered.wait()
        waiting.cancel()
        unsent = asyncio.create_task(raft.propose(b"never=1"))
        unsent.cancel()
        behind = asyncio.create_task(raft.propose(b"a=1"))
        with pytest.raises(asyncio.CancelledError):
            await waiting
        store.gate.set()
        assert await behind == b""
        assert not raft.is_finished()
        assert await raft.read(lambda s: s.data) == {"a": "1"}
        assert not raft._running.bridge.waiters  # type: ignore[union-attr]


async def test_close_ends_what_is_pending_and_may_be_called_again(tmp_path: Path) -> None:
    store = Scripted()
    raft = Raft.build(1, free_addrs(1)[0], store, quick_config(tmp_path))
    await raft.close()
    with pytest.raises(Closed):
        await raft.run()
    raft = Raft.build(1, free_addrs(1)[0], store, quick_config(tmp_path))
    await raft.run()
    await raft.wait_for(leader=True)
    stuck = asyncio.create_task(raft.propose(b"wait"))
    await store.entered.wait()
    ended = asyncio.create_task(wait_for_termination(raft))
    store.gate.set()
    await asyncio.gather(raft.close(), raft.close())
    await raft.close()
    await ended
    assert raft.is_finished()
    assert raft.status.role is Role.STOPPED
    outcome = (await asyncio.gather(stuck, return_exceptions=True))[0]
    assert outcome == b"waited" or isinstance(outcome, Closed)
    with pytest.raises(Closed) as caught:
        await raft.propose(b"a=1")
    assert caught.value.committed is False


async def test_events_start_with_the_present_and_end_with_the_node(tmp_path: Path) -> None:
    raft = Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path))
    await raft.run()
    seen = []
    events = raft.events()
    await raft.wait_for(leader=True)
    await raft.propose(b"a=1")
    await raft.snapshot()
    closing = asyncio.create_task(raft.close())
    async for event in events:
        seen.append(event)
    await closing
    assert isinstance(seen[0], PresentState)
    assert any(isinstance(event, SnapshotTaken) for event in seen)


@pytest.mark.parametrize(
    ("addr", "peers"),
    [
        ("0.0.0.0:60061", None),
        ("127.0.0.1:60061", {2: "127.0.0.1:60061"}),
        ("127.0.0.1:0", {1: "127.0.0.1:0", 2: "127.0.0.1:60062"}),
    ],
)
async def test_an_address_that_cannot_work_is_an_invalid_config(
    tmp_path: Path, addr: str, peers: dict[int, str] | None
) -> None:
    with pytest.raises(InvalidConfig):
        await Raft.build(1, addr, KeyValue(), quick_config(tmp_path), peers).run()


async def test_port_0_becomes_the_real_one(tmp_path: Path) -> None:
    async with Raft.build(1, "127.0.0.1:0", KeyValue(), quick_config(tmp_path)) as raft:
        assert int(raft.addr.rpartition(":")[2]) > 0


async def test_handles_keep_their_prepared_argument_apart(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        one, two = raft.get_raft_node(), raft.get_raft_node()
        assert one is not two
        one.prepare_proposal(b"a=1")
        two.prepare_proposal(b"b=2")
        await asyncio.gather(one.propose(), two.propose())
        assert raft.store.data == {"a": "1", "b": "2"}
        with pytest.raises(InvalidArgument, match="prepare_proposal"):
            await one.propose()
        assert await one.propose(b"a=3") == b"1"
        assert await one.is_leader()
        assert await one.get_id() == await one.get_leader_id() == await one.get_cluster_size() == 1
        assert await one.get_peers() == {1: raft.addr}
        assert json.loads(await one.inspect())["role"] == "leader"
        assert await one.store() is raft.store


def test_only_learners_are_an_invalid_config() -> None:
    peers = {1: Peer("127.0.0.1:1", InitialRole.LEARNER)}
    with pytest.raises(InvalidConfig, match="at least one peer must be a voter") as caught:
        Raft.build(1, "127.0.0.1:1", KeyValue(), None, peers)
    assert caught.value.field == "peers"
    # This node is not among the `peers`, so they are only contacts, and their roles do not matter.
    Raft.build(2, "127.0.0.1:2", KeyValue(), None, peers)


async def test_what_earlier_releases_needed_may_be_called(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        await raft.get_raft_node().leave_joint()
        await raft.member_bootstrap_ready()
        async with RaftServiceClient.connect(raft.addr) as client:
            await client.leave_joint()
            await client.set_peers(Peers({1: raft.addr}))
            with pytest.raises(InvalidConfig, match="peers"):
                await client.set_peers(7)  # type: ignore[arg-type]


async def test_what_is_no_ticket_and_no_id_is_refused(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        for ticket in ("text", ["text"], 7):
            with pytest.raises(InvalidArgument, match="expected a ClusterJoinTicket"):
                await raft.join(ticket)  # type: ignore[arg-type]
        async with RaftServiceClient.connect(raft.addr) as client:
            for node_id in (-1, "x", 1.5):
                with pytest.raises((InvalidArgument, InvalidConfig)):
                    await client.transfer_leader(node_id)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("part", "call"),
    [
        ("bytes or a contiguous buffer, not str", lambda raft, node, client: node.propose("text")),
        (
            "bytes or a contiguous buffer, not a non-contiguous memoryview",
            lambda raft, *_: raft.propose(memoryview(b"abcd")[::2]),
        ),
        ("bytes or a contiguous buffer, not str", lambda raft, node, client: client.propose()),
        ("index", lambda raft, *_: raft.wait_for(applied="5")),
        ("ConfChangeV2", lambda raft, node, client: node.change_config(5)),
        ("ConfChangeV2", lambda raft, node, client: client.change_config(5)),
        ("expected a Message", lambda raft, node, client: node.send_message(5)),
        ("expected a Message", lambda raft, node, client: client.send_message(5)),
        ("not a valid role", lambda raft, node, client: node.add_peer(2, "127.0.0.1:1", "learner")),
        ("expected a ClusterJoinTicket", lambda raft, node, client: node.join_cluster([5])),
        ("list of addresses", lambda raft, *_: Raft.join_cluster("127.0.0.1:1", KeyValue(), seeds=raft.addr)),
        ("must be a Config", lambda raft, *_: Raft.join_cluster("127.0.0.1:1", KeyValue(), {}, seeds=[raft.addr])),  # type: ignore[arg-type]
        ("has no method apply", lambda raft, *_: Raft.join_cluster("127.0.0.1:1", None, seeds=[raft.addr])),
    ],
)
async def test_an_argument_that_makes_no_sense_is_refused_and_nothing_done(
    tmp_path: Path, part: str, call: Any
) -> None:
    async with one_node(tmp_path, KeyValue()) as raft, RaftServiceClient.connect(raft.addr) as client:
        client.prepare_propose("text")  # type: ignore[arg-type]
        with pytest.raises((InvalidArgument, InvalidConfig), match=part):
            await call(raft, raft.get_raft_node(), client)
        assert (await client.reserve_id()).reserved_id == 2
        assert raft.store.applied == 0


async def test_a_role_may_be_given_as_its_number(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 1, KeyValue) as [raft]:
        await raft.get_raft_node().add_peer(2, free_addrs(1)[0], int(InitialRole.LEARNER))
        assert raft.status.learners == (2,)


async def test_calls_before_run_say_so() -> None:
    raft = Raft.build(1, "127.0.0.1:60061", KeyValue())
    with pytest.raises(InvalidArgument, match="run"):
        await raft.propose(b"a=1")
    with pytest.raises(InvalidArgument, match="run"):
        await raft.wait()


async def test_an_exception_of_a_leaders_body_wins(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        with pytest.raises(KeyError):
            async with raft.leadership():
                raise KeyError("mine")
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(_lead_for_ever(raft), 0.05)


async def _lead_for_ever(raft: Raft[KeyValue]) -> None:
    async with raft.leadership():
        await asyncio.Event().wait()
