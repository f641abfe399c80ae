"""The time of alarms counts across handovers and planned restarts, but not while there is no leader."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from raftify_ffi import MemberUnreachable, RaftServiceClient, kit
from raftify_ffi._node.classes.unreported_time import FILE_NAME
from raftify_ffi.testing import RaftClusters
from support.harness import LoopCluster, free_addrs, nodes_at
from support.polling import TIMEOUT, until
from support.replicated.alarms import Guests

#: Each term is much shorter than the alarm, and all of them together are much longer.
DELAY_S, TERM_S, MAX_TERMS = 0.8, 0.15, 40
HOUR_S = 3600.0


async def transfer_on_the_leader(cluster: LoopCluster) -> None:
    await cluster.transfer()


async def transfer_on_a_follower(cluster: LoopCluster) -> None:
    await cluster.followers[0].raft.transfer_leader(timeout=TIMEOUT)


async def transfer_from_a_client(cluster: LoopCluster) -> None:
    async with await RaftServiceClient.build(cluster.addrs[1]) as client:
        await client.transfer_leader(timeout=TIMEOUT)


async def restart_the_leader(cluster: LoopCluster) -> None:
    leader = cluster.leader
    await leader.stop(settle=False)
    await leader.start()


async def stop_all_at_once(cluster: LoopCluster) -> None:
    await asyncio.gather(*(node.stop(settle=False) for node in cluster.nodes))
    await cluster.start()


async def stop_the_leader_last(cluster: LoopCluster) -> None:
    for node in [*cluster.followers, cluster.leader]:
        await node.stop(settle=False)
    await cluster.start()


@pytest.mark.parametrize(
    ("nodes", "end_term"),
    [
        (3, transfer_from_a_client),
        (1, restart_the_leader),
        (3, stop_all_at_once),
        pytest.param(3, transfer_on_the_leader, marks=pytest.mark.deep),
        pytest.param(3, stop_the_leader_last, marks=pytest.mark.deep),
        pytest.param(3, transfer_on_a_follower, marks=pytest.mark.deep),
        pytest.param(3, restart_the_leader, marks=pytest.mark.deep),
        pytest.param(2, stop_the_leader_last, marks=pytest.mark.deep),
    ],
)
async def test_an_alarm_fires_although_every_term_is_shorter(
    raft_cluster: RaftClusters, nodes: int, end_term: Callable[[LoopCluster], Awaitable[None]]
) -> None:
    cluster = await raft_cluster(Guests, nodes=nodes)
    begun = time.monotonic()
    await cluster.call(Guests.come, "ann", DELAY_S)

    for _ in range(MAX_TERMS):
        await asyncio.sleep(TERM_S)
        if await cluster.call(Guests.left):
            break
        await end_term(cluster)
        await cluster.wait_settled()
    else:
        pytest.fail(f"the alarm has not fired in {MAX_TERMS} terms")

    assert time.monotonic() - begun >= DELAY_S


@pytest.mark.parametrize(("nodes", "end_term"), [(3, transfer_on_the_leader), (1, restart_the_leader)])
async def test_a_new_alarm_starts_to_count_although_every_term_is_shorter_than_its_wait(
    raft_cluster: RaftClusters, nodes: int, end_term: Callable[[LoopCluster], Awaitable[None]]
) -> None:
    cluster = await raft_cluster(Guests, nodes=nodes)
    await cluster.call(Guests.come, "ann", 10 * DELAY_S)  # it waits for a tenth of that

    for _ in range(MAX_TERMS):
        await asyncio.sleep(TERM_S)
        if not cluster.leader.store.alarms.fresh:
            return
        await end_term(cluster)
        await cluster.wait_settled()
        await cluster.call(Guests.left)
    pytest.fail(f"the alarm has not started in {MAX_TERMS} terms")


async def set_counting_alarm(cluster: LoopCluster[Guests]) -> None:
    """Sets an alarm of an hour. The report for a short alarm starts its countdown too."""
    await cluster.call(Guests.come, "ann", HOUR_S)
    await cluster.call(Guests.come, "bob", 0.01)
    await until(lambda: cluster.call(Guests.left))


async def has_reported(cluster: LoopCluster[Guests]) -> float:
    """Waits for a report of the current leader, and returns the time that has counted."""
    leader = await cluster.wait_settled()
    await until(lambda: leader.store.alarms.term == leader.status.term)
    return leader.store.alarms.passed


async def test_the_ttl_of_a_key_counts_across_a_restart(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    await kit.on(cluster.leader.raft).dict("sessions").set("ann", 1, ttl=HOUR_S)
    await until(lambda: not cluster.leader.store.dicts.items.fresh)
    before = cluster.leader.store.dicts.alarms

    await asyncio.sleep(TERM_S)
    await restart_the_leader(cluster)

    after = await until(lambda: cluster.leader.store.dicts.alarms, lambda alarms: alarms.term > before.term)
    assert after.passed - before.passed >= TERM_S


async def test_the_time_until_a_silent_leader_is_replaced_does_not_count(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Guests, nodes=3)
    begun = time.monotonic()
    await set_counting_alarm(cluster)
    before = await has_reported(cluster)

    leader, followers = cluster.leader, cluster.followers
    with cluster.partition([leader], followers):
        await until(lambda: any(node.status.is_leader for node in followers))
        counted = await has_reported(cluster) - before

    least_election_timeout = 2.0
    assert counted < time.monotonic() - begun - least_election_timeout


async def test_the_leader_reports_the_time_when_a_member_returns(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Guests, nodes=3)
    await set_counting_alarm(cluster)
    before = await has_reported(cluster)
    follower, events = cluster.followers[0], cluster.leader.raft.events()

    await follower.kill()
    async for event in events:
        if isinstance(event, MemberUnreachable):
            break
    await follower.start()

    await until(lambda: follower.store.alarms.passed > before)


async def test_without_alarms_handovers_and_stops_write_nothing(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Guests, nodes=3)
    await cluster.call(Guests.come, "ann", 0.01)
    await until(lambda: cluster.call(Guests.left))
    last_command = cluster.leader.store.raft.index

    await cluster.transfer()
    await stop_all_at_once(cluster)

    assert await cluster.read(lambda guests: guests.raft.index) == last_command
    assert not list(Path(cluster.leader.raft.config.log_dir).rglob(FILE_NAME))


@pytest.mark.parametrize("fault", ["damaged", "unwritable"])
async def test_a_node_restarts_without_its_saved_time(
    raft_cluster: RaftClusters, caplog: pytest.LogCaptureFixture, fault: str
) -> None:
    cluster = await raft_cluster(Guests, nodes=1)
    await set_counting_alarm(cluster)
    await has_reported(cluster)
    node = cluster.leader
    file = Path(node.raft.config.log_dir, "node-1", FILE_NAME)

    if fault == "unwritable":
        file.mkdir()
    await node.stop(settle=False)
    if fault == "damaged":
        file.write_bytes(file.read_bytes()[:-5])
    await node.start()

    await has_reported(cluster)
    assert ("alarms may be up to" in caplog.text) == (fault == "unwritable")


async def test_a_node_whose_directory_is_gone_does_not_warn_of_late_alarms(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with nodes_at(tmp_path / "logs", {1: free_addrs(1)[0]}, lambda _: Guests()) as (node,):
        await node.call(Guests.come, "ann", HOUR_S)
        (tmp_path / "logs").rename(tmp_path / "elsewhere")

    assert FILE_NAME not in caplog.text
