"""Prints what a class does with generated types, values and calls, one outcome per line.

It also runs on the previous release. With the same `PYTHONHASHSEED`, the output must not depend on the release.

Usage: codec_outcomes.py basic | unions | FIRST_SEED COUNT
"""

import asyncio
import hashlib
import inspect
import logging
import random
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

sys.path.insert(0, str(Path(__file__).parents[2]))


from msgspec import Raw, msgpack

from raftify_ffi import Replicated, Since, Table, command, query
from support.compat.private_names import check_no_defaults, in_format, signature_of
from support.replicated.generated_types import fingerprint
from support.replicated.replica import Replica
from support.replicated.seeded_types import Sample, basic_types, mutated, nested_type, scalar_unions

#: The newest library format of the previous release. Callers and queries must be told to keep its rules.
NEWEST_FORMAT = 9
VALUES_PER_STAGE = 4
MUTATIONS_PER_VALUE = 4
#: More than the first batch of a snapshot.
MANY_ITEMS = 270
FAILED: Any = object()


def holder_of(sample: Sample, version: int) -> Any:
    """The commands make their values themselves, so that invalid ones reach the codec."""
    annotation = sample.annotation

    def initialize(self: Any) -> None:
        self.values = {}
        self.items = []
        self.rows = Table()

    def take(self: Any, value: Any, weight: float = 1) -> str:
        return ascii((fingerprint(value), weight))

    def give(self: Any, seed: int) -> Any:
        return sample.value(seed)

    def ask(self: Any, seed: int) -> Any:
        return sample.value(seed)

    def store(self: Any, seed: int) -> None:
        self.values = {"one": sample.value(seed)}

    def store_row(self: Any, seed: int) -> str:
        self.rows[seed] = sample.value(seed)
        return ascii(fingerprint(self.rows[seed]))

    take.__annotations__["value"] = annotation
    give.__annotations__["return"] = ask.__annotations__["return"] = annotation
    fields = {"values": dict[str, annotation], "items": list[annotation], "rows": Table[int, annotation]}
    body = {one.__name__: command(one) for one in (take, give, store, store_row)}
    body |= {"__annotations__": fields, "__init__": initialize, "ask": query(ask)}
    if version == 2:
        fields["added"] = Annotated[int, Since(2)]
        body["added"] = 0
    return type("Holder", (Replicated,), body, version=version)


async def report(label: str, function: Callable[..., Any], *arguments: Any) -> Any:
    """Prints the result or the error of a call. Returns the result, or `FAILED`."""
    try:
        result = function(*arguments)
        result = await result if inspect.isawaitable(result) else result
        outcome = f"ok\t{result!a}"
    except Exception as error:
        result = FAILED
        outcome = f"error\t{type(error).__name__} {str(error)!a}"

    outcome = re.sub(r"0x[0-9a-f]{6,}|\.\.\.[x0-9a-f]+>", "ADDRESS", outcome)
    if len(outcome) > 2000:
        outcome = outcome[:2000] + hashlib.sha256(outcome.encode()).hexdigest()
    print(f"{label}\t{outcome}")
    return result


class Stage:
    """Uses a replica in one library format and class version."""

    def __init__(self, name: str, sample: Sample, holder: Any, replica: Replica) -> None:
        self.name = name
        self.sample = sample
        self.holder = holder
        self.replica = replica
        self.rng = random.Random(name)

    async def report(self, step: str, function: Callable[..., Any], *arguments: Any) -> Any:
        return await report(f"{self.name}\t{step}", function, *arguments)

    def entry(self, method: str, **arguments: Any) -> bytes:
        return self.replica.machine.interface.beginning(method) + msgpack.encode(arguments)

    async def run(self) -> None:
        first = self.rng.randrange(1 << 30)
        storable = []
        for seed in range(first, first + VALUES_PER_STAGE):
            await self.arguments(seed)
            await self.results(seed)
            await self.report("row", self.replica.apply, self.entry("store_row", seed=seed))
            await self.report("store", self.replica.apply, self.entry("store", seed=seed))
            if await self.snapshot():
                storable.append(seed)

        if storable and self.rng.random() < 0.15:
            await self.many_items(storable)
        self.replica.state.values = {}
        self.replica.state.items = []

    async def arguments(self, seed: int) -> None:
        signature = signature_of(self.holder.take).at(self.replica.machine.interface.version)
        data = await self.report(
            "write", lambda: in_format(NEWEST_FORMAT, signature.write, (self.sample.value(seed),), {})
        )
        if data is FAILED:
            return

        value = bytes(msgpack.decode(data, type=dict[str, Raw])["value"])
        for sent in self.with_mutations(value):
            await self.report("read", self.replica.apply, self.entry("take", value=Raw(sent), weight=1))

    async def results(self, seed: int) -> None:
        await self.report("query", in_format, NEWEST_FORMAT, self.replica.machine.query, self.entry("ask", seed=seed))
        data = await self.report("result", self.replica.apply, self.entry("give", seed=seed))
        if data is not FAILED:
            for answer in self.with_mutations(data):
                await self.report("client", self.read_result, answer)

    def with_mutations(self, data: bytes) -> list[bytes]:
        return [data, *(mutated(self.rng, data) for _ in range(MUTATIONS_PER_VALUE))]

    def read_result(self, answer: bytes) -> Any:
        signature = signature_of(self.holder.give)
        result = signature.result(answer)
        check_no_defaults(signature, answer, is_outdated=self.rng.random() < 0.5)
        return fingerprint(result)

    async def many_items(self, seeds: list[int]) -> None:
        state = self.replica.state
        state.items = [self.sample.value(self.rng.choice(seeds)) for _ in range(MANY_ITEMS)]
        state.values = {f"key {number}": one for number, one in enumerate(state.items)}
        await self.snapshot()

    async def snapshot(self) -> bool:
        await self.report("digest", self.digests)
        data = await self.report("snapshot", self.replica.snapshot)
        return data is not FAILED and await self.report("restore", self.restore, data) is not FAILED

    async def digests(self) -> list[Any]:
        answers = [await self.replica.machine.digest(b"")]
        while answers[-1].next:
            answers.append(await self.replica.machine.digest(answers[-1].next))
        return [one.parts for one in answers]

    def restore(self, data: bytes) -> Any:
        self.replica.machine.restore(data)
        state = self.replica.state
        contents = [state.values, state.items, dict(state.rows.items())]
        # A restore may share equal values, but only immutable ones.
        return len(mutable_objects(contents)), fingerprint(contents)


def mutable_objects(value: Any) -> set[int]:
    """Returns the ids of the unhashable objects within a value."""
    if isinstance(value, dict):
        children = list(value.values())
    elif isinstance(value, (list, tuple)):
        children = list(value)
    else:
        children = [getattr(value, name) for name in ("a", "b_c") if hasattr(value, name)]
    own = {id(value)} if type(value).__hash__ is None else set()
    return own.union(*map(mutable_objects, children))


async def run_type(name: str, sample: Sample, upgraded: Sample | None = None) -> None:
    holder = await report(f"{name}\tdefine", holder_of, sample, 1)
    if holder is FAILED:
        return
    await Stage(f"{name}, format 1", sample, holder, Replica(holder, format=1, legacy=True)).run()

    deployed = [holder]
    replica = Replica(lambda: deployed[-1](), format=NEWEST_FORMAT, legacy=random.Random(name).random() < 0.2)
    await Stage(f"{name}, newest format", sample, holder, replica).run()
    if upgraded is None:
        return

    holder = await report(f"{name}\tdefine", holder_of, upgraded, 2)
    if holder is FAILED or not signature_of(holder.take).marks:
        return
    deployed.append(holder)
    if await report(f"{name}\tdeploy", replica.restart) is FAILED:
        return
    await Stage(f"{name}, before activation", upgraded, holder, replica).run()
    await report(f"{name}\tactivate", replica.upgrade, 2)
    await Stage(f"{name}, after activation", upgraded, holder, replica).run()


async def main(arguments: list[str]) -> None:
    logging.basicConfig(stream=sys.stdout, format="\tlog\tok\t%(message).60a")
    if len(arguments) == 1:
        samples = {"basic": basic_types, "unions": scalar_unions}[arguments[0]]()
        for number, sample in enumerate(samples):
            await run_type(f"type {number}", sample)
        return

    first, count = map(int, arguments)
    for seed in range(first, first + count):
        await run_type(f"seed {seed}", nested_type(seed, version=1), nested_type(seed, version=2))


asyncio.run(main(sys.argv[1:]))
