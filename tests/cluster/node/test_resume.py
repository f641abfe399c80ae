"""The program that joined a node to its cluster also restarts it, as the same member."""

import asyncio
import random
import shutil
from contextlib import ExitStack
from functools import partial

import pytest

from raftify_ffi import (
    BlockingRaft,
    ClusterJoinTicket,
    MembershipError,
    NoLeader,
    Raft,
    RaftServiceClient,
    RaftTimeout,
    WrongDirectory,
    compat,
)
from raftify_ffi._ffi.offline import inspect
from raftify_ffi._model.ticket import provisional_id
from raftify_ffi._node import join, requested_ids
from raftify_ffi._node.member_directories import MemberDirectory, member_to_resume
from support.harness import free_addrs, quick_config, wait_settled
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue

#: The deadline of a request that no cluster can answer.
HOPELESS = 0.1
PROGRAMS = ["request_id(peer)", "request_id(own, peer)", "join_cluster", "compat"]


class Machines:
    """Three addresses whose nodes share a `log_dir`. The first bootstraps the cluster, and is the only seed."""

    def __init__(self, log_dir, monkeypatch):
        self.log_dir = log_dir
        self.config = quick_config(log_dir)
        self.addrs = free_addrs(3)
        self.running = {}
        self._monkeypatch = monkeypatch
        self._runs = []

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.stop()

    async def start(self, number, program=None, *, timeout=TIMEOUT, **options):
        """Runs a program as a new process would. `timeout` limits its wait for the seed."""
        self._monkeypatch.setattr(requested_ids, "_REQUESTS", {})
        self._monkeypatch.setattr(join, "_SEED_TIMEOUT_S", timeout)
        addr, seed = self.addrs[number], self.addrs[0]

        if number == 0:
            raft = self.running[0] = Raft.build(1, addr, KeyValue(), self.config)
            await raft.run()
        elif program == "join_cluster":
            raft = self.running[number] = await Raft.join_cluster(
                addr, KeyValue(), self.config, seeds=[seed], **options
            )
        elif program == "compat":
            ticket = await compat.Raft.request_id(seed, timeout=timeout)
            raft = self.running[number] = compat.Raft.bootstrap(ticket.get_reserved_id(), addr, KeyValue(), self.config)
            self._runs.append(asyncio.ensure_future(raft.run()))
            await raft.get_raft_node().join_cluster([ticket])
        else:
            addrs = [seed] if program == "request_id(peer)" else [addr, seed]
            ticket = await Raft.request_id(*addrs, timeout=timeout)
            raft = self.running[number] = Raft.build(ticket.get_reserved_id(), addr, KeyValue(), self.config)
            await raft.run()
            await raft.join(ticket)
        return raft

    async def start_with_new_id(self, number):
        """Restarts a node as release 0.6.0 did, which leaves its former directory behind."""
        ticket = await Raft.request_id(self.addrs[0], timeout=TIMEOUT)
        self._monkeypatch.setattr(requested_ids, "_REQUESTS", {})
        raft = self.running[number] = Raft.build(ticket.reserved_id, self.addrs[number], KeyValue(), self.config)
        await raft.run()
        await raft.join(ticket)
        return raft

    async def form(self, program):
        for number in range(len(self.addrs)):
            await self.start(number, program)
        await self.settle()

    async def settle(self):
        """Waits until each running node has stored the current voters."""
        leader = await wait_settled(list(self.running.values()))
        for raft in self.running.values():
            directory = self.log_dir / f"node-{raft.node_id}"
            await until(
                lambda directory=directory: inspect(directory, limit=0)["membership"]["voters"],
                lambda voters: sorted(voters) == sorted(leader.status.voters),
            )
        return leader

    async def stop(self, *numbers):
        await asyncio.gather(*(self.running.pop(number).close() for number in numbers or list(self.running)))
        if not self.running:
            await asyncio.gather(*self._runs)

    def directories(self):
        return sorted(int(path.name.removeprefix("node-")) for path in self.log_dir.glob("node-*"))


@pytest.fixture
def machines(tmp_path, monkeypatch):
    return Machines(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    "program",
    [name if name in ("join_cluster", "compat") else pytest.param(name, marks=pytest.mark.deep) for name in PROGRAMS],
)
async def test_members_restart_with_and_without_their_seed(machines, program):
    async with machines:
        await machines.form(program)
        await machines.running[0].propose(b"a=1")

        await machines.stop(1)
        assert (await machines.start(1, program)).node_id == 2

        await machines.stop()
        third = await machines.start(2, program, timeout=HOPELESS)
        second = await machines.start(1, program, timeout=HOPELESS)

        assert (second.node_id, third.node_id) == (2, 3)
        assert await third.read(lambda store: store.data) == {"a": "1"}
        assert sorted(third.status.voters) == machines.directories() == [1, 2, 3]


async def test_a_member_is_not_replaced_by_a_discarded_id(machines):
    async with machines, RaftServiceClient.connect(machines.addrs[0]) as client:
        await machines.form("request_id(peer)")
        await machines.stop(2)
        first, addr = machines.running[0], machines.addrs[2]

        ticket = await Raft.request_id(first.addr, timeout=TIMEOUT)
        async with Raft.build(ticket.reserved_id, addr, KeyValue(), machines.config):
            for caller in (first, client):
                with pytest.raises(MembershipError, match=r"resumed member 3.*reserve_id"):
                    await caller.members.replace(3, ticket.reserved_id, addr)
        assert sorted(first.status.voters) == [1, 2, 3]

        new_id = (await client.reserve_id(timeout=TIMEOUT)).reserved_id
        async with Raft.build(new_id, addr, KeyValue(), machines.config, {1: first.addr}):
            await first.members.replace(3, new_id, addr)
            assert sorted(first.status.voters) == [1, 2, new_id]


async def test_the_newest_directory_of_an_address_is_resumed_unless_the_id_is_explicit(machines):
    async with machines:
        await machines.form("request_id(peer)")
        await machines.stop(1)
        assert (await machines.start_with_new_id(1)).node_id == 4
        await machines.settle()
        await machines.stop()

        for program in PROGRAMS:
            assert (await machines.start(1, program, timeout=HOPELESS)).node_id == 4
            await machines.stop()
        for explicit in (2, 9):
            assert Raft.build(explicit, machines.addrs[1], KeyValue(), machines.config).node_id == explicit

        # The ticket can come from another process, and can be among the peers.
        sent = (await Raft.request_id(machines.addrs[0], timeout=HOPELESS)).to_json()
        requested_ids._REQUESTS.clear()
        ticket = ClusterJoinTicket.from_json(sent)
        for node_id in (ticket.reserved_id, 4):
            peers = {1: machines.addrs[0], node_id: machines.addrs[1]}
            async with Raft.build(node_id, machines.addrs[1], KeyValue(), machines.config, peers) as raft:
                await raft.join(ticket)
                assert raft.node_id == 4


async def test_a_removed_or_replaced_member_is_not_resumed(machines):
    async with machines:
        await machines.form("join_cluster")
        first = machines.running[0]
        for program, removed in [("join_cluster", 3), ("request_id(peer)", 4)]:
            await machines.stop(2)
            await first.members.remove(removed)
            assert (await machines.start(2, program)).node_id == removed + 1

        for _ in range(2):  # the second call restarts the replacement
            await machines.stop(2)
            assert (await machines.start(2, "join_cluster", replace=5)).node_id == 6

        await machines.stop(2)
        await first.members.remove(6)
        await machines.settle()
        await machines.stop()
        with pytest.raises(RaftTimeout, match="has no member to resume"):
            await machines.start(2, "request_id(peer)", timeout=HOPELESS)


async def test_an_interrupted_join_is_finished(machines):
    async with machines:
        first = await machines.start(0)
        for number, program in [(1, "join_cluster"), (2, "request_id(peer)")]:
            addr = machines.addrs[number]
            ticket = await Raft.request_id(addr, first.addr, timeout=TIMEOUT)
            async with Raft.build(ticket.reserved_id, addr, KeyValue(), machines.config):
                pass
            # The cluster adds the node, which has stopped before it could receive anything.
            adding = asyncio.ensure_future(first.members.add(ticket.reserved_id, addr))
            await until(lambda: first.status.learners)

            await machines.start(number, program)
            await adding
        assert sorted(first.status.voters) == machines.directories() == [1, 2, 3]


@pytest.mark.deep
async def test_a_voter_that_lost_its_directory_joins_under_a_new_id(machines):
    async with machines:
        await machines.form("join_cluster")
        await machines.stop(1)
        shutil.rmtree(machines.log_dir / "node-2")
        with pytest.raises(WrongDirectory, match="new id"):
            await machines.start(1, "join_cluster")

        assert (await machines.start(1, "request_id(peer)")).node_id == 4


async def test_a_log_dir_that_is_named_after_the_id_is_found_without_a_seed(machines):
    seed, addr, _ = machines.addrs

    async def run_program(timeout):
        ticket = await Raft.request_id(addr, seed, timeout=timeout)
        config = quick_config(machines.log_dir / f"[logs] {ticket.reserved_id}")
        async with Raft.build(ticket.reserved_id, addr, KeyValue(), config) as raft:
            await raft.join(ticket)
            return raft.node_id

    async with machines:
        await machines.start(0)
        assert await run_program(TIMEOUT) == 2
    assert await run_program(HOPELESS) == 2
    assert sorted(path.name for path in machines.log_dir.iterdir()) == ["[logs] 2", "node-1"]


async def test_a_new_node_without_a_cluster_gets_an_error_and_no_directory(machines):
    async with machines:
        seed, addr, _ = machines.addrs
        for program in ("request_id(peer)", "request_id(own, peer)", "compat"):
            with pytest.raises(RaftTimeout, match=f"the node at {addr} got no id .* no member to resume .*{seed}"):
                await machines.start(1, program, timeout=HOPELESS)
        with pytest.raises(RaftTimeout, match=seed):
            await Raft.join_cluster(addr, KeyValue(), machines.config, seeds=[seed], timeout=HOPELESS)
        assert machines.directories() == []

        ticket = await Raft.request_id(seed, timeout=HOPELESS)
        assert ticket.is_provisional
        async with Raft.build(7, addr, KeyValue(), machines.config) as raft:
            with pytest.raises(NoLeader, match="call request_id again"):
                await raft.join(ticket)


async def test_with_log_dir_only_a_member_gets_a_ticket_without_a_cluster(machines):
    seed, member, new = machines.addrs
    requests = [Raft.request_id, compat.Raft.request_id, partial(asyncio.to_thread, BlockingRaft.request_id)]
    options = {"timeout": HOPELESS, "log_dir": machines.log_dir}

    async with machines:
        await machines.start(0)
        await machines.stop()
        with pytest.raises(RaftTimeout, match=seed):
            await Raft.request_id(seed, **options)  # the only directory is the seed's

        await machines.start(0)
        assert (await Raft.request_id(member, seed, timeout=TIMEOUT, log_dir=machines.log_dir)).reserved_id == 2
        member_id = (await machines.start(1, "join_cluster")).node_id
        await machines.settle()

    for request in requests:
        with pytest.raises(RaftTimeout, match=seed):
            await request(new, seed, **options)
    with pytest.raises(RaftTimeout, match=seed):
        await Raft.request_id(member, seed, timeout=HOPELESS, log_dir=machines.log_dir / "missing")

    for addrs in ([member, seed], [seed]):
        ticket = await Raft.request_id(*addrs, **options)
        assert Raft.build(ticket.reserved_id, member, KeyValue(), machines.config).node_id == member_id


def test_a_saved_placeholder_without_a_member_is_reported(machines):
    saved = provisional_id()
    with pytest.raises(NoLeader, match=f"The id {saved} is only a placeholder.* delete the saved id"):
        Raft.build(saved, machines.addrs[1], KeyValue(), machines.config)


@pytest.mark.deep
async def test_the_directory_of_another_cluster_is_not_resumed(machines):
    async with machines:
        machines.addrs.pop()
        await machines.form("join_cluster")
        await machines.stop()
        shutil.rmtree(machines.log_dir / "node-1")

        await machines.start(0)
        await Raft.request_id(machines.addrs[0], timeout=TIMEOUT)  # uses up the id 2
        assert (await machines.start(1, "request_id(peer)")).node_id == 3
        await machines.settle()
        await machines.stop()

        with pytest.raises(WrongDirectory, match=r"node-2 and .*node-3 belong to different clusters"):
            await machines.start(1, "request_id(peer)", timeout=HOPELESS)
        await machines.start(0)
        assert (await machines.start(1, "request_id(peer)", timeout=3)).node_id == 3


def test_a_blocking_node_joins_and_restarts_without_its_seed(tmp_path, monkeypatch):
    seed, addr = free_addrs(2)
    config = quick_config(tmp_path)
    with ExitStack() as stack:
        first = stack.enter_context(Raft.build_blocking(1, seed, KeyValue(), config))
        second = stack.enter_context(BlockingRaft.join_cluster(addr, KeyValue(), config, seeds=[seed]))
        first.propose(b"a=1")
        assert second.read(lambda store: dict(store.data)) == {"a": "1"}

    monkeypatch.setattr(join, "_SEED_TIMEOUT_S", HOPELESS)
    with BlockingRaft.join_cluster(addr, KeyValue(), config, seeds=[seed]) as second:
        assert second.node_id == 2

    ticket = BlockingRaft.request_id(seed, timeout=HOPELESS)
    with Raft.build_blocking(ticket.reserved_id, addr, KeyValue(), config) as second:
        second.join(ticket)
        assert second.node_id == 2


def test_a_peer_that_names_its_cluster_rules_out_an_unrelated_one():
    directory = MemberDirectory(".", "node-2", 2, "aa", {1: "one:1", 2: "two:1"}, 9)

    def is_resumed(peer, cluster):
        ticket = ClusterJoinTicket(provisional_id(), "", peer, incarnation=cluster)
        return member_to_resume([directory], ["two:1"], ticket) is directory

    assert is_resumed("alias:1", "") and is_resumed("alias:1", "aa")
    assert is_resumed("one:1", "bb"), "the peer has lost its directory"
    assert not is_resumed("other:1", "bb")


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(3))
async def test_each_address_keeps_its_member_through_generated_restarts(machines, seed):
    """The model is the id at each address, and the data. Only a step that asks for a new id changes one."""
    async with machines:
        draw = random.Random(seed)
        await machines.form(draw.choice(PROGRAMS))
        ids, data, directories = [1, 2, 3], {}, {1, 2, 3}

        for step in range(8):
            number = draw.choice([1, 2])
            program = draw.choice(PROGRAMS)
            action = draw.choice(["restart", "restart all", "new id", "remove", "replace", "cancel"])
            if draw.random() < 0.3:
                await machines.running[number].snapshot()
            await machines.stop(number)
            await machines.settle()

            if action == "restart all":
                await machines.stop()
                for other in draw.sample(range(3), 3):
                    await machines.start(other, program, timeout=HOPELESS)
            elif action == "new id":
                await machines.start_with_new_id(number)
            elif action == "replace":
                await machines.start(number, "join_cluster", replace=ids[number])
            else:
                if action == "remove":
                    await machines.running[0].members.remove(ids[number])
                if action == "cancel":
                    await cancel_after(draw.random() / 20, machines.start(number, "join_cluster"))
                if number not in machines.running:
                    await machines.start(number, program)

            if action in ("new id", "remove", "replace"):
                assert machines.running[number].node_id > max(directories)
                ids[number] = machines.running[number].node_id
                directories.add(ids[number])

            leader = await machines.settle()
            await leader.propose(f"{step}={action}".encode())
            data[str(step)] = action
            assert [machines.running[other].node_id for other in range(3)] == ids
            assert (sorted(leader.status.voters), leader.status.learners) == (sorted(ids), ())
            assert machines.directories() == sorted(directories)
            assert await machines.running[number].read(lambda store: store.data) == data


async def cancel_after(delay, call):
    task = asyncio.ensure_future(call)
    await asyncio.wait([task], timeout=delay)
    task.cancel()
    await asyncio.wait([task])
    if not task.cancelled():
        task.result()
