"""The ledger has the size of the kit after every command, in total and by prefix."""

import random
from typing import Any

import pytest

from raftify_ffi._classes.size import estimate
from raftify_ffi._formats import NEWEST_FORMAT
from support.kit.ledger import Application
from support.kit.random_commands import PREFIXES, OrdinaryUse
from support.replicated.replica import Replica

QUOTA = 10**9


def sizes(replica: Replica) -> dict[str, int]:
    """Reads the ledger."""
    limits = {prefix: replica.machine.limits.of(prefix) for prefix in PREFIXES}
    return {"": replica.machine.state_size()} | {prefix: one.size for prefix, one in limits.items() if one}


async def recounted(replica: Replica, make: Any) -> dict[str, int]:
    """Measures a state that has been loaded from a snapshot, and to which no command has been applied."""
    other = Replica(make)
    other.machine.restore(await replica.snapshot())
    if replica.state.counters._counter_table._dict is not None:
        other.state.counters._counter_table.as_dict()
        other.machine.size.reset(0)
    quotas = {one.prefix: one.size for one in other.state.prefix_usage() if one.quota}
    return {"": other.machine.state_size()} | quotas


@pytest.mark.parametrize("seed", range(2))
async def test_the_ledger_equals_a_recount(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(estimate, "SizeWalk")
    rng = random.Random(seed)
    replica = Replica(Application, format=rng.choice([1, 2, NEWEST_FORMAT]))
    use = OrdinaryUse(replica, rng)
    for step in range(400):
        choice = rng.random()
        if step == 80:
            replica.format = NEWEST_FORMAT
        elif choice < 0.05:
            use.call("_quotas", "set_prefix_quota", rng.choice(PREFIXES), rng.choice([None, QUOTA, QUOTA, QUOTA]))
        elif choice < 0.08:
            replica.call(Application.rearrange, rng.choice(["swap", "replace", "table", "adopt", "copy", "pickle"]))
        elif choice < 0.1:
            use.call("counters", "rewrite", rng.choice(["clear", "assign", "delete"]))
        elif choice < 0.105:
            replica.machine.restore(await replica.snapshot())
        elif choice < 0.11:
            await replica.restart()
        else:
            use.step()
        room, found = replica.machine.room(), sizes(replica)
        measured = {one.prefix: one.size for one in replica.state.prefix_usage() if one.quota}
        assert found == {"": found[""], **measured}
        least = QUOTA - max(measured.values()) if measured else None
        assert room in (least, 0) and replica.machine.room() == least
        if step % 50 == 49:
            assert found == await recounted(replica, Application)
