"""`max_stall`: leases that outlast a blocked event loop, on the simulator's clock and with the native client."""

import asyncio
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from raftify_ffi import InvalidArgument, Refused, kit
from raftify_ffi.testing import RaftClusters
from support.simulators.kit.profile import Fault, Profile
from support.simulators.kit.run import run

CALM = {"error_chance": 0, "cancel_chance": 0, "depose_chance": 0, "min_latency": 0, "max_latency": 0.001}


def simulate(program, *, stall=0, format=3, **network):
    """Runs `program(shared)` in a process that stalls after two seconds."""

    class Scenario:
        def __init__(self, world):
            self.task = None

        def start(self, client):
            self.task = self.task or client.spawn(program(client.shared))

        async def finish(self):
            await self.task

    faults = (Fault(at=2, kind="pause", client=0, seconds=stall),)
    profile = replace(Profile.draw("Scenario", 0), **{**CALM, **network}, duration=3, limits={}, faults=faults)
    run(replace(profile, first_format=format, upgrade_at=1e6), scenario=Scenario)


@pytest.mark.parametrize(("lease", "longest_delay"), [(1, 5), (8, 8), (60, 20)])
def test_a_dead_idle_worker_delays_a_job_for_its_lease_within_bounds(lease, longest_delay):
    class Scenario:
        def __init__(self, world):
            self.world, self.idle = world, None

        def start(self, client):
            self.idle = self.idle or client.spawn(client.shared.queue("mail").take(lease=lease))

        async def finish(self):
            queue = self.world.new_client().shared.queue("mail")
            await queue.put("letter")
            assert (await queue.counts()).taken == 1  # it is reserved for the idle worker
            job = await queue.take(timeout=longest_delay)
            assert job.attempt == 1

    faults = (Fault(at=2, kind="kill", client=0, seconds=0),)
    run(replace(Profile.draw("Scenario", 0), **CALM, duration=3, limits={}, faults=faults), scenario=Scenario)


@pytest.mark.parametrize(("max_stall", "is_kept"), [(None, False), (5, False), (10, True)])
def test_a_job_outlasts_a_stall_of_up_to_max_stall(max_stall, is_kept):
    async def program(shared):
        queue = shared.queue("mail")
        await queue.put("letter")
        job = await queue.take(lease=1, auto_renew=True, max_stall=max_stall)
        await asyncio.sleep(3)
        assert (job.lost, (await queue.job(job.number)).state) == ((False, "taken") if is_kept else (True, "waiting"))
        assert await job.done(late=True)

    simulate(program, stall=10)


def test_a_dropped_job_is_not_renewed_although_its_renewals_overlap():
    async def program(shared):
        queue = shared.queue("mail")
        await queue.put("letter")
        job = await queue.take(lease=1, auto_renew=True)
        await asyncio.sleep(3)
        assert not job.lost
        del job
        assert (await queue.take(timeout=10)).attempt == 2

    simulate(program, min_latency=0.12, max_latency=0.13)


def test_a_block_continues_after_a_stall_and_a_dropped_job_is_not_renewed():
    async def program(shared):
        queue = shared.queue("mail")
        await asyncio.gather(queue.put("dropped"), queue.put("kept"))
        await queue.take(lease=1, max_stall="1h")
        async with await queue.take(lease=1, max_stall="1h") as job:
            with pytest.raises(InvalidArgument, match="fixes the length of its lease"):
                await job.renew(5)
            await asyncio.sleep(3)
        assert [job.value for job in await queue.jobs()] == ["dropped"]
        assert (await queue.counts()).taken == 0

    simulate(program, stall=10)


def test_library_format_2_rejects_dates_dead_letters_on_request_and_expiry():
    async def program(shared):
        queue = shared.within(0.5).queue("mail")
        await queue.put("letter")
        job = await queue.take()
        for call in (queue.put("x", at=datetime.now(UTC)), job.dead_letter(), queue.expire(1)):
            with pytest.raises(Refused) as caught:
                await call
            assert caught.value.code == "raftify.older_release"
        assert await queue.done(list(job.receipt))

    simulate(program, format=2)


@pytest.mark.parametrize("options", [{"at": datetime(2030, 1, 1)}, {"at": 5}, {"at": datetime.now(UTC), "delay": 1}])
async def test_a_date_needs_a_time_zone_and_excludes_a_delay(options):
    with pytest.raises(InvalidArgument, match="pass either a delay, or a datetime with a time zone"):
        await kit.connect("127.0.0.1:1").queue("mail").put("letter", **options)


async def test_a_node_cannot_renew_leases_during_its_own_stall(raft_cluster: RaftClusters):
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    with pytest.raises(InvalidArgument, match="max_stall needs a client"):
        await kit.on(cluster.leader.raft).queue("mail").take(max_stall=60)
