"""Runs the kit's simulator and its regression cases, and shows that it finds known faults.

The seeds are fixed. For fresh ones, set `KIT_SIM_BASE` to `time` or to the first seed, and `KIT_SIM_SEEDS` to their
number.
"""

import asyncio
import os
import socket
import time
from dataclasses import replace

import pytest

from support.simulators.kit.cases import CASES, keep, load
from support.simulators.kit.known_faults import KNOWN_FAULTS, put_back
from support.simulators.kit.profile import Fault, Profile
from support.simulators.kit.run import WORKLOADS, SeedFailed, profiles, run

BASE = os.environ.get("KIT_SIM_BASE", "0")
SEEDS = int(os.environ.get("KIT_SIM_SEEDS", 3 * len(WORKLOADS)))
#: The most seeds of its workload that a known fault may survive.
SEARCHED_SEEDS = 300
#: A regression case also runs with the next seeds, because a change to the kit shifts the random choices of a run.
SEEDS_PER_CASE = 3


@pytest.mark.parametrize("offset", range(0, SEEDS, len(WORKLOADS)))
def test_the_kit_keeps_its_promises(offset):
    first = int(time.time()) * SEEDS if BASE == "time" else int(BASE)
    for profile in profiles(first + offset, len(WORKLOADS)):
        run(profile)


@pytest.mark.parametrize("path", sorted(CASES.glob("*.json")), ids=lambda path: path.stem)
def test_a_regression_case_passes(path):
    case = load(path)
    for offset in range(SEEDS_PER_CASE):
        run(replace(case, seed=case.seed + offset))


def test_a_seed_always_gives_the_same_run(monkeypatch):
    chosen = {profile.workload: profile for profile in profiles(0, len(WORKLOADS))}.values()
    short = [replace(profile, duration=4, faults=profile.faults[:2]) for profile in chosen]
    digests = [run(profile) for profile in short]
    monkeypatch.setattr(socket, "gethostname", lambda: "another machine")
    assert [run(profile) for profile in short] == digests
    assert len(set(digests)) == len(short)


def test_an_election_restarts_its_work_after_an_outage_longer_than_a_calls_timeout():
    terms = []

    class Mailer:
        def __init__(self, world):
            self.work = None

        def start(self, client):
            self.work = self.work or client.spawn(client.shared.election("mailer", "ann", ttl=1).run(self.send))

        async def send(self, term):
            terms.append(term)
            if len(terms) == 1:
                await asyncio.Event().wait()
            return "sent"

        async def finish(self):
            assert await asyncio.wait_for(self.work, 60) == "sent"

    calm = {"error_chance": 0, "cancel_chance": 0, "depose_chance": 0, "max_latency": 0.001, "min_latency": 0}
    outage = Fault(at=2, kind="outage", client=0, seconds=30)
    run(replace(Profile.draw("Mailer", 0), **calm, duration=3, limits={}, faults=(outage,)), scenario=Mailer)
    assert len(terms) == 2 and terms[0] <= terms[1]


@pytest.mark.parametrize("name", KNOWN_FAULTS)
def test_a_known_fault_still_matches_the_source(name):
    with put_back(name):
        pass


@pytest.mark.deep
@pytest.mark.hangs_after(600)
@pytest.mark.parametrize("name", KNOWN_FAULTS)
def test_the_simulator_finds_a_known_fault(name):
    fault = KNOWN_FAULTS[name]
    with put_back(name), pytest.raises(SeedFailed, match=rf"seed \d+: .*({fault.symptom})"):
        for profile in profiles(0, SEARCHED_SEEDS, fault.workload.__name__):
            run(profile)


@pytest.mark.deep
def test_a_kept_failure_is_smaller_and_fails_until_the_fault_is_fixed(tmp_path):
    with put_back("member_never_rejoins_after_quota"):
        with pytest.raises(SeedFailed):
            for profile in profiles(0, SEARCHED_SEEDS, "Groups"):
                run(profile)
        case = load(keep(profile, "case", tmp_path))
        with pytest.raises(SeedFailed, match="a group lists each member"):
            run(case)
    assert len(case.faults) + len(case.limits) < len(profile.faults) + len(profile.limits)
    run(case)
