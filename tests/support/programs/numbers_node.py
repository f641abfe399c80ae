"""A class that returns its numeric arguments. The program's arguments come from `harness.script`."""

import json
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple

import msgspec

from raftify_ffi import Config, Json, Replicated, command, query, run

MOMENT = datetime(2024, 2, 29, 12, 0, 0, 123456, UTC)
UNSORTED = {"b": 0, "10": 0, "__proto__": 0, "2": 0}


@dataclass
class Line:
    id: int
    note: Annotated[str, msgspec.Meta(pattern=r"[^)]*")]
    price: Decimal | None
    unit: Literal["a | b", "]"]
    weight: float


class Pair(NamedTuple):
    exact: Decimal
    rough: float


class Cash(msgspec.Struct, tag="cash"):
    amount: Decimal


class Points(msgspec.Struct, tag="points"):
    amount: int


class Numbers(Replicated):
    @command
    def integers(self, value: list[int]) -> list[int]:
        return value

    @command
    def decimal(self, value: Decimal) -> Decimal:
        return value

    @query
    def floats(self, value: list[float]) -> str:
        return repr(value)

    @query
    def square(self, value: int) -> int:
        return value**2

    @command
    def lines(self, value: dict[int, Line]) -> dict[int, Line]:
        return value

    @command
    def tuples(self, value: tuple[Pair, tuple[Decimal, ...]]) -> tuple[Pair, tuple[Decimal, ...]]:
        return value

    @command
    def payments(self, value: list[Cash | Points]) -> list[Cash | Points]:
        return value

    @command
    def anything(self, value: Json) -> Json:
        return value

    @query
    def keys(self, value: dict[str, int] = UNSORTED) -> list[str]:
        return list(value)

    @query
    def by_number(self, value: dict[int, str]) -> dict[int, str]:
        return value

    @command
    def defaults(self, large: int = 2**63 + 1, at: datetime = MOMENT) -> tuple[int, datetime]:
        return large, at


peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
run(Numbers(), node_id=int(sys.argv[1]), nodes=peers, config=Config.from_dict(json.loads(sys.argv[3])))
