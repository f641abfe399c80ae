"""Commands that set a field of a table's row before the version that adds it is active."""

import dataclasses
from typing import Annotated, Any

import msgspec
import pytest

from raftify_ffi import Replicated, Since, Table, command
from raftify_ffi._formats import INACTIVE_ROW_FIELD_FORMAT
from support.replicated.replica import Replica


def release(version: int, tags: type, slots: bool = False) -> Any:
    """Returns a class whose version 2 adds a note to an order and to its lines."""
    note = [("note", Annotated[str, Since(2)], "")] if version == 2 else []
    line = dataclasses.make_dataclass("Line", [("price", float), *note], slots=slots)
    order = dataclasses.make_dataclass("Order", [("lines", list[line]), ("tags", tags[str]), *note], slots=slots)
    noted = {"note": "fragile"} if note else {}

    class Shop(Replicated, version=version):
        orders: Table[int, order]

        def __init__(self) -> None:
            self.orders = Table()

        @command
        def place(self) -> None:
            for price in (1.5, 2):  # the second needs a conversion
                self.orders[len(self.orders)] = order([line(price, **noted)], tags("ab"), **noted)

    return Shop


async def upgraded(old: Any, new: Any, format: int) -> Replica:
    replica = Replica(old, format=format)
    replica._make = new
    await replica.restart()
    return replica


@pytest.mark.parametrize("tags", [list, set])
@pytest.mark.parametrize("slots", [False, True])
async def test_old_and_new_code_store_the_same_rows(tags: type, slots: bool) -> None:
    old, new = release(1, tags, slots), release(2, tags, slots)
    format = INACTIVE_ROW_FIELD_FORMAT
    first, second = Replica(old, format=format), await upgraded(old, new, format)

    first.call(old.place)
    second.call(new.place)
    assert await first.snapshot() == await second.snapshot()

    await second.upgrade(2)
    second.call(new.place)
    assert [order.lines[0].note for order in second.state.orders.values()] == ["", "", "fragile", "fragile"]


async def test_an_entry_of_an_older_format_replays_to_its_error() -> None:
    new = release(2, list)
    replica = await upgraded(release(1, list), new, INACTIVE_ROW_FIELD_FORMAT - 1)
    with pytest.raises(TypeError, match="it contains 'fragile', which would be restored as ''"):
        replica.call(new.place)


async def test_a_value_that_is_assigned_to_a_struct_is_discarded() -> None:
    def shop(version: int) -> Any:
        note = [("note", Annotated[str, Since(2)], "")] if version == 2 else []
        line = msgspec.defstruct("Line", [("price", float), *note])

        class Shop(Replicated, version=version):
            lines: Table[int, line]

            def __init__(self) -> None:
                self.lines = Table()

            @command
            def add(self) -> None:
                added = line(1.5)
                if note:
                    added.note = "fragile"
                self.lines[0] = added

        return Shop

    old, new = shop(1), shop(2)
    replica = await upgraded(old, new, INACTIVE_ROW_FIELD_FORMAT)
    replica.call(new.add)
    assert msgspec.structs.astuple(replica.state.lines[0]) == (1.5, "")
