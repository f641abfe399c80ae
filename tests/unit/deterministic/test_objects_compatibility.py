"""Checks that reject a new cluster or a new class version, and only warn an existing cluster."""

import dataclasses
import enum
import re
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import attrs
import pytest
from msgspec import Meta, msgpack

from raftify_ffi import InvalidArgument, InvalidConfig, Refused, Replicated, WrongDirectory, command
from raftify_ffi._classes.definition.hashes import hash_of
from raftify_ffi._classes.definition.replicated import interface_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi.testing import CheckFailed, check
from support.harness import one_node
from support.polling import TIMEOUT
from support.replicated.objects_compatibility import Hall, HallV1
from support.replicated.replica import Replica, holder_of

Status = enum.Enum("Status", "OPEN PAID CANCELLED")
Sorted = enum.Enum("Status", "CANCELLED OPEN PAID")
Renamed = enum.Enum("Status", "NEW PAID CANCELLED")


def in_order(status: Any) -> Any:
    return list[NamedTuple("Order", [("status", status | None)])]


@pytest.mark.parametrize("place", [lambda one: one, lambda one: dict[one, int], in_order])
async def test_a_node_does_not_start_if_an_enum_member_has_another_value(place: Any) -> None:
    before, reordered = holder_of(place(Status)), holder_of(place(Sorted))
    assert hash_of(interface_of(before)) == hash_of(interface_of(reordered))
    for state in (DeterministicMachine(before()).bootstrap.entry, await Replica(before).snapshot()):
        with pytest.raises(WrongDirectory, match=r"member CANCELLED in .* has changed its value from 3 to 1.*auto\(\)"):
            DeterministicMachine(reordered()).restore(state)
        DeterministicMachine(holder_of(place(Renamed))()).restore(state)


async def test_an_existing_cluster_records_its_enums_in_a_snapshot_without_delay() -> None:
    replica = Replica(holder_of(Status), legacy=True)
    assert replica.machine.snapshot_is_due.is_set()
    await replica.restart()
    assert not replica.machine.snapshot_is_due.is_set()
    with pytest.raises(WrongDirectory, match="has changed its value"):
        DeterministicMachine(holder_of(Sorted)()).restore(await replica.snapshot())


class ShopV1(Replicated, name="Shop"):
    @command
    def echo(self, status: Status) -> str:
        return status.name


class Shop(Replicated, version=2, before=ShopV1):
    @command
    def echo(self, status: Sorted) -> str:
        return status.name


async def test_an_enum_that_a_new_version_reorders_is_not_mixed_up_with_the_old_one() -> None:
    replica = Replica(ShopV1)
    with pytest.raises(InvalidArgument, match="status contains Status"):
        replica.call(ShopV1.echo, Sorted.PAID)
    assert replica.call(ShopV1.echo, Status.PAID) == "PAID"
    snapshot, replica.machine = await replica.snapshot(), DeterministicMachine(Shop())
    replica.machine.restore(snapshot)
    await replica.upgrade(2)
    assert replica.machine.snapshot_is_due.is_set()
    with pytest.raises(Refused, match="it changed in version 2"):
        replica.apply(msgpack.encode(["Shop", 1, "echo", {"status": Status.PAID}]))


def test_an_attrs_class_is_rejected_by_name() -> None:
    with pytest.raises(TypeError, match=r"Holder\.values: Seat is an attrs class, .* use a dataclass"):
        holder_of(attrs.make_class("Seat", {"row": attrs.field(type=int)}))


def test_a_union_that_crashes_the_decoder_is_rejected() -> None:
    union = tuple[int] | Annotated[int, Meta(ge=0)]
    with pytest.raises(TypeError, match="both a fixed-length tuple and a type with limits"):
        holder_of(dataclasses.make_dataclass("Row", [("cell", union)]))


@dataclasses.dataclass
class Price:
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100


class Till(Replicated):
    price: Price

    def __init__(self) -> None:
        self.price = Price(5)

    @command
    def count(self) -> int:
        return self.price.cents


LOSSY_INITIAL_STATE = r"after __init__, Till\.price holds 500, which would be restored as 50000"


async def test_a_new_cluster_is_rejected(tmp_path: Path) -> None:
    async with one_node(tmp_path, Till()) as raft:
        with pytest.raises(InvalidConfig, match=f"cannot bootstrap a cluster with Till: {LOSSY_INITIAL_STATE}"):
            await raft.within(TIMEOUT).call(Till.count)
    with pytest.raises(CheckFailed, match=LOSSY_INITIAL_STATE):
        check(Till, [Till.count])


async def test_an_existing_cluster_starts_with_a_warning(caplog: Any) -> None:
    replica = Replica(Till, legacy=True)
    before = replica.call(Till.count)
    caplog.clear()
    await replica.restart()
    assert replica.call(Till.count) == before == 50000
    assert re.search(f"WARNING .*{LOSSY_INITIAL_STATE}", caplog.text)


async def test_format_2_rejects_a_version_that_introduces_pydantic_dataclasses() -> None:
    machine = DeterministicMachine(Hall())
    machine.restore(await Replica(HallV1).snapshot())
    with pytest.raises(TypeError, match=r"version 1 of Hall stays active: Hall\.seats: Seat is a pydantic dataclass"):
        await machine.upgrade(2, 10, 2)
    assert machine.interface.version == 1


class Cart(Replicated):
    items: list[str]
    coupon: str

    def __init__(self) -> None:
        self.items, self.coupon = [], ""

    def __len__(self) -> int:
        return len(self.items)

    @command
    def redeem(self, code: str) -> None:
        self.coupon = code


class Customer(Replicated):
    carts: dict[str, Cart]

    def __init__(self) -> None:
        self.carts = {}

    def __len__(self) -> int:
        return sum(map(len, self.carts.values()))


class Market(Replicated):
    customers: dict[str, Customer]

    def __init__(self) -> None:
        self.customers = {}


def redeem(replica: Replica, code: str) -> None:
    replica.apply(msgpack.encode(["Cart", 1, "redeem", {"code": code}, ["customers", "ann", "carts", "main"]]))


def test_a_part_of_length_zero_is_only_deleted_once_it_holds_no_data() -> None:
    replica = Replica(Market)
    redeem(replica, "XMAS")
    assert replica.state.customers["ann"].carts["main"].coupon == "XMAS"
    redeem(replica, "")
    assert replica.state.customers == {}


def test_an_old_log_entry_still_deletes_a_part_of_length_zero() -> None:
    replica = Replica(Market, format=1)
    redeem(replica, "XMAS")
    assert replica.state.customers == {}


def test_the_error_for_a_renamed_class_shows_how_to_keep_its_name() -> None:
    with pytest.raises(WrongDirectory, match=r"`class Customer\(…, name='Market'\)`"):
        DeterministicMachine(Customer()).restore(DeterministicMachine(Market()).bootstrap.entry)
