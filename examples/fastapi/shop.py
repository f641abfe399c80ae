"""The models of the API, and the replicated class that stores them."""

from datetime import datetime, timezone
from decimal import Decimal
from itertools import islice
from typing import Literal
from uuid import UUID, uuid4

from pydantic import AwareDatetime, BaseModel, Field

from raftify_ffi import Refused, Replicated, Table, command, query

Status = Literal["open", "paid", "shipped"]


class Line(BaseModel):
    item: str = Field(min_length=1, max_length=100)
    count: int = Field(default=1, ge=1, le=1_000_000)
    price: Decimal = Field(ge=0, max_digits=12)


class Order(BaseModel):
    # These factories run once, in the process that receives the request. Every node gets their values.
    id: UUID = Field(default_factory=uuid4)
    placed: AwareDatetime = Field(default_factory=lambda: datetime.now(timezone.utc))
    customer: str = Field(min_length=1, max_length=100)
    lines: list[Line] = Field(min_length=1, max_length=100)
    status: Status = "open"
    note: str | None = Field(default=None, max_length=1000)


class OrderChanges(BaseModel):
    """Only the fields that a request sets are changed."""

    status: Status = "open"
    note: str | None = Field(default=None, max_length=1000)


class Shop(Replicated, atomic=True):
    orders: Table[str, Order]

    def __init__(self) -> None:
        self.orders = Table()

    @command
    def place(self, order: Order) -> Order:
        if str(order.id) in self.orders:
            raise Refused(f"order {order.id} already exists", code="conflict")
        self.orders[str(order.id)] = order
        return order

    @command
    def change(self, order_id: UUID, changes: OrderChanges) -> Order:
        order = self._existing(order_id).model_copy(update=changes.model_dump(exclude_unset=True))
        self.orders[str(order_id)] = order
        return order

    @command(frees_space=True)
    def delete(self, order_id: UUID) -> None:
        self.orders.pop(str(order_id), None)

    @query
    def get(self, order_id: UUID) -> Order:
        return self._existing(order_id)

    @query
    def page(self, after: UUID | None, limit: int) -> list[Order]:
        rows = self.orders.scan(start=None if after is None else str(after))
        return list(islice((order for _, order in rows if order.id != after), limit))

    def _existing(self, order_id: UUID) -> Order:
        order = self.orders.get(str(order_id))
        if order is None:
            raise Refused(f"there is no order {order_id}", code="not_found")
        return order
