"""The prepare step (S27) and the state quota (S28), on real nodes."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from cluster import one_node
from polling import until

from raftify_ffi import (
    InvalidArgument,
    ProposalTooLarge,
    QuotaExceeded,
    QuotaStatus,
    RaftServiceClient,
    RaftTimeout,
    Refused,
)
from raftify_ffi._apply.byte_store import ByteStore, inspect_store
from raftify_ffi._model.prepare import WAIT, PrepareBatch, Reply, Verdict
from raftify_ffi._model.store_interface import Store
from raftify_ffi.testing import Cluster


class Names:
    """A list of unique names, with a write lock that exists only on the leader."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.offered: list[bytes] = []
        self.locked = False
        self.discards = 0
        self.in_transaction = False

    def prepare(self, batch: PrepareBatch) -> list[Verdict]:
        taken = list(self.names)
        verdicts: list[Verdict] = []
        for command, _ in batch.proposals:
            self.offered.append(command)
            if command in (b"lock", b"unlock"):
                self.locked = command == b"lock"
                batch.wake()
                verdicts.append(Reply(b"%d names" % len(taken)))
            elif self.locked or batch.waiting:
                verdicts.append(WAIT)
            elif command == b"huge":
                verdicts.append(bytes(100_000))
            elif command.decode() in taken:
                verdicts.append(Refused("the name is taken", code="taken"))
            else:
                verdicts.append(b"%d:%s" % (len(taken), command))
                taken.append(command.decode())
        return verdicts

    def discard(self) -> None:
        self.locked = False
        self.discards += 1

    def apply(self, command: bytes) -> bytes:
        position, _, name = command.partition(b":")
        assert int(position) == len(self.names), "the command was prepared on another state"
        self.names.append(name.decode())
        return position

    def restore(self, snapshot: bytes) -> None:
        self.names = json.loads(snapshot)

    def snapshot(self) -> bytes:
        return json.dumps(self.names).encode()

    def interrupt(self) -> None:
        pass

    def __raftify_store__(self) -> Store:
        store = ByteStore(self)
        store.format, store.prepare_step = 2, self
        return store


class Heap:
    """Every command adds 10,000 bytes, except `free`, which removes everything."""

    def __init__(self) -> None:
        self.size = 0

    def apply(self, command: bytes) -> None:
        self.size = 0 if command == b"free" else self.size + 10_000

    def snapshot(self) -> bytes:
        return b"%d" % self.size

    def restore(self, snapshot: bytes) -> None:
        self.size = int(snapshot)

    def state_size(self) -> int:
        return self.size

    def frees_space(self, command: bytes) -> bool:
        return command.decode() == "free"


async def test_every_route_gets_results_replies_and_rejections(tmp_path: Path) -> None:
    async with Cluster(Names, tmp_path) as cluster:
        leader, follower = cluster.leader, cluster.followers[0]
        async with (
            RaftServiceClient.connect(follower.raft.addr, session=True) as in_session,
            RaftServiceClient.connect(follower.raft.addr, session=False) as plain,
        ):
            routes: list[Any] = [leader.raft, follower.raft, in_session, plain]
            for position, route in enumerate(routes):
                name = b"name %d" % position
                assert await route.propose(name, timeout=60) == b"%d" % position
                with pytest.raises(Refused, match="the name is taken") as caught:
                    await route.propose(name, timeout=60)
                assert (caught.value.code, caught.value.committed) == ("taken", False)
                assert await route.propose(b"unlock", timeout=60) == b"%d names" % (position + 1)
            calls = [route.propose(b"%d" % number, timeout=60) for number in range(50) for route in routes]
            results = await asyncio.gather(*calls, return_exceptions=True)
        assert sorted(int(one) for one in results if isinstance(one, bytes)) == list(range(4, 54))
        assert sum(isinstance(one, Refused) for one in results) == 150
        assert len(await follower.raft.read(lambda store: store.names)) == 54


async def test_rejected_commands_are_not_logged_and_do_not_exhaust_a_session(tmp_path: Path) -> None:
    async with one_node(tmp_path, Names()) as raft, RaftServiceClient.connect(raft.addr, session=True) as client:
        await client.propose(b"a", timeout=60)
        for _ in range(3):
            results = await asyncio.gather(
                *(client.propose(b"a", timeout=60) for _ in range(400)), return_exceptions=True
            )
            assert all(isinstance(one, Refused) and one.committed is False for one in results)
        assert await client.propose(b"b", timeout=60) == b"1"
        before = raft.status.last_index
        with pytest.raises(Refused):
            await raft.propose(b"b", timeout=60)
        assert raft.status.last_index == before


async def test_waiting_commands_keep_their_order_and_survive_a_leader_change(tmp_path: Path) -> None:
    async with Cluster(Names, tmp_path) as cluster:
        leader, follower = cluster.leader, cluster.followers[0]
        await follower.raft.propose(b"lock", timeout=60)
        waiting = [asyncio.ensure_future(follower.raft.propose(name, timeout=60)) for name in (b"a", b"b", b"c")]
        await until(lambda: b"c" in leader.store.offered)
        await leader.raft.propose(b"unlock", timeout=60)
        assert await asyncio.gather(*waiting) == [b"0", b"1", b"2"]

        await leader.raft.propose(b"lock", timeout=60)
        own = asyncio.ensure_future(leader.raft.propose(b"d", timeout=60))
        await until(lambda: b"d" in leader.store.offered)
        await leader.raft.transfer_leader(follower.raft.status.node_id)
        assert await own == b"3"
        assert (leader.store.discards, leader.store.locked) == (1, False)


async def test_a_retried_command_is_prepared_once_and_its_rejection_is_final(tmp_path: Path) -> None:
    store = Names()
    async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr, session=True) as client:
        await client.propose(b"a", timeout=60)
        await raft.propose(b"lock", timeout=60)
        retried = asyncio.ensure_future(client.propose(b"a", timeout=60))
        await until(lambda: store.offered.count(b"a") >= 2)
        # This outlasts the client's first attempt.
        with pytest.raises(RaftTimeout) as late:
            await raft.propose(b"late", timeout=2.5)
        assert late.value.committed is False
        await raft.propose(b"unlock", timeout=60)
        with pytest.raises(Refused) as caught:
            await retried
        assert (caught.value.code, caught.value.committed) == ("taken", False)
        assert (store.names, store.offered.count(b"a")) == (["a"], 3)


async def test_an_oversized_rewrite_fails_alone(tmp_path: Path) -> None:
    store = Names()
    async with one_node(tmp_path, store, max_proposal_size=1000) as raft:
        calls = [raft.propose(command, timeout=60) for command in (b"a", b"huge", b"b" * 1000)]
        first, huge, last = await asyncio.gather(*calls, return_exceptions=True)
        assert (first, type(huge), last, store.discards) == (b"0", ProposalTooLarge, b"1", 1)


async def test_a_burst_stops_at_the_quota_and_writes_resume_once_there_is_room(tmp_path: Path) -> None:
    async with Cluster(Heap, tmp_path, state_quota=1_000_000) as cluster:
        follower = cluster.followers[0].raft
        calls = [node.raft.propose(b"add", timeout=60) for _ in range(200) for node in cluster.nodes]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert (results.count(b""), sum(isinstance(one, QuotaExceeded) for one in results)) == (100, 500)
        async with RaftServiceClient.connect(follower.addr) as client:
            for command in (b"add", b"\xff makes frees_space raise"):
                with pytest.raises(QuotaExceeded, match="quota of 1000000 bytes") as caught:
                    await client.propose(command, timeout=60)
                assert (caught.value.committed, caught.value.retryable) == (False, False)
            assert await follower.read(lambda store: store.size) == 1_000_000
            await until(lambda: follower.status.quota == QuotaStatus(1_000_000, 1_000_000, enforced=True))
            await client.propose(b"free", timeout=60)
            await client.propose(b"add", timeout=60)


async def test_a_quota_that_was_set_online_survives_snapshots_and_restarts(tmp_path: Path) -> None:
    async with Cluster(Heap, tmp_path, state_quota=10_000, enforce_state_quota=False) as cluster:
        for _ in range(3):
            await cluster.propose(b"add")
        assert cluster.leader.status.quota.enforced is False  # type: ignore[union-attr]
        await cluster.followers[0].raft.set_state_quota(40_000)
        await cluster.leader.raft.snapshot()
        await cluster.restart_all()
        await cluster.leader.raft.propose(b"add", timeout=60)
        with pytest.raises(QuotaExceeded):
            await cluster.leader.raft.propose(b"add", timeout=60)
        async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
            await client.set_state_quota(None)
            await client.propose(b"add", timeout=60)
            for invalid in (0, -1, True, "1 GB"):
                with pytest.raises(InvalidArgument, match="positive number of bytes"):
                    await client.set_state_quota(invalid)  # type: ignore[arg-type]


async def test_a_store_without_a_size_has_no_quota(tmp_path: Path) -> None:
    class Unsized(Heap):
        state_size = 5  # type: ignore[assignment]

    async with one_node(tmp_path, Unsized(), state_quota=1) as raft:
        await raft.propose_many([b"add"] * 3)
        assert (raft.status.quota, raft.status.format) == (None, None)
        with pytest.raises(InvalidArgument, match="state_size"):
            await raft.set_state_quota(5)


def test_a_state_size_method_alone_does_not_enable_the_quota() -> None:
    class Existing:
        def apply(self, command: bytes) -> None: ...
        def snapshot(self) -> bytes: ...
        def restore(self, snapshot: bytes) -> None: ...
        def state_size(self) -> int: ...

    store = inspect_store(Existing())
    assert (store.quota, store.format) == (None, 1)
