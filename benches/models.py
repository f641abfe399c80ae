"""Compares the CPU time of calls with the order of `orders.py` as pydantic models and as dataclasses.

One node runs in this process, with 64 calls in flight. The exit status is 1 if a call with models misses the goal.
"""

import argparse
import asyncio
import dataclasses
import itertools
import statistics
import sys
import tempfile
import time
from datetime import datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import orders
from pydantic import BaseModel

from raftify_ffi import Config, Raft, Replicated, Table, command, query

#: The most CPU time for a call with models, relative to that with dataclasses.
GOAL = 2.0
INFLIGHT = 64


class Line(BaseModel):
    item: str
    count: int
    price: Decimal


class Order(BaseModel):
    id: UUID
    customer: str
    state: orders.State
    placed: datetime
    lines: list[Line]
    note: str | None = None


class Shop[T](Replicated):
    orders: dict[int, T]
    table: Table[int, T]

    def __init__(self) -> None:
        self.orders = {}
        self.table = Table()

    @command
    def put_in_dict(self, key: int, order: T) -> None:
        self.orders[key] = order

    @command
    def put_in_table(self, key: int, order: T) -> None:
        self.table[key] = order

    @command
    def pay_in_table(self, key: int) -> T:
        order: Any = self.table[key]
        order.state = orders.State.PAID
        self.table[key] = order
        return order

    @query
    def get_from_dict(self, key: int) -> T:
        return self.orders[key]


class DataclassShop(Shop[orders.Order]):
    pass


class ModelShop(Shop[Order]):
    pass


_FIELDS = {name: value for name, value in dataclasses.asdict(orders.ORDER).items() if value is not None}
MODEL = Order(**_FIELDS)
#: As FastAPI creates it. Its time then has pydantic's own class for UTC.
PARSED = Order.model_validate_json(MODEL.model_dump_json(exclude_unset=True))

#: The method of each row, and its further arguments with dataclasses and with models.
ROWS: dict[str, tuple[str, list[Any], list[Any]]] = {
    "put_in_dict": ("put_in_dict", [orders.ORDER], [MODEL]),
    "put_in_dict, from JSON": ("put_in_dict", [orders.ORDER], [PARSED]),
    "put_in_table": ("put_in_table", [orders.ORDER], [MODEL]),
    "pay_in_table": ("pay_in_table", [], []),
    "get_from_dict": ("get_from_dict", [], []),
}


async def cpu_us(raft: Raft[Any], name: str, arguments: list[Any], calls: int) -> float:
    method = getattr(type(raft.store), name)
    keys = itertools.count()

    async def work() -> None:
        while (key := next(keys)) < calls:
            await raft.call(method, key, *arguments)

    started = time.process_time()
    await asyncio.gather(*(work() for _ in range(INFLIGHT)))
    return (time.process_time() - started) / calls * 1e6


async def measure(directory: str, calls: int, rounds: int) -> bool:
    """Prints a table, and returns whether every row meets the goal."""
    async with (
        Raft.build(1, "127.0.0.1:0", DataclassShop(), Config(log_dir=f"{directory}/dataclasses")) as plain,
        Raft.build(1, "127.0.0.1:0", ModelShop(), Config(log_dir=f"{directory}/models")) as models,
    ):
        print(f"{'call':24}{'dataclasses':>14}{'models':>10}{'ratio':>8}")
        ratios = []
        for row, (name, plain_arguments, model_arguments) in ROWS.items():
            pairs = [
                (await cpu_us(plain, name, plain_arguments, calls), await cpu_us(models, name, model_arguments, calls))
                for _ in range(rounds)
            ]
            ratios.append(statistics.median(second / first for first, second in pairs))
            first, second = map(statistics.median, zip(*pairs))
            print(f"{row:24}{first:11.0f} µs{second:7.0f} µs{ratios[-1]:8.2f}")
    return max(ratios) <= GOAL


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--calls", type=int, default=3000)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        sys.exit(0 if asyncio.run(measure(temporary, args.calls, args.rounds)) else 1)
