"""`RaftServiceClient.connect(…, session=True)`: a proposal is applied once, however often it has to
be sent, and is answered with the result of that one time."""

import asyncio
import contextlib
from pathlib import Path

from raftify_ffi import NotLeader, Raft, RaftServiceClient
from support.faults.lossy_link import Counter, LossyWay, behind_a_lossy_way
from support.harness import QUICK_ELECTIONS, free_addrs, nodes_in_one_loop, quick_config
from support.polling import TIMEOUT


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
        assert await client.propose(b"add", timeout=TIMEOUT) == b"1"
        way.lose(1, shut=True)
        asked = asyncio.create_task(client.propose(b"add", timeout=TIMEOUT))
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
            sums = await asyncio.gather(*(client.propose(b"add", timeout=TIMEOUT) for _ in range(1500)))
            assert len(set(sums)) == len(sums)
        assert store.sum == 1 + 5 * 1500


async def test_leaders_change_and_every_command_counts_once(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Counter, raft_config=QUICK_ELECTIONS) as rafts:
        addrs = [raft.addr for raft in rafts]
        async with RaftServiceClient.connect(*addrs, session=True) as client:
            sums: list[bytes] = []

            async def add() -> None:
                for _ in range(100):
                    sums.append(await client.propose(b"add", timeout=TIMEOUT))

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
            await client.propose(b"first", timeout=TIMEOUT)
        cancelled = [asyncio.create_task(client.propose(b"cancelled", timeout=TIMEOUT)) for _ in range(8)]
        await asyncio.sleep(0.1)  # they are tried, and nobody is there
        for task in cancelled:
            task.cancel()
        await asyncio.wait(cancelled)
        later = asyncio.create_task(client.propose(b"later", timeout=TIMEOUT))
        async with Raft.build(1, addr, Record(), quick_config(tmp_path), {1: addr}) as raft:
            await later
            # The cancelled commands would be sent again within this time.
            for _ in range(15):
                await client.propose(b"more", timeout=TIMEOUT)
                await asyncio.sleep(0.1)
            applied = await raft.read(lambda store: store.applied, timeout=TIMEOUT)
            assert "cancelled" not in applied[applied.index("later") :]
