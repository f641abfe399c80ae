"""Helpers that the `test_objects_input.py` files share."""

import dataclasses
import datetime
import decimal
import enum
import uuid
from typing import Any

from msgspec import msgpack

from raftify_ffi import Replicated, command


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass
class Item:
    name: str
    price: float = 1.0
    tags: frozenset[str] = frozenset()


class Shelf(Replicated):
    """A class with all types, whose answers tell of its whole state."""

    number: int
    ratio: float
    text: str
    data: bytes
    day: datetime.date | None
    at: datetime.datetime | None
    clock: datetime.time | None
    span: datetime.timedelta
    amount: decimal.Decimal
    key: uuid.UUID
    colour: Colour
    items: list[Item]
    table: dict[int, set[str]]

    def __init__(self) -> None:
        self.number, self.ratio, self.text, self.data = 0, 0.0, "", b""
        self.day = self.at = self.clock = None
        self.span, self.amount, self.key = datetime.timedelta(), decimal.Decimal(0), uuid.UUID(int=0)
        self.colour, self.items, self.table = Colour.RED, [], {}

    def _told(self) -> str:
        table = {number: sorted(names) for number, names in self.table.items()}
        items = [(item.name, item.price, sorted(item.tags)) for item in self.items]
        return repr([self.number, self.ratio, self.text, self.data, self.day, self.at, self.clock, self.span,
                     self.amount, self.key, self.colour, items, table])  # fmt: skip

    @command
    def put(
        self, number: int, ratio: float, text: str, data: bytes, span: datetime.timedelta, amount: decimal.Decimal
    ) -> str:
        self.number += number
        self.ratio, self.text, self.data, self.span, self.amount = ratio, text, data, span, amount
        return self._told()

    @command
    def date(
        self, day: datetime.date | None, at: datetime.datetime, clock: datetime.time, key: uuid.UUID, colour: Colour
    ) -> str:
        self.day, self.at, self.clock, self.key, self.colour = day, at, clock, key, colour
        return self._told()

    @command
    def add(self, item: Item, table: dict[int, set[str]]) -> str:
        self.items = [*self.items[-3:], item]
        self.table = table
        return self._told()

    @command
    def pad(self, length: int) -> int:
        return len("a" * length)


def call(name: str, arguments: Any) -> bytes:
    return msgpack.encode(["Shelf", 1, name, arguments])
