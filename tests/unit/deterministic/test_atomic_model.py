"""An atomic class behaves like a model that copies plain dicts. `cluster/` has the same test on real nodes."""

import random

import pytest

from raftify_ffi import Refused
from raftify_ffi._deterministic.machine import DeterministicMachine
from support.replicated.atomic import Depot, FirstDepot, Model, contents_of, fails, script_of
from support.replicated.digest_passes import differences
from support.replicated.replica import Replica

ERRORS = (Refused, KeyError, TypeError, AttributeError)


async def replica_in_version_1() -> Replica:
    replica = Replica(FirstDepot, format=7)
    await replica.restart(Depot)
    return replica


def counted_size(machine: DeterministicMachine) -> float:
    """Returns what the quota counts for the tables and alarms."""
    machine.size.accounts.update(machine.state)
    return machine.size.accounts.ledger.total


@pytest.mark.parametrize("seed", range(3))
async def test_s53_a_replica_matches_the_model_and_one_that_never_ran_the_failed_commands(seed: int) -> None:
    draw, model = random.Random(seed), Model()
    replica, spared = await replica_in_version_1(), await replica_in_version_1()
    activation = draw.randrange(100)

    for number in range(100):
        if number == activation:
            await replica.upgrade(2)
            await spared.upgrade(2)
            model.activate()
        if draw.random() < 0.05:
            await draw.choice([replica, spared]).restart()

        steps = script_of(draw)
        if fails(steps):
            with pytest.raises(ERRORS):
                replica.call(Depot.follow, steps)
            spared.call(Depot.follow, [])
        else:
            assert replica.call(Depot.follow, steps) == spared.call(Depot.follow, steps) == model.follow(steps)

        assert contents_of(replica.state) == contents_of(model)
        alarms = [(name, seconds) for name, (_, seconds) in replica.state.alarms.fresh.items()]
        assert alarms == list(vars(model)["alarms"].items())
        assert counted_size(replica.machine) == counted_size(spared.machine)

    assert await differences(replica.machine.digest, spared.machine.digest) == []
    assert await replica.snapshot() == await spared.snapshot()


@pytest.mark.parametrize("seed", range(2))
def test_direct_calls_match_the_model(seed: int) -> None:
    draw, model, depot = random.Random(seed), Model(), Depot()
    model.activate()
    for _ in range(100):
        steps = script_of(draw)
        if fails(steps):
            with pytest.raises(ERRORS):
                depot.follow(steps)
        else:
            assert depot.follow(steps) == model.follow(steps)
        assert depot.contents() == contents_of(model)
