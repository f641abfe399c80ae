"""Helpers that the `test_cli_calls.py` files share."""

import dataclasses
import enum
from datetime import datetime
from decimal import Decimal

from raftify_ffi import Refused, Replicated, command, query


class Colour(enum.Enum):
    RED = "red"
    ODD = 'a | "b", {('


@dataclasses.dataclass
class Point:
    x: int
    label: str | None = None


class Bank(Replicated):
    balance: dict[str, int]

    def __init__(self) -> None:
        self.balance = {}

    @command
    def deposit(self, who: str, amount: int = 1, *, note: str | None = None) -> int:
        self.balance[who] = self.balance.get(who, 0) + amount
        return self.balance[who]

    @command
    def withdraw(self, who: str, amount: int) -> int:
        raise Refused("not enough money", code="poor")

    @command
    def echo(
        self,
        when: datetime,
        price: Decimal,
        colour: Colour,
        points: list[Point],
        raw: bytes,
        share: float,
        number: int | None,
        table: dict[int, bytes],
    ) -> tuple[datetime, Decimal, Colour, list[Point], bytes, float, int | None, dict[int, bytes]]:
        return when, price, colour, points, raw, share, number, table

    @command
    def breaks(self) -> None:
        raise KeyError("missing")

    @query
    def total(self) -> int:
        return sum(self.balance.values())

    @query
    def of(self, who: str) -> int:
        return self.balance[who]
