"""Helpers that the `test_table.py` files share."""

import dataclasses

import pytest
from hypothesis import settings
from hypothesis import strategies as st

from raftify_ffi import Replicated, Table, command
from raftify_ffi._tables import byte_table, field, ordered

EXAMPLES = settings(max_examples=25, derandomize=True, database=None, deadline=None)
TEXT = st.text("\0\1aé\uffff\U0010ffff", max_size=3)


@pytest.fixture(scope="module", autouse=True)
def small_limits():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(byte_table, "_MAX_PAGE_BYTES", 64)
        patch.setattr(byte_table, "_MAX_INLINE_BYTES", 16)
        patch.setattr(field, "PIECE_ENTRIES", 4)
        patch.setattr(ordered, "_BUCKET_BITS", 2)
        yield


@dataclasses.dataclass
class Order:
    total: float
    tags: set[str]


Key = tuple[str, int]


class Shop(Replicated):
    orders: Table[Key, Order]

    def __init__(self) -> None:
        self.orders = Table()

    @command
    def put(self, key: Key, order: Order) -> None:
        self.orders[key] = order

    @command
    def delete(self, key: Key) -> bool:
        return self.orders.pop(key, None) is not None

    @command
    def forget(self, customer: str, reverse: bool) -> None:
        for key, _ in self.orders.scan(prefix=(customer,), reverse=reverse):
            del self.orders[key]

    @command
    def reset(self, orders: dict[Key, Order]) -> None:
        self.orders = orders

    @command
    def everything(self) -> dict[Key, Order]:
        return self.orders
