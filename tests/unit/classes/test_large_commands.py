"""The leader rejects a command that a node cannot afford, before it is logged or decoded."""

import random
import tracemalloc
from collections.abc import Iterator
from itertools import product
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import Replicated, command, kit
from raftify_ffi._capacity import admission
from raftify_ffi._capacity.object_sizes import contents_of
from raftify_ffi._capacity.plan import MemoryPlan, NodePlan
from raftify_ffi._classes.definition.arguments import MAX_COMMAND_ITEMS
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._machine.large_calls import checked_growth
from raftify_ffi._model.store import placed
from raftify_ffi.kit import Dicts, SharedState, _sets
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT
from support.replicated.large_commands import MIB, call, machine_of, outcomes, write


class AuditedDicts(Dicts):
    @command
    def write(
        self, name: str, values: dict[str, bytes | None], versions: dict[str, int], ttls: dict[str, float]
    ) -> int:
        return super().write(name, values, versions, ttls)

    @command
    def note(self, numbers: list[int]) -> None:
        pass


class Samples(Replicated):
    rows: list[list[int]]
    dicts: AuditedDicts

    def __init__(self) -> None:
        self.rows, self.dicts = [], AuditedDicts()

    @command
    def add(self, rows: list[list[int]]) -> None:
        self.rows += rows

    @command(frees_space=True)
    def remove(self, groups: list[set[int]]) -> None:
        pass


def random_value(rng: random.Random, depth: int = 0) -> tuple[Any, int, int]:
    """Returns a value, the number of values in it, and the length of its longest collection."""
    if depth == 3 or rng.random() < 0.6:
        length = rng.choice([0, 31, 32, 255, 256, 70_000])
        number = rng.choice([-1, 1]) * rng.getrandbits(rng.choice([4, 7, 8, 15, 16, 31, 32, 63]))
        extension = msgpack.Ext(5, bytes(rng.choice([1, 2, 3, 4, 8, 16, 300])))
        return rng.choice([None, True, 0.5, number, number, "\xdd" * length, b"\xdd" * length, extension]), 1, 0
    items = [random_value(rng, depth + 1) for _ in range(rng.choice([0, 1, 15, 16]))]
    values, longest = 1 + sum(one[1] for one in items), max([len(items), *(one[2] for one in items)])
    if rng.random() < 0.5:
        return [one[0] for one in items], values, longest
    return {str(key): one[0] for key, one in enumerate(items)}, values + len(items), longest


@pytest.mark.parametrize("seed", [1])
def test_values_are_counted_without_decoding_them(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(60):
        value, values, longest = random_value(rng)
        cost = contents_of(data := msgpack.encode(value))
        assert (cost.values, cost.items) == (values, longest)
        contents_of(data[: rng.randrange(len(data))])


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        ([[]] * 5000, list[list[int]]),
        ([[]] * 5000, list[set[int]]),
        ([{"a": 1000}] * 5000, list[dict[str, int]]),
        ([*range(1000, 6000)], list[int]),
        ({f"{number:06}": b"xy" for number in range(5000)}, dict[str, bytes]),
    ],
    ids=["lists", "sets", "dicts", "numbers", "keys"],
)
def test_the_estimate_is_close_to_the_memory_of_the_decoded_value(value: Any, kind: Any) -> None:
    data = msgpack.encode(value)
    tracemalloc.start()
    try:
        _decoded = msgpack.decode(data, type=kind)
        used = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert 0.7 * used < contents_of(data, has_sets="set" in str(kind)).memory < 2 * used


def test_every_collection_of_the_kit_has_the_item_limit() -> None:
    machine, many = machine_of(SharedState(), None), [0] * (MAX_COMMAND_ITEMS + 1)
    commands = [
        call(part.kind, method, name, **{argument: many})
        for name, part in machine.declared[1].in_format(NEWEST_FORMAT).parts.items()
        if "." not in name
        for method, signature in part.layout.commands.items()
        for argument, kind in signature.kinds.items()
        if "[" in kind.text
    ]
    assert len(commands) > 15
    assert set(outcomes(machine, *commands)) == set(outcomes(machine, *commands, full=True)) == {"too_many"}
    assert outcomes(machine, call("Sets", "add", "sets", name="s", members=[b""] * MAX_COMMAND_ITEMS)) == ["logged"]


def test_the_item_limit_covers_overridden_commands_but_not_the_applications_own() -> None:
    many = [0] * (MAX_COMMAND_ITEMS + 1)
    commands = [
        call("AuditedDicts", "write", "dicts", values=many),
        call("AuditedDicts", "note", "dicts", numbers=many),
        call("Samples", "add", rows=[many]),
    ]
    assert outcomes(machine_of(Samples(), None), *commands) == ["too_many", "logged", "logged"]


def test_a_rejected_command_is_not_decoded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "work_for_quota", lambda _: 2 * MIB)
    machine = machine_of(Samples(), MIB)
    commands = call("Samples", "add", rows=[[]] * 200_000), call("Samples", "remove", groups=[[]] * 70_000)
    tracemalloc.start()
    try:
        assert outcomes(machine, *commands, full=True) == ["quota", "quota"]
        assert tracemalloc.get_traced_memory()[1] < MIB
    finally:
        tracemalloc.stop()


def test_without_a_quota_only_a_command_that_exceeds_the_memory_is_rejected() -> None:
    machine = machine_of(Samples(), None)
    machine.use_plan(NodePlan(MemoryPlan(256 * MIB)))
    machine.size.set_limit(MIB, is_enforced=False)
    commands = call("Samples", "add", rows=[[]] * 100_000), call("Samples", "remove", groups=[[]] * 800_000)
    assert outcomes(machine, *commands) == ["logged", "raftify.too_large"]


def test_the_quota_counts_what_the_commands_of_a_batch_would_add() -> None:
    machine = machine_of(SharedState(), MIB)
    stored = write({"stored": bytes(300_000)})
    machine.apply(stored, placed(1, False, NEWEST_FORMAT)(2, 1, 0.0))
    first, second, third = (write({key: bytes(300_000)}) for key in "abc")
    assert outcomes(machine, first, second, third, stored, write({"small": b""})) == [
        *("logged", "logged", "wait"),
        *("logged", "logged"),
    ]
    for index, accepted in enumerate((first, second), 3):
        machine.apply(accepted, placed(1, False, NEWEST_FORMAT)(index, 1, 0.0))
    assert outcomes(machine, third) == ["quota"]
    assert outcomes(machine, write({"small": b""}), stored, full=True) == ["quota", "logged"]
    assert outcomes(machine, write({f"{number:020}": None for number in range(20_000)})) == ["logged"]


def test_the_copies_of_a_long_name_are_counted() -> None:
    machine, values = machine_of(SharedState(), 4 * MIB), dict.fromkeys(map(str, range(10_000)), b"1")
    assert outcomes(machine, write(values, ttl=5), write(values, "n" * 1000, ttl=5)) == ["logged", "quota"]


def keys_of(length: int, filler: str) -> list[str]:
    return [f"{number:05}".ljust(length, filler) for number in range(1 + 80_000 // (length + 2))]


def jobs(queue: str, count: int, length: int, seconds: float | None) -> bytes:
    puts = [((bytes(length), 0, seconds or 0.0, 5), seconds, None)] * count
    return call("Queues", "put_jobs", "queues", queue=queue, jobs=puts)


def growing_commands() -> Iterator[tuple[str, bytes]]:
    for name, length, filler in product(("a:", "a:".ljust(1000, "n")), (20, 16_000), ("k", "\0")):
        keys, shape = keys_of(length, filler), f"name {len(name)}, {length} of {filler!r}"
        yield f"members: {shape}", call("Sets", "add", "sets", name=name, members=[key.encode() for key in keys])
        for size, ttl in product((1, 300), (0, 5)):
            yield f"keys: {shape}, value {size}, TTL {ttl}", write(dict.fromkeys(keys, b"v" * size), name, ttl)
    yield "one value", write({"key": bytes(MIB)}, "a:")
    for length, seconds in product((30, 2000), (None, 60.0)):
        yield f"jobs: {length} bytes, delay {seconds}", jobs("a:", 1 + 70_000 // length, length, seconds)
    yield "jobs: long name", jobs("a:".ljust(1000, "n"), 2000, 30, 60.0)
    job = {"queue": "a:", "data": bytes(MIB), "priority": 0, "attempts": 5}
    yield "timer", call("Queues", "every", "queues", name="a:", seconds=1.0, **job)
    claim = {"owner": "o", "ttl": 5.0, "room": 1, "together": 1, "wait": True}
    for last in ("v", "\N{SNOWMAN}"):
        value = "v" * 70_000 + last
        yield f"lease: {last!a}", call("Leases", "claim", "leases", name="lock/a:", **claim, value=value)


@pytest.mark.parametrize("entry", [pytest.param(entry, id=name) for name, entry in growing_commands()])
def test_the_estimate_is_close_to_what_a_command_adds_to_the_state_and_to_its_prefix(entry: bytes) -> None:
    machine = machine_of(SharedState(), None)
    state, empty, estimate = machine.state, machine.state_size(), checked_growth(machine, entry)
    machine.apply(entry, placed(1, False, NEWEST_FORMAT)(2, 1, 0.0))
    at_first = machine.state_size() - empty
    state.dicts.items.start(1.0, 2)
    machine.apply(write({}), placed(1, False, NEWEST_FORMAT)(3, 1, 0.0))  # the size is read after a command
    later = machine.state_size() - empty
    assert 0.9 < estimate / max(at_first, later) < 1.7
    assert 0.98 < state.__raftify_prefixes__().size("a") / later <= 1


async def test_a_set_splits_members_that_exceed_the_size_of_a_command(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_sets, "_MAX_BATCH_BYTES", 90_000)
    cluster = await raft_cluster(SharedState, nodes=1, max_proposal_size=100_000)
    shared, members = kit.on(cluster.leader.raft).within(TIMEOUT).set("s"), [f"{number:01000}" for number in range(300)]
    assert (await shared.add(*members), await shared.add(), await shared.discard(*members[1:])) == (300, 0, 299)
    assert await shared.size() == 1


def test_a_large_command_that_is_no_call_is_logged_and_fails_there() -> None:
    commands = bytes(100_000), call("Dicts", "write", "nowhere", data=bytes(100_000))
    assert outcomes(machine_of(SharedState(), MIB), *commands) == ["logged", "logged"]
