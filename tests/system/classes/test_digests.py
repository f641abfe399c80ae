"""The digests of replicated classes: equal states hash equally, and a difference is reported with its key."""

import asyncio
import os
import subprocess
import sys

from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

from support.locations import PROGRAMS
from support.replicated.digest_passes import differences
from support.replicated.generated_types import Typed, fingerprint, types
from support.replicated.replica import Replica, holder_of

SEEDS = int(os.environ.get("DIGEST_SEEDS", "2"))


def test_digests_do_not_depend_on_the_hash_seed_or_on_restarts() -> None:
    program = PROGRAMS / "digest_states.py"
    outputs = {
        subprocess.run(
            [sys.executable, program, str(SEEDS), restart_chance],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            stdout=subprocess.PIPE,
            check=True,
        ).stdout
        for hash_seed, restart_chance in (("1", "0"), ("2", "0.3"))
    }
    assert len(outputs) == 1
    assert len(set(outputs.pop().split())) == SEEDS


@settings(
    max_examples=20 * SEEDS, derandomize=True, database=None, deadline=None, suppress_health_check=list(HealthCheck)
)
@given(types(overwriting_hooks=True), st.data())
def test_values_of_any_type_hash_equally_after_a_restore_and_differently_after_a_change(
    typed: Typed, data: st.DataObject
) -> None:
    try:
        holder = holder_of(typed.annotation)
    except TypeError:
        assume(False)
    running, restored = Replica(holder), Replica(holder)
    running.state.values["a"] = restored.state.values["a"] = value = data.draw(typed.values)
    asyncio.run(restored.restart())
    assert asyncio.run(differences(running.machine.digest, restored.machine.digest)) == []

    restored.state.values["a"] = other = data.draw(typed.values)
    # A NaN is unequal to itself, so `!=` does not prove a change if there is one.
    if "nan" not in repr(fingerprint(value)).lower() and value != other and fingerprint(value) != fingerprint(other):
        assert asyncio.run(differences(running.machine.digest, restored.machine.digest)) == ["Holder.values['a']"]
