"""The models of the API, and the datastore that holds them."""

from datetime import UTC, datetime
from decimal import Decimal
from itertools import islice
from typing import Literal
from uuid import UUID, uuid4

from pydantic import AwareDatetime, BaseModel, Field

from raftify_ffi import Datastore, Outbox, Refused, Table, command, query

Status = Literal["open", "paid", "shipped"]


class Line(BaseModel):
    item: str = Field(min_length=1, max_length=100)
    count: int = Field(default=1, ge=1, le=1_000_000)
    price: Decimal = Field(ge=0, max_digits=12)


class NewOrder(BaseModel):
    id: UUID | None = None
    customer: str = Field(min_length=1, max_length=100)
    lines: list[Line] = Field(min_length=1, max_length=100)
    note: str | None = Field(default=None, max_length=1000)


class Order(NewOrder):
    id: UUID
    placed: AwareDatetime
    status: Status = "open"


class OrderChanges(BaseModel):
    """Only the fields that a request sets are changed."""

    status: Status = "open"
    note: str | None = Field(default=None, max_length=1000)


class Shop(Datastore):
    orders: Table[UUID, Order]
    confirmations: Outbox[Order]

    @command
    def place(self, new: NewOrder) -> Order:
        order = Order(**dict(new, id=new.id or uuid4(), placed=datetime.now(UTC)))
        if order.id in self.orders:
            raise Refused(f"order {order.id} already exists", code="conflict")
        self.orders[order.id] = order
        self.confirmations.put(order)
        return order

    @command
    def change(self, order_id: UUID, changes: OrderChanges) -> Order:
        order = self.get(order_id)
        for name in changes.model_fields_set:
            setattr(order, name, getattr(changes, name))
        return order

    @command
    def delete(self, order_id: UUID) -> None:
        self.orders.pop(order_id, None)

    @query
    def get(self, order_id: UUID) -> Order:
        order = self.orders.get(order_id)
        if order is None:
            raise Refused(f"there is no order {order_id}", code="not_found")
        return order

    @query
    def page(self, after: UUID | None, limit: int) -> list[Order]:
        return [order for _, order in islice(self.orders.scan(after=after), limit)]

    @query
    def count_open(self) -> int:
        return sum(order.status == "open" for order in self.orders.values())
