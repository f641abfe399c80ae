"""A node that stores pydantic models. Its arguments are its id, its data directory and the addresses of all nodes."""

import sys
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Literal
from uuid import UUID, uuid4

import pydantic
from pydantic import AwareDatetime, BaseModel, ConfigDict, Field, JsonValue, PositiveInt

from raftify_ffi import Config, Replicated, Table, command, query, run


class Line(BaseModel, frozen=True):
    item: Annotated[str, pydantic.StringConstraints(pattern="^[a-z]+$", max_length=20)]
    count: PositiveInt = 1


class Order(BaseModel):
    model_config = ConfigDict(alias_generator=str.upper, populate_by_name=True)

    id: UUID = Field(default_factory=uuid4)
    placed: AwareDatetime | None = None
    lines: list[Line] = Field(default=[], max_length=10)
    status: Literal["open", "paid"] = "open"
    total: Decimal = Decimal(0)
    details: dict[str, JsonValue] = {}

    @pydantic.field_validator("total")
    @classmethod
    def in_cents(cls, total: Decimal) -> Decimal:
        return total * 100


class Shop(Replicated):
    orders: dict[int, Order]
    rows: Table[int, Order]

    def __init__(self) -> None:
        self.orders = {}
        self.rows = Table()

    @command
    def put(self, key: int, order: Order) -> None:
        self.orders[key] = self.rows[key] = order

    @command
    def create(self, key: int, placed: datetime) -> None:
        line = Line.model_validate({"item": "jam"})
        self.put(key, Order(id=UUID(int=key), placed=placed, lines=[line], total=Decimal(2)))

    @query
    def both(self, key: int) -> tuple[Order, Order]:
        return self.orders[key], self.rows[key]


if __name__ == "__main__":
    print("pydantic", pydantic.VERSION, flush=True)
    node_id, directory, *addrs = sys.argv[1:]
    config = Config(log_dir=directory, changed_code="refuse")
    run(Shop(), config=config, nodes=dict(enumerate(addrs, 1)), node_id=int(node_id))
