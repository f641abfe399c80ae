"""Replicated classes that store orders, and their workloads."""

import itertools
import time
from collections.abc import Awaitable, Callable

from load import KEYS, CallRun, Map
from orders import ORDER, Order, summary

from raftify_ffi import Replicated, Table, command, query


class OrderStore(Replicated):
    """Subclasses declare the field `orders`."""

    @command
    def put(self, key: int, order: Order) -> None:
        self.orders[key] = order

    @query
    def get(self, key: int) -> Order:
        return self.orders[key]


class OrderDict(OrderStore):
    orders: dict[int, Order]

    def __init__(self) -> None:
        self.orders = {}


class OrderTable(OrderStore):
    orders: Table[int, Order]

    def __init__(self) -> None:
        self.orders = Table()


def order_datastore() -> OrderStore:
    from raftify_ffi import Datastore  # the release of BENCH_OLDER_PYTHON may lack it

    class OrderDatastore(OrderTable, Datastore):
        @command
        def put(self, key: int, order: Order) -> None:
            order.note = str(time.time_ns())  # a datastore would not log a row that is unchanged
            self.orders[key] = order

    return OrderDatastore()


class OrderView(Map):
    """Reports the state of an `OrderStore`."""

    def __init__(self, store: OrderStore) -> None:
        super().__init__()
        self._store = store

    def state(self) -> dict[str, int]:
        return summary(self._store.orders)


class OrderRun(CallRun):
    """Stores the order under each key in turn."""

    def __init__(self, payload: int, call: Callable[..., Awaitable[object]]) -> None:
        super().__init__(payload, call, OrderStore.put)
        self._arguments = itertools.cycle([(key, ORDER) for key in range(KEYS)])
