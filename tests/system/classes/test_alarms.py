"""Alarms of state machines: they ring once, never early, on every node alike (docs/classes.md)."""

import time

from raftify_ffi.testing import RaftClusters, call, check
from support.plugins.leader_failures import Failure
from support.polling import until
from support.replicated.alarms import Guests, House, have_left


def test_alarms_pass_the_test_kit() -> None:
    commands = [call(Guests.come, name, seconds) for name, seconds in (("ann", 2.0), ("bob", 1.0), ("eve", 3.0))]
    words = [call(Guests.pass_time, 1, at, 9) for at in (0.0, 1.0, 2.5)]
    check(Guests, [*commands, *words, call(Guests.leave, "eve"), call(Guests.left)])


async def test_alarms_ring_once_through_a_change_of_leader(raft_cluster: RaftClusters, failure: Failure) -> None:
    cluster = await raft_cluster(House, nodes=3)
    begun = time.monotonic()
    for name, seconds in (("ann", 0.5), ("bob", 3600.0), ("eve", 1.0)):
        await cluster.at("guests").call(Guests.come, name, seconds)
    await until(lambda: cluster.at("guests").call(Guests.left))
    assert time.monotonic() - begun >= 0.5
    leader = cluster.leader
    await failure.fail(leader)
    await have_left(cluster, ["ann", "eve"])
    assert time.monotonic() - begun >= 1.0
    await failure.restart(leader)
    await cluster.restart_all()
    await cluster.at("guests").call(Guests.come, "dan", 0.1)
    await have_left(cluster, ["ann", "eve", "dan"])
    assert await cluster.states_equal()
