"""Fields and parts that a version adds inside other records and parts, or with a factory."""

import dataclasses
from typing import Annotated, Any

import msgspec
import pytest

from raftify_ffi import Replicated, Since, command
from raftify_ffi._deterministic.machine import DeterministicMachine
from support.replicated.replica import Replica


async def running(old: type[Replicated], new: type[Replicated]) -> Replica:
    """Returns a replica with the new code, in a cluster that the old code has started."""
    replica = Replica(old)
    snapshot, replica.machine = await replica.snapshot(), DeterministicMachine(new())
    replica.machine.restore(snapshot)
    replica._make = new
    return replica


@pytest.mark.parametrize("array_like", [False, True])
@pytest.mark.parametrize("count", [3, 300], ids=["short map", "long map"])
async def test_a_field_that_is_added_to_a_nested_struct_starts_with_its_default(count: int, array_like: bool) -> None:
    def shop(version: int, *added: Any) -> Any:
        price = msgspec.defstruct("Price", [("cents", int), *added], array_like=array_like)
        item = msgspec.defstruct("Item", [("price", price)], array_like=array_like)

        class Shop(Replicated, version=version):
            items: dict[int, item]

            def __init__(self) -> None:
                self.items = {number: item(price(number)) for number in range(count)}

            @command
            def stock(self) -> None:
                self.items[count] = item(price(count, *["too early"] * len(added)))

        return Shop

    new = shop(2, ("currency", Annotated[str, Since(2)], "EUR"))
    replica = await running(shop(1), new)
    replica.call(new.stock)
    await replica.upgrade(2)
    for _ in range(2):
        prices = [msgspec.structs.astuple(item.price) for item in replica.state.items.values()]
        assert prices == [(number, "EUR") for number in range(count + 1)]
        await replica.restart()


async def test_an_added_dataclass_field_gets_a_value_from_its_factory() -> None:
    @dataclasses.dataclass
    class Old(Replicated, name="Shop"):
        name: str = ""

    @dataclasses.dataclass
    class New(Replicated, name="Shop", version=2):
        name: str = ""
        tags: Annotated[list[str], Since(2)] = dataclasses.field(default_factory=lambda: ["new"])

    replica = await running(Old, New)
    await replica.upgrade(2)
    assert replica.state.tags == ["new"]


async def test_a_part_that_is_added_inside_a_dict_of_parts_is_created_when_its_version_is_activated() -> None:
    @dataclasses.dataclass
    class Opening(Replicated):
        index: int

        def __init__(self) -> None:
            self.index = self.raft.index

    @dataclasses.dataclass
    class OldShop(Replicated, name="Shop"):
        sold: int = 0

    class NewShop(OldShop, name="Shop"):
        opening: Annotated[Opening, Since(2)]

    def mall(version: int, shop: Any) -> Any:
        class Mall(Replicated, version=version):
            shops: dict[str, shop]

            def __init__(self) -> None:
                self.shops = {"a": shop(), "b": shop()}

        return Mall

    replica = await running(mall(1, OldShop), mall(2, NewShop))
    await replica.upgrade(2)
    await replica.restart()
    assert [shop.opening.index for shop in replica.state.shops.values()] == [2, 2]
