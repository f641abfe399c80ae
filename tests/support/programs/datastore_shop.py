"""A datastore whose rows are much larger once decoded. The program's arguments come from `harness.script`."""

import json
import sys
from itertools import islice

from pydantic import BaseModel

from raftify_ffi import Config, Datastore, Table, command, query, run

LINES = 20


class Line(BaseModel):
    item: str
    count: int


class Order(BaseModel):
    lines: list[Line]


class Shop(Datastore):
    orders: Table[int, Order]
    sold: int = 0

    @command
    def fill(self, first: int, count: int) -> None:
        order = Order(lines=[Line(item=f"item-{number}", count=1) for number in range(LINES)])
        for number in range(first, first + count):
            self.orders[number] = order

    @command
    def count_sold(self, first: int, count: int) -> None:
        for _, order in islice(self.orders.scan(start=first), count):
            self.sold += sum(line.count for line in order.lines)

    @query
    def totals(self) -> tuple[int, int]:
        return len(self.orders), self.sold


if __name__ == "__main__":
    peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
    run(Shop(), nodes=peers, node_id=int(sys.argv[1]), config=Config.from_dict(json.loads(sys.argv[3])))
