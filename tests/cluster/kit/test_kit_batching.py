"""Calls of many tasks that are made at the same time and go as one (`raftify_ffi/_calls/batcher.py`)."""

import asyncio

from raftify_ffi import kit
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters


async def test_tasks_that_read_and_write_at_once_share_entries_and_get_their_own_answers(
    raft_cluster: RaftClusters,
) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()) as shared:
        theme = shared.dict("theme")
        await theme.set("first", 0)
        await asyncio.gather(*(theme.set("warm", number) for number in range(2)))
        before = cluster.leader.raft.status.applied_index
        versions = await asyncio.gather(*(theme.set(f"key {number}", number) for number in range(100)))
        assert cluster.leader.raft.status.applied_index - before < 20
        assert await asyncio.gather(*(theme.get(f"key {number}") for number in range(100))) == list(range(100))
        entries = await asyncio.gather(*(theme.entry(f"key {number}") for number in range(101)))
        assert [entry and entry.version for entry in entries] == [*versions, None]


async def test_tasks_that_work_at_once_share_entries_and_each_has_its_own_jobs(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    done: list[int] = []

    async def work(number: int) -> None:
        await jobs.put(number)
        async with await jobs.take() as job:
            done.append(job.value)

    async with kit.connect(*cluster.addrs.values()) as shared:
        jobs = shared.queue("jobs")
        await work(-1)
        before = cluster.leader.raft.status.applied_index
        await asyncio.gather(*map(work, range(100)))
        assert cluster.leader.raft.status.applied_index - before < 60
        assert sorted(done) == list(range(-1, 100))
        assert await jobs.counts() == (0, 0, 0, 0, 0)
        # Of workers that give up together, none has a job.
        for _ in range(2):
            workers = [asyncio.create_task(jobs.take()) for _ in range(20)]
            await asyncio.sleep(0.001)
            for worker in workers[1:]:
                worker.cancel()
            await jobs.put("the only one")
            async with await workers[0] as job:
                assert job.value == "the only one" and job.attempt == 1
