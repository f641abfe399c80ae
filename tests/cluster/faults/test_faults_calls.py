"""Every call ends, with an error that says what is known: no leader, no majority, a stopped leader,
a removed or closed node, a full queue, a command that is too large."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    ApplyError,
    Closed,
    LeadershipLost,
    MachineFailed,
    NoLeader,
    ProposalTooLarge,
    Raft,
    RaftError,
    RaftServiceClient,
    RaftTimeout,
    Removed,
    Role,
    SnapshotFailed,
)
from raftify_ffi.testing import RaftClusters
from support.faults.calls import CALLS, SHORT
from support.harness import free_addrs, nodes_in_one_loop, quick_config, wait_settled
from support.polling import TIMEOUT
from support.state_machines.stores import Journal, KeyValue, Scripted

MIB = 1 << 20


@pytest.mark.deep
async def test_without_a_leader_every_call_ends_as_not_done(tmp_path: Path) -> None:
    addrs = free_addrs(3)
    async with Raft.build(1, addrs[0], KeyValue(), quick_config(tmp_path), dict(enumerate(addrs, 1))) as raft:
        for name, call in CALLS:
            with pytest.raises(RaftError) as caught:
                await call(raft)
            error = caught.value
            if name == "request_id" and "no reply within" in str(error):
                # This call goes over the network, so the node's reply may miss the deadline.
                assert isinstance(error, RaftTimeout) and error.committed is not True
                continue
            assert isinstance(error, NoLeader), f"{name}: {error!r}"
            assert (error.committed, error.retryable) == (False, True), f"{name}: {error!r}"
        for session in (False, True):
            async with RaftServiceClient.connect(*addrs, session=session) as client:
                with pytest.raises(RaftTimeout) as told:
                    await client.propose(b"a=1", timeout=SHORT)
            # The node's reply may miss the deadline. Only a client that could not open its session then knows the outcome.
            is_known = session or isinstance(told.value, NoLeader)
            assert (told.value.committed, told.value.retryable) == ((False, True) if is_known else (None, False))
        # Without a deadline, the call waits until there is a leader.
        waiting = asyncio.create_task(raft.propose(b"a=1", timeout=None))
        peers = dict(enumerate(addrs, 1))
        second, third = (Raft.build(one, peers[one], KeyValue(), quick_config(tmp_path), peers) for one in (2, 3))
        async with second, third:
            assert await asyncio.wait_for(waiting, TIMEOUT) == b""


async def test_a_removed_node_is_told_so_and_the_others_go_on(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(KeyValue)
    leader, gone, other = (node.raft for node in (cluster.leader, *cluster.followers))
    await leader.members.remove(gone.node_id)
    async for _ in gone.events():
        if gone.status.role is Role.REMOVED:
            break
    for name, call in CALLS:
        if name in ("wait_for", "request_id"):
            continue
        with pytest.raises(RaftError) as caught:
            await call(gone)
        assert isinstance(caught.value, Removed), f"{name}: {caught.value!r}"
        assert (caught.value.committed, caught.value.retryable) == (False, False)
    assert not gone.is_finished()
    assert await other.propose(b"a=1") == b""
    assert other.status.voters == tuple(sorted(raft.node_id for raft in (leader, other)))
    # The id is used up.
    with pytest.raises(RaftError):
        await leader.members.add(gone.node_id, gone.addr)
    # Two nodes are left, and both are needed for a majority now.
    await gone.close()
    assert await other.propose(b"a=2") == b"1"


async def test_a_removed_node_may_be_told_to_end(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(KeyValue, terminate_on_remove=True)
    leader, gone = cluster.leader.raft, cluster.followers[0].raft
    await leader.members.remove(gone.node_id)
    with pytest.raises(Removed):
        await asyncio.wait_for(gone.wait(), TIMEOUT)
    assert gone.is_finished()
    assert gone.status.role is Role.REMOVED
    with pytest.raises((Removed, Closed)):
        await gone.propose(b"a=1")
    assert await leader.propose(b"a=1") == b""


async def test_cancelled_calls_hurt_neither_leader_nor_follower_nor_client(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Journal) as rafts:
        leader = await wait_settled(rafts)
        follower = next(raft for raft in rafts if raft is not leader)
        async with RaftServiceClient.connect(follower.addr) as client:
            callers: list[Any] = [leader, follower, client]
            tasks = []
            for number in range(300):
                task = asyncio.create_task(callers[number % 3].propose(f"c{number}".encode()))
                tasks.append(task)
                for _ in range(number % 7):
                    await asyncio.sleep(0)
                task.cancel()
            outcomes = await asyncio.gather(*tasks, return_exceptions=True)
            assert any(isinstance(outcome, asyncio.CancelledError) for outcome in outcomes)
            for caller in callers:
                assert int(await caller.propose(b"after")) >= 0
        index = max(raft.status.commit_index for raft in rafts)
        for raft in rafts:
            await raft.wait_for(applied=index)
            values = [line.partition(" ")[2] for line in raft.store.lines]
            assert values.count("after") == 3
            assert len(set(values)) == len(values) - 2
            assert raft.store.snapshot() == leader.store.snapshot()


@pytest.mark.parametrize("kind", ["ValueError", "PermissionError", "TimeoutError"])
async def test_what_apply_raises_stops_no_node_now_or_after_a_restart(raft_cluster: RaftClusters, kind: str) -> None:
    cluster = await raft_cluster(Scripted)
    for round_ in range(2):
        for node in cluster.nodes:
            with pytest.raises(ApplyError) as caught:
                await node.raft.propose(f"raise:{kind}:no".encode())
            assert (caught.value.type_name, caught.value.committed) == (kind, True)
        async with RaftServiceClient.connect(cluster.addrs[2]) as client:
            with pytest.raises(ApplyError) as told:
                await client.propose(b"raise:KeyError:no")
            assert (told.value.type_name, told.value.committed) == ("KeyError", True)
        for node in cluster.nodes:
            await node.raft.propose(f"{round_}/{node.id}=1".encode())
            assert await node.raft.read(lambda s: len(s.data)) == round_ * 3 + node.id
            assert node.is_running
        await cluster.restart_all()


@pytest.mark.parametrize("policy", ["reply", "stop"])
async def test_a_fault_of_one_nodes_own_stops_that_node_and_no_other(tmp_path: Path, policy: str) -> None:
    """The entry counts as not applied. Once the fault is gone, a restart applies it."""
    peers = dict(enumerate(free_addrs(3), 1))
    kind = "OSError" if policy == "reply" else "ValueError"

    def build(node_id: int, faulty: bool) -> Raft[Journal]:
        config = quick_config(tmp_path, on_apply_error=policy)
        return Raft.build(node_id, peers[node_id], Journal(node_id if faulty else 0), config, peers)

    one, two, three = build(1, False), build(2, False), build(3, True)
    async with one, two, three:
        await one.propose(b"before")
        assert int(await one.propose(f"raise:3:{kind}:x".encode())) == 1
        with pytest.raises(MachineFailed) as caught:
            await asyncio.wait_for(three.wait(), TIMEOUT)
        assert kind in str(caught.value)
        assert "index" in str(caught.value)
        assert three.status.error is not None
        with pytest.raises(RaftError):
            await three.propose(b"x")
        await wait_settled([one, two])
        assert int(await two.propose(b"after", timeout=TIMEOUT)) == 2
        again = build(3, False)
        async with again:
            assert await again.read(len, timeout=TIMEOUT) == 3
            assert again.store.lines == two.store.lines


async def test_a_snapshot_that_cannot_be_taken_keeps_nobody_from_working(tmp_path: Path) -> None:
    class NoSnapshot(Journal):
        ready = False

        def snapshot(self) -> bytes:
            if not self.ready:
                raise RuntimeError("not now")
            return super().snapshot()

    async with nodes_in_one_loop(tmp_path, 3, NoSnapshot, snapshot_entries=20, trailing_entries=5) as rafts:
        for raft in rafts:
            await raft.propose_many([f"{raft.node_id}/{number}".encode() for number in range(50)])
            with pytest.raises(SnapshotFailed) as caught:
                await raft.snapshot()
            assert "not now" in str(caught.value)
            assert not raft.is_finished()
        for raft in rafts:
            raft.store.ready = True
            assert (await raft.snapshot()).index > 100


async def test_a_proposal_of_16_mib_works_everywhere_and_one_over_the_limit_nowhere(tmp_path: Path) -> None:
    command = b"x" * (16 * MIB)
    async with nodes_in_one_loop(tmp_path, 3, Journal, request_timeout=60) as rafts:
        leader = await wait_settled(rafts)
        follower = next(raft for raft in rafts if raft is not leader)
        async with RaftServiceClient.connect(follower.addr) as client:
            callers: list[Any] = [leader, follower, client]
            for place, caller in enumerate(callers):
                assert int(await caller.propose(command, timeout=TIMEOUT)) == place
            for caller in callers:
                with pytest.raises(ProposalTooLarge) as caught:
                    await caller.propose(command + b"x", timeout=TIMEOUT)
                assert (caught.value.committed, caught.value.retryable) == (False, False)
            # The refused command is in no other's way.
            for place, caller in enumerate(callers, start=3):
                assert int(await caller.propose(b"small", timeout=TIMEOUT)) == place
        for raft in rafts:
            assert await raft.read(len, timeout=TIMEOUT) == 6
            assert [line.partition(" ")[2] for line in raft.store.lines] == ["16777216:" + _sum(command)] * 3 + [
                "small"
            ] * 3


def _sum(command: bytes) -> str:
    import zlib

    return str(zlib.crc32(command))


async def test_a_closed_node_ends_what_it_was_asked(raft_cluster: RaftClusters) -> None:
    """This also holds without a majority, where nothing else would end the calls soon."""
    cluster = await raft_cluster(Journal)
    await cluster.propose(b"a")
    leader = cluster.leader.raft
    await asyncio.gather(*(node.stop(settle=False) for node in cluster.followers))
    calls = [asyncio.create_task(leader.propose(f"b{number}".encode(), timeout=None)) for number in range(10)]
    reads: list[asyncio.Task[None]] = [asyncio.create_task(leader.read(timeout=None)) for _ in range(3)]
    await asyncio.sleep(0)
    await leader.close(timeout=3.0)
    for outcome in await asyncio.gather(*calls, return_exceptions=True):
        assert isinstance(outcome, (Closed, LeadershipLost)), outcome
        assert outcome.committed is not True
    for read in await asyncio.gather(*reads, return_exceptions=True):
        assert isinstance(read, RaftError), read
    for node in cluster.nodes:
        with pytest.raises(Closed) as caught:
            await node.raft.propose(b"c")
        assert (caught.value.committed, caught.value.retryable) == (False, False)


async def test_what_makes_no_sense_from_outside_hurts_nobody(tmp_path: Path) -> None:
    """Asks the leader and a follower for nonsense: invalid addresses, ids that no node has, bytes
    that are no request."""
    async with nodes_in_one_loop(tmp_path, 3, Journal) as rafts:
        leader = await wait_settled(rafts)
        follower = next(raft for raft in rafts if raft is not leader)
        term = leader.status.term
        for raft in (leader, follower):
            async with RaftServiceClient.connect(raft.addr) as client:
                for call in (
                    lambda: client.reserve_id("nonsense", timeout=10),
                    lambda: client.members.add(9, "nonsense", timeout=10),
                    lambda: client.members.promote(77, timeout=10),
                    lambda: client.transfer_leader(77, timeout=10),
                    lambda: client.members.add(2**64 - 1, "127.0.0.1:9", timeout=10),
                    lambda: client.members.add(1, "127.0.0.1:9").remove(1),
                ):
                    with pytest.raises(RaftError) as caught:
                        await call()
                    assert caught.value.committed is False, repr(caught.value)
            host, _, port = raft.addr.rpartition(":")
            for noise in (
                b"GET / HTTP/1.1\r\n\r\n",
                bytes(range(256)) * 100,
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 1000,
            ):
                reader, writer = await asyncio.open_connection(host, int(port))
                writer.write(noise)
                # The node closes the connection by itself.
                try:
                    while await asyncio.wait_for(reader.read(4096), TIMEOUT):
                        pass
                except ConnectionError:
                    pass
                writer.close()
        assert int(await follower.propose(b"a")) == 0
        assert leader.status.term == term
        assert leader.status.voters == (1, 2, 3)
        assert not any(raft.is_finished() for raft in rafts)
