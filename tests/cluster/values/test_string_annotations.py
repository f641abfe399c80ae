"""Classes, records and datastores work in a module that has `from __future__ import annotations`."""

from __future__ import annotations

import dataclasses
import enum
from datetime import date
from pathlib import Path
from typing import Annotated, ClassVar, NamedTuple, NotRequired, TypedDict

import msgspec
import pydantic
import pytest

from raftify_ffi import Datastore, Replicated, Table, Unique, UniqueViolation, command, query
from raftify_ffi._classes.definition.replicated import interface_of
from support.harness import one_node


class Door(Replicated):
    class State(enum.Enum):
        OPEN = "open"
        SHUT = "shut"

    state: State
    date: date | None = None

    @command
    def list(self, state: State) -> list[State]:
        return [state]


def test_annotations_may_name_nested_and_local_classes() -> None:
    @dataclasses.dataclass
    class Key:
        number: int

    class Registered(Replicated):
        def __init_subclass__(cls) -> None:
            super().__init_subclass__()

    class Namespace:
        class Safe(Registered, Door):
            class Lock(enum.Enum):
                ON = 1

            key: Key
            lock: "Safe.Lock"  # noqa: F821, UP037

    described = interface_of(Namespace.Safe).described()
    assert described["fields"] == {
        "date": "None | date",
        "key": "{number: int}",
        "lock": "1",
        "state": '"open" | "shut"',
    }
    assert described["commands"] == {"list": '(state: "open" | "shut") -> list["open" | "shut"]'}


def test_a_later_method_does_not_hide_the_type_of_a_field() -> None:
    class Shelf(Replicated):
        tags: set[str]

        @query
        def all(self) -> list[str]:
            return sorted(self.tags)

        @command
        def set(self, tags: list[str]) -> None:
            self.tags = {*tags}

        def list(self) -> None: ...

    described = interface_of(Shelf).described()
    assert described["fields"] == {"tags": "set[str]"}
    assert described["commands"] == {"set": "(tags: list[str]) -> None"}


class Shop(Replicated):
    LIMIT: ClassVar[int] = 3
    last: Order | None = None

    @command
    def put(self, order: Order) -> None:
        self.last = order

    @query
    def get(self) -> Order | None:
        return self.last


class OrderBook(Datastore):
    orders: Annotated[Table[int, Order], Unique("code")]

    @command
    def put(self, order: Order) -> None:
        self.orders[len(self.orders)] = order

    @query
    def get(self) -> Order | None:
        return self.orders.get(0)


@dataclasses.dataclass
class Order:
    code: str
    buyer: Buyer
    place: Place
    notes: Notes
    basket: Basket


class Buyer(msgspec.Struct):
    born: date


class Place(NamedTuple):
    since: date


class Notes(TypedDict):
    due: date
    gift: NotRequired[bool]


class Basket(pydantic.BaseModel):
    lines: list[Line]


class Line(pydantic.BaseModel):
    packed: date


DAY = date(2027, 1, 2)
ORDER = Order("a", Buyer(DAY), Place(DAY), {"due": DAY}, Basket(lines=[Line(packed=DAY)]))


@pytest.mark.parametrize("cls", [Shop, OrderBook])
async def test_every_kind_of_record_survives_a_restart(cls: type[Shop | OrderBook], tmp_path: Path) -> None:
    async with one_node(tmp_path, cls()) as raft:
        await raft.call(cls.put, ORDER)
        await raft.snapshot()
        addr = raft.addr

    async with one_node(tmp_path, cls(), addr=addr) as raft:
        assert await raft.call(cls.get) == ORDER


async def test_a_datastore_finds_the_indexes_of_its_rows(tmp_path: Path) -> None:
    async with one_node(tmp_path, OrderBook()) as raft:
        await raft.call(OrderBook.put, ORDER)
        with pytest.raises(UniqueViolation):
            await raft.call(OrderBook.put, ORDER)
