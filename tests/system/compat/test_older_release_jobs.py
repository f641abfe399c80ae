"""A worker that starts during a datastore's rolling upgrade waits until the cluster serves the kit."""

import asyncio

import pytest

from raftify_ffi import kit
from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, script
from support.polling import TIMEOUT
from support.running.child_environment import environment

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]


async def test_workers_and_timers_outlast_the_upgrade_under_either_leader(tmp_path):
    new, handled, tasks = script("datastore_node.py", environment=environment()), asyncio.Queue(), []

    with ProcessCluster(tmp_path, script("datastore_node.py", environment=older_environment())) as cluster:
        cluster[1].restart(new, graceful=True)
        async with kit.connect(*(node.addr for node in cluster.nodes)) as shared:
            for name, leader in (("old", cluster[2]), ("new", cluster[1])):
                cluster.transfer(leader)
                tasks.append(asyncio.create_task(shared.queue(name).work(handled.put)))
                tasks.append(asyncio.create_task(shared.within(None).timers.every(name, 1, queue=name)))
                done, _ = await asyncio.wait(tasks, timeout=2, return_when=asyncio.FIRST_COMPLETED)
                assert not done

            for node_id in (2, 3):
                await asyncio.to_thread(cluster[node_id].restart, new, graceful=True)
            waiting = {"old", "new"}
            async with asyncio.timeout(TIMEOUT):
                while waiting:
                    waiting.discard(await handled.get())
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
