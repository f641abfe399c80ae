"""Runs the kit's simulator, and shows that it finds the faults that the kit once had."""

import pytest
from kit_simulator.known_faults import KNOWN_FAULTS, put_back
from kit_simulator.run import WORKLOADS, SeedFailed, run_seed

SEEDS, SEEDS_PER_TEST = 500, 50
#: The most seeds of its workload that a known fault may survive.
SEARCHED_SEEDS = 300


@pytest.mark.parametrize("first", range(0, SEEDS, SEEDS_PER_TEST))
def test_the_kit_keeps_its_promises(first):
    for seed in range(first, first + SEEDS_PER_TEST):
        run_seed(seed)


def test_a_seed_always_gives_the_same_run():
    seeds = range(len(WORKLOADS))
    digests = [run_seed(seed) for seed in seeds]
    assert [run_seed(seed) for seed in seeds] == digests
    assert len(set(digests)) == len(seeds)


@pytest.mark.parametrize("name", KNOWN_FAULTS)
def test_the_simulator_finds_a_known_fault(name):
    fault = KNOWN_FAULTS[name]
    candidates = range(SEARCHED_SEEDS * len(WORKLOADS))
    seeds = [seed for seed in candidates if WORKLOADS[seed % len(WORKLOADS)] is fault.workload][:SEARCHED_SEEDS]
    with put_back(name), pytest.raises(SeedFailed, match=rf"seed \d+: .*({fault.symptom})"):
        for seed in seeds:
            run_seed(seed)
