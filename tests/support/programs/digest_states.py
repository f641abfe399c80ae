"""Prints the digests of generated states, one pass per line. The output must not depend on the process.

Usage: digest_states.py SEEDS RESTART_CHANCE
"""

import asyncio
import enum
import hashlib
import random
import sys
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[2]))

from raftify_ffi import command
from raftify_ffi.kit import SharedState
from support.replicated.replica import Replica


class Colour(enum.Enum):
    RED = "red"


@dataclass
class Record:
    tags: set[str]
    price: float
    amount: Decimal
    when: datetime
    colour: Colour
    groups: dict[frozenset[str], list[int]]


class Mixed(SharedState):
    records: dict[str, Record]
    members: set[tuple[str, float]]
    nested: dict[int, set[str]]

    def __init__(self) -> None:
        super().__init__()
        self.records, self.members, self.nested = {}, set(), {}

    @command
    def mutate(self, seed: int) -> None:
        rng = random.Random(seed)

        def words(count: int) -> set[str]:
            return {f"word {rng.randrange(10**6)}" for _ in range(count)}

        zone = timezone(timedelta(hours=rng.randrange(-11, 12)))
        price = rng.choice([1, 2.5, float("nan"), -0.0, float("inf")])
        amount: Any = rng.choice([3, Decimal("1.50"), Decimal("NaN")])
        groups = {frozenset(words(3)): [1 << rng.randrange(63)]}
        record = Record(words(5), price, amount, datetime(2030, 1, 1, tzinfo=zone), Colour.RED, groups)
        self.records[f"key {rng.randrange(20)}"] = record
        self.records.pop(f"key {rng.randrange(20)}", None)
        self.members |= {(word, 1) for word in words(rng.choice([1, 300]))}
        self.nested[rng.randrange(3)] = words(rng.choice([0, 4, 4, 4, 4, 4, 4, 4200]))
        key = f"key {rng.randrange(9)}"
        self.dicts.write("dict", {key: rng.choice([b"value", None])}, {}, {key: rng.uniform(1, 9)})
        self.dicts.alarms.set_early(key, rng.uniform(1, 9))
        self.sets.add("set", [key.encode()])


async def main(seeds: int, restart_chance: float) -> None:
    for seed in range(seeds):
        # An older release's state allows lossy restores, which convert some values to their declared types.
        replica, commands = Replica(Mixed, legacy=True), random.Random(seed)
        for _ in range(12):
            replica.call(Mixed.mutate, commands.randrange(1 << 30))
            if random.random() < restart_chance:
                await replica.restart()
        digest, cursor = hashlib.sha256(), b""
        while True:
            answer = await replica.machine.digest(cursor)
            assert answer.parts is not None
            digest.update(repr(answer.parts).encode())
            for part in answer.parts:
                digest.update(repr(await replica.machine.digest(part.finer)).encode())
            replica.call(Mixed.mutate, commands.randrange(1 << 30))
            if not (cursor := answer.next):
                break
        print(digest.hexdigest())


asyncio.run(main(int(sys.argv[1]), float(sys.argv[2])))
