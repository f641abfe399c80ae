"""The voters compare a rejection that the process may have caused, such as the error of a closed connection."""

import asyncio
import sqlite3
from contextlib import asynccontextmanager, suppress

import pytest

from raftify_ffi import ApplyError, Raft, RaftError, RaftServiceClient, Refused, Replicated, StateDiverged, command
from support.harness import elect, free_addrs, nodes_at, quick_config, wait_settled


def use_closed_connection():
    db = sqlite3.connect(":memory:")
    db.close()
    db.commit()


class Orders:
    def __init__(self):
        self.indexes = []
        self.is_closed = False
        self.may_apply = asyncio.Event()
        self.may_apply.set()

    async def apply(self, data, applied):
        await self.may_apply.wait()
        if data == b"invalid":
            raise ValueError("not an order")
        try:
            if data != b"note":
                self.connect()
        except sqlite3.Error:
            if data == b"refuse":
                raise Refused("try later", code="closed") from None
            raise
        self.indexes.append(applied.index)
        return b"stored"

    def connect(self):
        if self.is_closed:
            use_closed_connection()

    def snapshot(self):
        return b" ".join(b"%d" % index for index in self.indexes)

    def restore(self, snapshot):
        self.indexes = [int(index) for index in snapshot.split()]


class DurableOrders(Orders):
    def applied_index(self):
        return max(self.indexes, default=0)


class FixedOrders(Orders):
    def connect(self):
        pass


class Cluster:
    """Three nodes, of which some may stop with an error."""

    def __init__(self, directory):
        self.config = quick_config(directory)
        self.peers = dict(enumerate(free_addrs(3), start=1))
        self.rafts = {}

    async def start(self, stores):
        for node_id, store in stores.items():
            self.rafts[node_id] = Raft.build(node_id, self.peers[node_id], store, self.config, self.peers)
        await asyncio.gather(*(self.rafts[node_id].__aenter__() for node_id in stores))

    async def leader_and_followers(self):
        leader = await wait_settled(list(self.rafts.values()))
        return leader, *(raft for raft in self.rafts.values() if raft is not leader)


@asynccontextmanager
async def cluster_of(directory, *stores):
    cluster = Cluster(directory)
    try:
        await cluster.start(dict(enumerate(stores, start=1)))
        await elect(list(cluster.rafts.values()))
        yield cluster
    finally:
        await asyncio.gather(*(raft.close() for raft in cluster.rafts.values()), return_exceptions=True)


async def assert_blames_its_process(raft):
    with pytest.raises(StateDiverged, match="Close the node before"):
        await raft.wait()


@pytest.mark.parametrize("caller", ["node", "batch", "client", "session"])
async def test_a_leader_with_a_closed_connection_reports_no_applied_write_as_rejected(tmp_path, caller):
    async with cluster_of(tmp_path, Orders(), Orders(), Orders()) as cluster:
        leader, *followers = await cluster.leader_and_followers()
        addrs = [raft.addr for raft in (leader, *followers)]
        async with RaftServiceClient.connect(*addrs, session=caller == "session") as client:
            await client.propose(b"order")
            leader.store.is_closed = True
            calls = {"node": leader.propose, "batch": lambda data: leader.propose_many([data])}
            propose = calls.get(caller, client.propose)

            if caller == "session":
                assert await propose(b"refuse") == b"stored"
            else:
                with pytest.raises(RaftError) as caught:
                    await propose(b"order")
                assert not isinstance(caught.value, ApplyError)
                assert caught.value.committed is None

        await assert_blames_its_process(leader)
        await cluster.start({leader.node_id: Orders()})
        for raft in await cluster.leader_and_followers():
            assert await raft.read(lambda orders: len(orders.indexes)) == 2


@pytest.mark.parametrize("store", [Orders, DurableOrders])
async def test_two_followers_with_closed_connections_stop_and_the_leader_keeps_the_write(tmp_path, store):
    async with cluster_of(tmp_path, store(), store(), store()) as cluster:
        leader, *followers = await cluster.leader_and_followers()
        for raft in followers:
            raft.store.is_closed = True
        assert await leader.propose(b"order") == b"stored"
        for raft in followers:
            await assert_blames_its_process(raft)

        await cluster.start({raft.node_id: store() for raft in followers})
        for raft in await cluster.leader_and_followers():
            assert await raft.read(lambda orders: orders.indexes) == leader.store.indexes
        assert not leader.is_finished()


async def test_a_rejection_that_recurs_after_a_restart_outvotes_the_success(tmp_path):
    async with cluster_of(tmp_path, Orders(), Orders(), Orders()) as cluster:
        leader, *followers = await cluster.leader_and_followers()
        for raft in followers:
            raft.store.is_closed = True
        await leader.propose(b"order")

        stores = {}
        for raft in followers:
            await assert_blames_its_process(raft)
            stores[raft.node_id] = Orders()
            stores[raft.node_id].is_closed = True
        await cluster.start(stores)

        with pytest.raises(StateDiverged, match="a majority"):
            await leader.wait()
        for node_id in stores:
            assert await cluster.rafts[node_id].read(lambda orders: orders.indexes) == []


async def test_a_restarted_node_does_not_stop_the_nodes_on_which_a_command_has_been_failing(tmp_path):
    async with cluster_of(tmp_path, DurableOrders(), DurableOrders(), DurableOrders()) as cluster:
        leader, follower, restarted = await cluster.leader_and_followers()
        for raft in (leader, follower, restarted):
            raft.store.is_closed = True
        for raft in (leader, follower):
            with pytest.raises(ApplyError, match="closed database"):
                await raft.propose(b"order")

        # The new process opens a connection, and continues after the rejected commands.
        await leader.propose(b"note")
        await restarted.read(lambda _: None)
        await restarted.close()
        restarted.store.is_closed = False
        await cluster.start({restarted.node_id: restarted.store})
        await cluster.leader_and_followers()

        with pytest.raises(RaftError) as caught:
            await leader.propose(b"order")
        assert caught.value.committed is None

        with pytest.raises(StateDiverged, match="a majority"):
            await cluster.rafts[restarted.node_id].wait()
        for raft in (leader, follower):
            assert await raft.propose(b"note") == b"stored"


async def test_a_command_that_fails_on_every_node_is_rejected_with_its_own_error(tmp_path):
    async with cluster_of(tmp_path, Orders(), Orders(), Orders()) as cluster:
        leader, follower, other = await cluster.leader_and_followers()
        for raft in (leader, follower, other):
            raft.store.is_closed = True

        with pytest.raises(ApplyError) as caught:
            await follower.propose(b"order")
        assert isinstance(caught.value.__cause__, sqlite3.ProgrammingError)
        with pytest.raises(Refused) as refused:
            await leader.propose(b"refuse")
        assert refused.value.code == "closed"
        outcomes = await asyncio.gather(*(leader.propose(b"order") for _ in range(600)), return_exceptions=True)
        assert {type(outcome) for outcome in outcomes} == {ApplyError}

        await other.close()
        async with RaftServiceClient.connect(follower.addr, session=True) as client:
            with pytest.raises(ApplyError, match="closed database"):
                await client.propose(b"order")


async def test_only_a_doubtful_rejection_waits_for_a_busy_voter(tmp_path):
    async with cluster_of(tmp_path, Orders(), Orders(), Orders()) as cluster:
        leader, follower, busy = await cluster.leader_and_followers()
        for raft in (leader, follower, busy):
            raft.store.is_closed = True
        busy.store.may_apply.clear()

        doubtful = asyncio.ensure_future(leader.propose(b"order"))
        await asyncio.sleep(0)  # it must come first in the log
        with pytest.raises(ApplyError, match="not an order"):
            await leader.propose(b"invalid")
        assert not doubtful.done()

        busy.store.may_apply.set()
        with pytest.raises(ApplyError, match="closed database"):
            await doubtful


async def test_every_waiting_caller_gets_the_cause_of_its_rejection(tmp_path, monkeypatch):
    monkeypatch.setattr("raftify_ffi._apply.applier._MAX_KEPT_EXCEPTIONS", 4)
    async with cluster_of(tmp_path, Orders(), Orders(), Orders()) as cluster:
        leader, follower, busy = await cluster.leader_and_followers()
        for raft in (leader, follower, busy):
            raft.store.is_closed = True
        busy.store.may_apply.clear()

        outcomes = asyncio.gather(*(leader.propose(b"order") for _ in range(20)), return_exceptions=True)
        await asyncio.sleep(0)  # they must come first in the log
        with pytest.raises(ApplyError, match="not an order"):
            await leader.propose(b"invalid")

        busy.store.may_apply.set()
        assert {type(outcome.__cause__) for outcome in await outcomes} == {sqlite3.ProgrammingError}


async def test_a_node_with_the_fix_stops_no_other(tmp_path):
    async with cluster_of(tmp_path, Orders(), Orders(), FixedOrders()) as cluster:
        await cluster.leader_and_followers()
        first, second, fixed = cluster.rafts.values()
        first.store.is_closed = second.store.is_closed = True

        with pytest.raises(RaftError) as caught:
            await first.propose(b"order")
        assert caught.value.committed is None

        with pytest.raises(StateDiverged, match="a majority"):
            await fixed.wait()
        for raft in (first, second):
            assert await raft.read(lambda orders: orders.indexes) == []


class Counter(Replicated):
    value: int = 0

    @command
    def add(self) -> int:
        if id(self) in CLOSED_COUNTERS:
            use_closed_connection()
        self.value += 1
        return self.value


CLOSED_COUNTERS = set()


async def test_a_class_whose_majority_closes_its_connections_just_before_a_full_stop_keeps_the_write(tmp_path):
    peers = dict(enumerate(free_addrs(3), start=1))
    with suppress(StateDiverged):
        async with nodes_at(tmp_path, peers, lambda _: Counter(), shutdown_snapshot_timeout=60) as rafts:
            leader = await wait_settled(rafts)
            await leader.call(Counter.add)
            followers = [raft for raft in rafts if raft is not leader]
            for raft in followers:
                CLOSED_COUNTERS.add(await raft.read(id))
            assert await leader.call(Counter.add) == 2

    CLOSED_COUNTERS.clear()
    async with nodes_at(tmp_path, peers, lambda _: Counter()) as rafts:
        for raft in rafts:
            assert await raft.read(lambda counter: counter.value) == 2
