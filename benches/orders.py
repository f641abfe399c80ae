"""The record that `records.py` measures. `peers/go/hashicorp/orders.go` has the same one in Go."""

import zlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from uuid import UUID


class State(Enum):
    OPEN = "open"
    PAID = "paid"


@dataclass
class Line:
    item: str
    count: int
    price: Decimal


@dataclass
class Order:
    id: UUID
    customer: str
    state: State
    placed: datetime
    lines: list[Line]
    note: str | None = None


ORDER = Order(
    id=UUID("6f1c2a9e-4b7d-4e35-9a80-3d5c7e1f2b64"),
    customer="customer-7",
    state=State.OPEN,
    placed=datetime(2027, 1, 2, tzinfo=UTC),
    lines=[Line(f"item-{number}", number, Decimal("19.99")) for number in range(3)],
)


def id_of(number: int) -> UUID:
    """Returns an id that is as scattered as a random one."""
    return UUID(int=number * 0x9E3779B97F4A7C15F39CC0605CEDC835 % (1 << 128))


def new_order(key: int, customer: int) -> Order:
    lines = [Line(f"item-{number}", number, Decimal("19.99")) for number in range(3)]
    return Order(id_of(key), f"customer-{customer}", State.OPEN, ORDER.placed, lines)


def summary(orders: Mapping[int, Order]) -> dict[str, int]:
    """Returns the answer to STATE. It counts only the orders that were decoded unchanged, apart from their notes."""
    keys = sorted(key for key, order in orders.items() if replace(order, note=None) == ORDER)
    return {"keys": len(keys), "digest": zlib.crc32(repr(keys).encode())}
