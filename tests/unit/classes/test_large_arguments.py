"""The leader prices the models and dataclasses of a call at the memory that decoding them needs."""

import tracemalloc
from dataclasses import dataclass
from typing import Any, NamedTuple

import pytest
from msgspec import Struct
from pydantic import BaseModel

from raftify_ffi import Replicated, command
from raftify_ffi._capacity.object_sizes import contents_of
from raftify_ffi._capacity.plan import MemoryPlan, NodePlan
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._classes.size.decoding_memory import decoding_memory
from raftify_ffi._machine.large_calls import checked_growth
from support.replicated.large_commands import MIB, call, machine_of, outcomes
from support.replicated.replica import holder_of


class Reading(BaseModel):
    t: int
    v: int = 0


class Series(BaseModel):
    first: Reading | None
    rest: list[Reading]


@dataclass
class Point:
    t: int
    v: int


@dataclass
class Line:
    points: list[Point]
    reading: Reading


class Pair(NamedTuple):
    number: int
    reading: Reading


class Envelope(Struct, rename="upper"):
    reading: Reading


class Meter(Replicated):
    total: int = 0

    @command
    def add(self, readings: list[Reading], plain: list[dict[str, int]]) -> None:
        pass


READING = Reading(t=1, v=2)


@pytest.mark.parametrize(
    ("kind", "item"),
    [
        (Reading, READING),
        (Reading, Reading(t=1)),
        (Reading | None, READING),
        (Series, Series(first=None, rest=[READING] * 3)),
        (Point, Point(1, 2)),
        (Line, Line([Point(1, 2)] * 3, READING)),
        (dict[str, Reading], {"a": READING, "b": READING}),
        (Pair, Pair(1, READING)),
        (Envelope, Envelope(READING)),
    ],
    ids=["model", "unset", "optional", "nested", "dataclass", "mixed", "dict", "tuple", "struct"],
)
def test_the_estimate_is_close_to_the_memory_that_decoding_records_needs(kind: Any, item: Any) -> None:
    holder = holder_of(list[kind])
    signature, state = signature_of(holder.put), holder()
    signature.run(state, signature.write(([item],), {}))
    data = signature.write(([item] * 1000,), {})

    tracemalloc.start()
    try:
        signature.run(state, data)
        used = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert 0.8 * used < decoding_memory(signature, data, has_sets=False) < 2.5 * used


def test_only_the_maps_that_become_records_cost_more() -> None:
    machine = machine_of(Meter(), None)
    machine.use_plan(NodePlan(MemoryPlan(64 * MIB)))
    one = {"t": 1, "v": 2}
    many = [one] * 110_000
    assert outcomes(machine, call("Meter", "add", readings=many, plain=[])) == ["raftify.too_large"]
    assert outcomes(machine, call("Meter", "add", readings=[one], plain=many)) == ["logged"]


@pytest.mark.parametrize(
    ("memory", "quota", "count", "outcome"),
    [
        (256 * MIB, None, 260_000, "logged"),
        (4096 * MIB, 40 * MIB, 120_000, "logged"),
        pytest.param(256 * MIB, None, 310_000, "raftify.too_large", marks=pytest.mark.deep),
    ],
)
def test_decoding_may_use_the_memory_that_the_state_leaves_unused(
    memory: int, quota: int | None, count: int, outcome: str
) -> None:
    machine = machine_of(Meter(), quota)
    machine.use_plan(NodePlan(MemoryPlan(memory)))
    assert outcomes(machine, call("Meter", "add", readings=[{"t": 1, "v": 2}] * count, plain=[])) == [outcome]


def test_decoding_must_fit_the_smallest_node_that_can_hold_the_quota() -> None:
    quota = 100 * MIB
    smallest = MemoryPlan(460 * MIB)
    assert smallest.state_quota == quota
    assert MemoryPlan(4096 * MIB).largest_decoding(quota, 50 * MIB, MIB) == smallest.largest_decoding(
        None, 50 * MIB, MIB
    )


def test_the_memory_for_decoding_does_not_count_towards_the_quota() -> None:
    entry = call("Meter", "add", readings=[{"t": 1, "v": 2}] * 10_000, plain=[])
    assert checked_growth(machine_of(Meter(), None), entry, room=0) == contents_of(entry).memory


@pytest.mark.parametrize("readings", [None, "text", {"t": [1]}, [[{}], 5, {5: {}}, {"__unset__": 1}]], ids=repr)
def test_a_large_call_of_another_shape_is_left_to_the_nodes_to_reject(readings: Any) -> None:
    entry = call("Meter", "add", readings=readings, plain=bytes(100_000))
    machine = machine_of(Meter(), MIB)
    assert outcomes(machine, entry, entry[:-1]) == ["logged", "logged"]
