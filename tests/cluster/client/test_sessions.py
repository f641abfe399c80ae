"""`RaftServiceClient.connect(…, session=True)`: a proposal is applied once, however often it has to
be sent, and is answered with the result of that one time."""

from __future__ import annotations

import asyncio
import contextlib
import random
from pathlib import Path

import pytest
from cluster import free_addrs, nodes_in_one_loop, quick_config
from history import DONE, write_on
from lossy_link import Counter, LossyWay, behind_a_lossy_way
from members import cluster_of

from raftify_ffi import ApplyError, ConnectionFailed, InvalidConfig, NotLeader, Raft, RaftServiceClient, RaftTimeout


async def test_a_command_whose_answer_is_lost_counts_once_and_is_answered(tmp_path: Path, log_engine: str) -> None:
    async with behind_a_lossy_way(tmp_path, log_engine=log_engine) as (client, store, way):
        assert await client.propose(b"add") == b"1"
        for number in range(2, 12):
            way.lose(1)
            assert int(await client.propose(b"add")) == number == store.sum
        way.lose(1)
        with pytest.raises(ApplyError, match="at 12") as raised:
            await client.propose(b"raise")
        assert (raised.value.committed, store.sum) == (True, 12)


async def test_without_a_session_it_is_not_sent_again(tmp_path: Path) -> None:
    async with behind_a_lossy_way(tmp_path, session=False) as (client, store, way):
        assert await client.propose(b"add") == b"1"
        way.lose(1)
        with pytest.raises(ConnectionFailed) as failed:
            await client.propose(b"add")
        assert (failed.value.committed, store.sum) == (None, 2)
        assert await client.propose(b"add") == b"3"


async def test_a_repeated_command_is_known_after_a_snapshot_and_a_restart(tmp_path: Path, log_engine: str) -> None:
    """A node that restores the snapshot knows which commands were done, and their results, although
    they are in no log any more."""
    listen_addr = free_addrs(1)[0]
    config = quick_config(tmp_path, log_engine=log_engine, trailing_entries=0, listen_addr=listen_addr)
    store = Counter()
    async with contextlib.AsyncExitStack() as stack:
        way = await stack.enter_async_context(LossyWay(listen_addr, store).listening())
        raft = await stack.enter_async_context(Raft.build(1, way.addr, store, config))
        client = await stack.enter_async_context(RaftServiceClient.connect(way.addr, session=True))
        assert await client.propose(b"add", timeout=30) == b"1"
        way.lose(1, shut=True)
        asked = asyncio.create_task(client.propose(b"add", timeout=60))
        await store.added.wait()
        info = await raft.snapshot()
        assert (store.sum, info.size) == (2, 1), "the table of sessions is no part of the state"
        await raft.close()
        async with Raft.build(1, raft.addr, Counter(), config) as again:
            way.open()
            assert await asked == b"2"
            assert again.store.sum == 2
            assert await client.propose(b"add") == b"3"


async def test_many_at_a_time_with_answers_lost_come_to_as_many_different_sums(tmp_path: Path) -> None:
    async with behind_a_lossy_way(tmp_path, snapshot_entries=100) as (client, store, way):
        await client.propose(b"add")
        for _ in range(5):
            way.lose(3)
            sums = await asyncio.gather(*(client.propose(b"add", timeout=60) for _ in range(1500)))
            assert len(set(sums)) == len(sums)
        assert store.sum == 1 + 5 * 1500


async def test_leaders_change_and_every_command_counts_once(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Counter) as rafts:
        addrs = [raft.addr for raft in rafts]
        async with RaftServiceClient.connect(*addrs, session=True) as client:
            sums: list[bytes] = []

            async def add() -> None:
                for _ in range(100):
                    sums.append(await client.propose(b"add", timeout=60))

            adding = asyncio.gather(*(add() for _ in range(4)))
            deposed_at = 0
            while not adding.done():
                await asyncio.sleep(0.01)
                leader = next((raft for raft in rafts if raft.status.role == "leader"), None)
                # The leader steps down only after some commands were counted. Otherwise nothing
                # would be done where the disk takes longer than a term.
                if leader is not None and len(sums) >= deposed_at + 20:
                    deposed_at = len(sums)
                    with contextlib.suppress(NotLeader):
                        await leader.step_down()
            await adding
        assert sorted(map(int, sums)) == list(range(1, 401))


async def test_a_session_says_what_is_known_at_its_deadline(tmp_path: Path) -> None:
    async with behind_a_lossy_way(tmp_path) as (client, store, way):
        await client.propose(b"add")
        way.lose(1, shut=True)
        with pytest.raises(RaftTimeout) as late:
            await client.propose(b"add", timeout=3)
        assert (late.value.committed, late.value.retryable) == (None, False)
        way.open()
        # The command was done, and is not done again.
        assert (await client.propose(b"add"), store.sum) == (b"3", 3)


@pytest.mark.parametrize("seed", [0])
async def test_members_killed_at_random_moments_and_no_call_fails(seed: int, tmp_path: Path, log_engine: str) -> None:
    rng = random.Random(seed)
    async with cluster_of(tmp_path, snapshot_entries=200, trailing_entries=50, log_engine=log_engine) as cluster:
        async with RaftServiceClient.connect(*cluster.addrs, session=True) as client:

            async def propose(data: bytes) -> bytes:
                return await client.propose(data, timeout=120)

            writers = [asyncio.create_task(write_on(propose, f"client.{n}", cluster.take)) for n in range(8)]
            for blow in rng.sample(["leader"] * 4 + ["pause"] * 2 + ["all"], 7):
                await cluster.acknowledged(rng.randrange(300))
                leader = await cluster.leader()
                victims = cluster.members if blow == "all" else [leader]
                if blow == "pause":
                    leader.pause()
                    await cluster.acknowledged(50)
                    leader.resume()
                    continue
                await asyncio.gather(*(victim.kill() for victim in victims))
                await asyncio.gather(*(victim.start() for victim in victims))
            await cluster.acknowledged(100)
            failed = [write for write in cluster.history.writes.values() if write.ended and write.outcome != DONE]
            for writer in writers:
                writer.cancel()
            await asyncio.gather(*writers, return_exceptions=True)
        assert not failed, failed
        done = cluster.history.count(DONE)
        assert len(await cluster.same_state()) >= done > 500


async def test_what_is_no_flag_is_refused() -> None:
    with pytest.raises(InvalidConfig, match="session"):
        RaftServiceClient.connect("127.0.0.1:1", session=1)  # type: ignore[arg-type]


class Record:
    """A store that records the commands in the order in which they were applied."""

    def __init__(self) -> None:
        self.applied: list[str] = []

    def apply(self, command: bytes) -> None:
        self.applied.append(command.decode())

    def snapshot(self) -> bytes:
        return "\n".join(self.applied).encode()

    def restore(self, snapshot: bytes) -> None:
        self.applied = snapshot.decode().split("\n")


async def test_a_cancelled_command_is_not_applied_behind_a_later_one(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    async with RaftServiceClient.connect(addr, session=True) as client:
        async with Raft.build(1, addr, Record(), quick_config(tmp_path), {1: addr}):
            await client.propose(b"first", timeout=60)
        cancelled = [asyncio.create_task(client.propose(b"cancelled", timeout=60)) for _ in range(8)]
        await asyncio.sleep(0.1)  # they are tried, and nobody is there
        for task in cancelled:
            task.cancel()
        await asyncio.wait(cancelled)
        later = asyncio.create_task(client.propose(b"later", timeout=60))
        async with Raft.build(1, addr, Record(), quick_config(tmp_path), {1: addr}) as raft:
            await later
            # The cancelled commands would be sent again within this time.
            for _ in range(15):
                await client.propose(b"more", timeout=60)
                await asyncio.sleep(0.1)
            applied = await raft.read(lambda store: store.applied, timeout=60)
            assert "cancelled" not in applied[applied.index("later") :]
