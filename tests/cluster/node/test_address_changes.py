"""A mistyped change of address cannot stop a cluster."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from raftify_ffi import MembershipError, Raft
from support.harness import free_addrs, quick_config, wait_settled
from support.state_machines.stores import KeyValue


@asynccontextmanager
async def nodes_in(log_dir):
    """Yields a function that starts a node without `peers`, which would be a second way to find a member."""
    async with AsyncExitStack() as stack:

        async def start_node(node_id, addr):
            raft = Raft.build(node_id, addr, KeyValue(), quick_config(log_dir))
            return await stack.enter_async_context(raft)

        yield start_node


async def grown_cluster(start, size):
    """Returns the nodes of a cluster that has grown from node 1, which leads."""
    rafts = [await start(node_id, addr) for node_id, addr in enumerate(free_addrs(size), start=1)]
    for raft in rafts[1:]:
        await rafts[0].members.add(raft.node_id, raft.addr)
    assert await wait_settled(rafts) is rafts[0]
    return rafts


async def test_giving_the_address_of_a_moving_voter_to_another_is_rejected(tmp_path):
    async with nodes_in(tmp_path) as start:
        leader, running, moving = await grown_cluster(start, 3)
        (new_addr,) = free_addrs(1)
        await moving.close()

        for wrong in (leader, running):
            with pytest.raises(MembershipError, match=f"node {wrong.node_id} runs at {wrong.addr}, not at {new_addr}"):
                await running.members.update_address(wrong.node_id, new_addr)
        await running.propose(b"a=1")

        await running.members.update_address(3, new_addr)
        moved = await start(3, new_addr)
        assert await moved.read(lambda store: store.data) == {"a": "1"}


async def test_a_second_mistake_is_rejected_and_the_first_can_be_undone(tmp_path):
    async with nodes_in(tmp_path) as start:
        leader, first, second = await grown_cluster(start, 3)
        typos = free_addrs(2)

        await leader.members.update_address(2, typos[0])
        with pytest.raises(MembershipError, match="without a majority"):
            await leader.members.update_address(3, typos[1])

        await leader.members.update_address(2, first.addr)
        await second.propose(b"a=1")
        assert await first.read(lambda store: store.data) == {"a": "1"}


async def test_running_voters_get_other_names_for_their_addresses_one_by_one(tmp_path):
    async with nodes_in(tmp_path) as start:
        rafts = await grown_cluster(start, 3)

        for raft in reversed(rafts):
            await rafts[0].members.update_address(raft.node_id, raft.addr.replace("127.0.0.1", "localhost"))

        await rafts[1].propose(b"a=1")


async def test_one_of_two_voters_moves_by_restarting_as_the_error_advises(tmp_path):
    async with nodes_in(tmp_path) as start:
        leader, moving = await grown_cluster(start, 2)
        (new_addr,) = free_addrs(1)

        with pytest.raises(MembershipError, match="restart it at its new address"):
            await leader.members.update_address(2, new_addr)

        await moving.close()
        moved = await start(2, new_addr)
        await moved.members.update_address(2, new_addr)
        await leader.propose(b"a=1")
        assert leader.status.peers[2].addr == new_addr
