"""`Profile`: the conditions of one run. It is drawn from a seed, and can be saved as JSON."""

import random
from dataclasses import dataclass
from typing import NamedTuple

from raftify_ffi._formats import NEWEST_FORMAT

from .limits import draw_limits

FAULTS = ("election", "outage", "cut", "deny", "pause", "kill", "cancel", "clock", "pause_node", "quota", "repair")
#: The combinations that some runs use alone. Each is a typical way to lose a lease while others carry on.
TYPICAL_FAULTS = (("cut",), ("cut",), ("cut", "quota"), ("pause", "quota"), ("repair",))
#: A repair takes as much CPU time as hundreds of commands.
MAX_REPAIRS = 3


class Fault(NamedTuple):
    #: The seconds since the start of the run.
    at: float
    kind: str
    #: Selects one of the live clients.
    client: int
    seconds: float


@dataclass(frozen=True)
class Profile:
    """Each run enables a random subset of the faults, so that none masks the others."""

    workload: str
    #: The seed of the choices that are made during the run.
    seed: int
    duration: float
    min_latency: float
    max_latency: float
    error_chance: float
    cancel_chance: float
    depose_chance: float
    restore_chance: float
    max_index_gap: int
    first_format: int
    upgrade_at: float
    limits: dict[str, int]
    faults: tuple[Fault, ...]
    #: The start and the length of each snapshot that is written while commands are applied.
    snapshots: tuple[tuple[float, float], ...] = ()

    @classmethod
    def draw(cls, workload: str, seed: int) -> Profile:
        rng = random.Random(f"profile {seed}")
        kinds = tuple(kind for kind in FAULTS if rng.random() < 0.45)
        if rng.random() < 0.4:
            kinds = rng.choice(TYPICAL_FAULTS)
        low, high = rng.choice([(0, 0.001), (0, 0.001), (0.001, 0.02), (0, 0.15), (0.14, 0.16)])
        duration, interval = rng.choice([8, 12, 20]), rng.choice([0.7, 1.5, 4])
        first_format = rng.choice([1, 2, *[NEWEST_FORMAT] * 3])
        faults, at = [], 0.0
        while kinds and (at := round(at + rng.expovariate(1 / interval), 3)) < duration:
            seconds = round(rng.choice([0.3, 2, 7]) * rng.random(), 3)
            faults.append(Fault(at, rng.choice(kinds), rng.randrange(6), seconds))
        repairs = [fault for fault in faults if fault.kind == "repair"]
        for fault in rng.sample(repairs, max(0, len(repairs) - MAX_REPAIRS)):
            faults.remove(fault)
        limits = draw_limits(rng)
        if workload == "Dicts":  # its model deletes a key in the command in which the key expires
            limits.pop("_classes.timed.MAX_ALARMS_PER_COMMAND", None)
        return cls(
            workload=workload,
            seed=seed,
            duration=duration,
            min_latency=low,
            max_latency=high,
            error_chance=rng.choice([0, 0, 0.01, 0.05]),
            cancel_chance=rng.choice([0.02, 0.15]) if "cancel" in kinds else 0,
            depose_chance=0.04 if "election" in kinds else 0,
            restore_chance=rng.choice([0, 0, 0.01, 0.03]),
            max_index_gap=rng.choice([1, 200]),
            first_format=first_format,
            upgrade_at=round(rng.uniform(0, duration), 3),
            limits=limits,
            faults=tuple(faults),
            snapshots=tuple(
                (round(rng.uniform(0, duration), 3), rng.choice([0.5, 3, 8])) for _ in range(rng.choice([0, 0, 1, 2]))
            ),
        )

    def has(self, *kinds: str) -> bool:
        """Returns whether the run has a fault of one of these kinds."""
        return any(fault.kind in kinds for fault in self.faults) or ("election" in kinds and self.depose_chance > 0)
