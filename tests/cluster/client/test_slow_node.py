"""A client leaves its calls with a node that is only slow, and moves them from one that hangs."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from raftify_ffi import RaftConfig, RaftServiceClient, RaftTimeout
from support.harness import ProcessCluster, nodes_in_one_loop, script, wait_settled
from support.polling import TIMEOUT

#: Longer than a client waits for a node that shows no sign of work.
WORK_S = 1.8
ROUNDS = 8
#: A busy machine must not make a member look cut off.
TIMING = RaftConfig(election_tick=40, heartbeat_tick=15)


class Worker:
    """A store whose commands and queries take as many seconds as they say."""

    def __init__(self) -> None:
        self.queries = 0
        self.may_apply = asyncio.Event()
        self.may_apply.set()
        self.is_stuck = False

    async def apply(self, command: bytes) -> bytes:
        await self.may_apply.wait()
        await asyncio.sleep(float(command))
        return b"applied"

    async def query(self, query: bytes) -> bytes:
        self.queries += 1
        await asyncio.sleep(TIMEOUT if self.is_stuck else float(query))
        return b"answered"

    def snapshot(self) -> bytes:
        return b""

    def restore(self, data: bytes) -> None:
        pass


async def test_calls_stay_with_a_slow_follower_and_leave_a_hung_one(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Worker, raft_config=TIMING) as rafts:
        leader = await wait_settled(rafts)
        follower = next(raft for raft in rafts if raft is not leader)

        async def slow_calls_run_once() -> bool:
            async with RaftServiceClient.connect(follower.addr, session=True) as client:
                await client.propose(b"0", timeout=TIMEOUT)
                before = leader.status.last_index + sum(raft.store.queries for raft in rafts)

                await client.propose(b"%f" % WORK_S, timeout=TIMEOUT)
                await asyncio.gather(*(client.query(b"%f" % WORK_S, timeout=TIMEOUT) for _ in range(5)))
                # One query is copied, to find out whether the follower is stuck.
                return leader.status.last_index + sum(raft.store.queries for raft in rafts) == before + 1 + 5 + 1

        # A pause of the machine is a valid reason to move a call, so one undisturbed round is enough.
        for _ in range(ROUNDS):
            if await slow_calls_run_once():
                break
        else:
            pytest.fail("a slow command was logged twice, or several slow queries ran twice, in every round")

        async with RaftServiceClient.connect(follower.addr, session=True) as client:
            await client.propose(b"0", timeout=TIMEOUT)
            follower.store.may_apply.clear()
            try:
                assert await client.propose(b"0", timeout=TIMEOUT) == b"applied"
                assert await client.query(b"0", timeout=TIMEOUT) == b"answered"
            finally:
                follower.store.may_apply.set()


async def test_queries_with_a_short_deadline_leave_a_follower_whose_queries_are_stuck(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Worker, raft_config=TIMING) as rafts:
        leader = await wait_settled(rafts)
        follower = next(raft for raft in rafts if raft is not leader)
        follower.store.is_stuck = True

        for _ in range(ROUNDS):
            async with RaftServiceClient.connect(follower.addr) as client:
                queries = [client.query(b"0", timeout=2.5) for _ in range(5)]
                if await asyncio.gather(*queries, return_exceptions=True) == [b"answered"] * 5:
                    return
        pytest.fail("a query stayed with the stuck follower in every round")


@pytest.mark.deep
async def test_a_query_leaves_a_follower_whose_event_loop_blocks_after_taking_it(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, script("costly_node.py")) as cluster:
        cluster.transfer(cluster[1])
        block = tmp_path / "block-2"
        for _ in range(ROUNDS):
            async with RaftServiceClient.connect(cluster[2].addr) as client:
                block.unlink(missing_ok=True)
                await client.query(b"", timeout=TIMEOUT)
                block.touch()
                with suppress(RaftTimeout):
                    assert await client.query(b"", timeout=2.5) == b"[]"
                    return
        pytest.fail("the query stayed with the blocked follower in every round")
