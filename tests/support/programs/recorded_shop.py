"""The class of a cluster that release 0.2.0 wrote, in its second version. Its names and commands must not change.

recorded_shop.py ID PEERS SETTINGS
"""

import json
import sys
from dataclasses import dataclass
from datetime import datetime
from typing import Annotated

import msgspec

from raftify_ffi import Config, Refused, Replicated, Since, command, kit, query, run


class OutOfStock(Refused):
    pass


@dataclass
class Sale:
    item: str
    at: datetime
    note: Annotated[str, Since(2)] = ""


class Shop(Replicated, name="Shop", version=2):
    stock: dict[str, int]
    sales: list[Sale]
    prices: dict[str | None, float]
    orders: kit.Queues
    news: kit.Channels
    config: kit.Dicts
    closed: Annotated[set[str], Since(2)] = set()  # noqa: RUF012
    locks: Annotated[kit.Leases, Since(2)]

    def __init__(self) -> None:
        self.stock, self.sales, self.prices = {}, [], {}
        self.orders, self.news, self.config = kit.Queues(), kit.Channels(), kit.Dicts()

    @command
    def restock(self, item: str, number: int) -> None:
        self.stock[item] = self.stock.get(item, 0) + number
        self.prices[item or None] = self.raft.random.randrange(1, 100)

    @command
    def sell(self, sale: Sale) -> int:
        if not self.stock.get(sale.item):
            raise OutOfStock(f"no {sale.item}")
        self.stock[sale.item] -= 1
        self.sales.append(sale)
        return self.orders.put("ship", msgspec.msgpack.encode(sale.item))

    @command(frees_space=True)
    def drop(self, item: str) -> None:
        del self.stock[item]

    @command(since=2)
    def close(self, item: str) -> None:
        self.closed.add(item)

    @query
    def everything(self) -> list[str]:
        sales = [(sale.item, sale.at.isoformat(), getattr(sale, "note", "")) for sale in self.sales]
        return [*map(repr, (*self.stock.items(), *self.prices.items(), *sales, sorted(getattr(self, "closed", ()))))]


if __name__ == "__main__":
    peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
    run(Shop(), nodes=peers, node_id=int(sys.argv[1]), config=Config.from_dict(json.loads(sys.argv[3])))
